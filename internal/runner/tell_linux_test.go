package runner

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"
)

// tell asks for a run's output from a byte on.
func (s *started) tell(from int64) *started {
	s.t.Helper()
	return s.start(StatusJob(s.id, fmt.Sprint("tell-", time.Now().UnixNano()), true, from, time.Minute))
}

// TestTell asks while a command runs and after its end, from several bytes on. A newer
// question ends the older one.
func TestTell(t *testing.T) {
	eachShell(t, func(t *testing.T, sh shell) {
		const all = "a\x00\xffbcde\n"
		a := newAgent(t, sh)
		a.wrap("tail", `set -- "$@" /proc/self/fd/0`) // that of uutils opens its input anew
		s := a.start(kept(Spec{Command: "printf 'a\\0\\377b'; until [ -e more ]; do sleep 0.1; done; printf cd; until [ -e go ]; do sleep 0.1; done; echo e; exit 3"}).Job(runID(), "start"))
		s.untilTrue("output", func() bool { return s.printed() == all[:4] })
		old := s.tell(1)
		old.untilTrue("the begin", func() bool { return old.output.String() == string(Begin(s.id))+all[1:4] })
		late := s.tell(6)
		if r := old.wait(); r.code != -1 || r.noted {
			t.Errorf("the older question: %+v", r)
		}
		a.file(a.dir, "more", nil)
		late.untilTrue("more", func() bool { return len(s.printed()) == 6 })
		a.file(a.dir, "go", nil)
		want := ended(3, all)
		late.check("a question from a byte that was not there yet", all[6:], want)
		s.check("the command", all, want)
		if length := s.wait().note.Length; length != int64(len(all)) {
			t.Errorf("length %d", length)
		}
		for from := range int64(len(all) + 2) {
			s.tell(from).check(fmt.Sprint("from ", from), all[min(int(from), len(all)):], want)
		}
		last := s.start(StatusJob(s.id, "note", false, 0, time.Minute))
		last.check("only the note", "", want)
		if before, _, _ := strings.Cut(last.output.String(), string(Begin(s.id))); !want.IsAuthentic(-1, []byte(before)) {
			t.Errorf("the answer begins with %q", before)
		}
		a.nothingLeft()
	})
}

// TestOutputGone removes the kept output while the command runs. A question still gets all.
func TestOutputGone(t *testing.T) {
	eachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh, "SHELL=/bin/sh")
		s := a.start(kept(Spec{Command: waits}).Job(runID(), "start"))
		s.untilKept("a\n")
		for _, file := range a.kept() {
			must(t, os.RemoveAll(filepath.Dir(file)))
		}
		late := s.tell(0)
		late.untilTrue("the output", func() bool { return late.printed() == "a\n" })
		a.file(a.dir, "go", nil)
		want := ended(3, "a\n")
		want.OutputLost = sh.utilities != "" // only the file would say how much busybox's dd has copied
		late.check("a question", "a\n", want)
	})
}

// TestNotes has commands that end in different ways. Without the program an agent reports a
// status of -1 for any signal. Without Keep the node has the note only.
func TestNotes(t *testing.T) {
	tests := map[string]struct {
		spec   Spec
		output string
		note   Trailer
	}{
		"255":             {Spec{Command: "echo a; exit 255"}, "a\n", Trailer{Status: 255, Length: 2}},
		"limit":           {Spec{Command: "echo abc; exec yes | head -c 100000", MaxOutput: 3}, "abc", Trailer{Length: 3, OverLimit: true}},
		"long":            {Spec{Command: "head -c 3000000 /dev/zero"}, strings.Repeat("\x00", 3000000), Trailer{Length: 3000000}},
		"signal to all":   {Spec{Command: "trap '' TERM; kill -TERM 0; echo still here"}, "still here\n", Trailer{Length: 11}},
		"no such program": {Spec{Command: "exec 2>/dev/null /no/such/program"}, "", Trailer{Status: 127}},
		"signal":          {Spec{Command: "echo a; kill -s KILL $$"}, "a\n", Trailer{Status: 137, Length: 2}},
		"interrupt":       {Spec{Command: "echo a; kill -s INT $$; sleep 10"}, "a\n", Trailer{Status: 130, Length: 2}},
	}
	eachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh, "SHELL=/bin/sh")
		for _, keep := range []bool{true, false} {
			for name, test := range tests {
				test.spec.RetainOutput = keep
				s := a.run(test.spec)
				s.check(name, test.output, test.note)
				if !keep {
					test.output = ""
				}
				s.tell(0).check(name+", a question", test.output, test.note)
			}
		}
		a.nothingLeft()
	})
}

// TestDeadAgent has the agent die while the command prints, and restarts it. The command
// does not notice, and a question gets all.
func TestDeadAgent(t *testing.T) {
	command := "echo a; until [ -e go ]; do sleep 0.1; done; head -c 300000 /dev/zero && exit 3"
	want := "a\n" + strings.Repeat("\x00", 300000)
	eachShell(t, func(t *testing.T, sh shell) {
		for _, errors := range []string{"", "echo errors >&2; ", "not kept"} {
			a, keep := newAgent(t, sh), errors != "not kept"
			a.mortal = true
			spec := kept(Spec{Command: command})
			if spec.RetainOutput = keep; keep && errors != "" {
				spec.Stderr, spec.Command = true, errors+command
			}
			s := a.start(spec.Job(runID(), "start"))
			s.untilTrue("output", func() bool { return s.printed() == "a\n" })
			s.die()
			before := s.tell(2)
			a.file(a.dir, "go", nil)
			note, output := ended(3, want), want
			if !keep {
				note, output = Trailer{Status: 3, Length: 2, OutputLost: true}, ""
			}
			before.check("a question before the end", output[min(2, len(output)):], note)
			s.tell(0).check("a question after it", output, note)
			a.nothingLeft()
		}
	})
}

// TestEndless has an agent die beside a command that prints much. The file ends
// at a largest size, and the command goes on.
func TestEndless(t *testing.T) {
	eachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh, "SHELL=/bin/sh")
		a.mortal = true
		a.edits = append(a.edits, "-f 2097152", "-f 200")
		s := a.start(kept(Spec{Command: "yes | head -c 200000; until [ -e go ]; do sleep 0.1; done; yes | head -c 999999 && exit 3"}).Job(runID(), "start"))
		s.untilTrue("output", func() bool { return s.printed() != "" })
		s.die()
		s.untilKept(strings.Repeat("y\n", 100*512))
		a.file(a.dir, "go", nil)
		r := s.tell(0).wait()
		if r.output != strings.Repeat("y\n", 100*512) || r.note.Status != 3 || !r.note.OutputLost && r.note.Length <= int64(len(r.output)) {
			t.Errorf("a question: %d bytes, note %+v", len(r.output), r.note)
		}
		a.nothingLeft()
	})
}

// kept returns the files of kept output.
func (a *agent) kept() []string {
	files, _ := filepath.Glob(filepath.Join(a.tmp, ".consulexec-*", "stdout"))
	return files
}

// untilKept waits until the node keeps this output of its only run.
func (s *started) untilKept(output string) {
	s.t.Helper()
	s.untilTrue("kept output", func() bool {
		text, _ := os.ReadFile(strings.Join(s.kept(), ""))
		return string(text) == output
	})
}

// TestEndsMeanwhile has the run end just while a question looks for the shell that waits for it.
// That shell was not killed.
func TestEndsMeanwhile(t *testing.T) {
	eachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh, "SHELL=/bin/sh")
		a.edits = append(a.edits, "supervisor_is_alive || sleep 3", `supervisor_is_alive() { : >go; while process_has_tag $cx_by consulexec-$cx_run_id; do sleep 0.1; done; false; }; state_get supervisor; cx_by=$cx_value`)
		s := a.start(kept(Spec{Command: "echo a; : >up; until [ -e go ]; do sleep 0.1; done"}).Job(runID(), "start"))
		s.until("up")
		s.tell(0).check("a question", "a\n", ended(0, "a\n"))
	})
}

// TestKilledRunner kills the program beside a command, or some of its processes. A run
// never has a status that is not the command's.
func TestKilledRunner(t *testing.T) {
	eachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh, "SHELL=/bin/sh")
		s := a.start(kept(Spec{Command: waits}).Job(runID(), "start"))
		s.until("up")
		s.untilTrue("output", func() bool { return s.printed() == "a\n" })
		s.untilKept("a\n")
		a.signal(syscall.SIGKILL, s.id+"|^(dd|tee|cat) ")
		killed := Trailer{RunnerDied: true, Length: -1}
		s.tell(0).check("a question", "a\n", killed)
		if r := s.wait(); r.noted || r.output != "a\n" || r.code != -1 {
			t.Errorf("the job: %+v", r)
		}
		s.start(KillJob(s.id, "end", false, 0, time.Minute)).check("the end", "", killed)
		a.file(a.dir, "go", nil)
		a.nothingLeft()

		// Nothing that waits for the timeout may hold the agent's pipe.
		b := newAgent(t, sh, "SHELL=/bin/sh")
		s = b.run(Spec{Command: waits, Timeout: time.Hour})
		s.untilTrue("output", func() bool { return s.printed() == "a\n" })
		s.cmd.Process.Kill()
		b.file(b.dir, "go", nil)
		if r := s.wait(); r.noted || r.output != "a\n" {
			t.Errorf("only its first process killed: %+v", r)
		}

		// Then the time limit can't end the command, but it ends the job.
		c := newAgent(t, sh, "SHELL=/bin/sh")
		c.edits = append(c.edits, `sleep "$cx_time_left"`, `while supervisor_is_alive; do sleep 0.1; done`)
		s = c.run(Spec{Command: waits, Timeout: time.Second})
		s.until("up")
		s.cmd.Process.Kill()
		s.untilTrue("an end of the job", func() bool { return c.count("dd .*") == 0 })
		if r := s.tell(0).wait(); !r.note.RunnerDied {
			t.Errorf("a question after the time limit: %+v", r)
		}
	})
}

// TestKilledTee kills the program that hands the output to the agent and to the file. It may have
// had some of it, so the run does not count as whole, and what comes later is not handed on.
func TestKilledTee(t *testing.T) {
	eachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh, "SHELL=/bin/sh")
		s := a.start(kept(Spec{Command: waits}).Job(runID(), "start"))
		s.untilKept("a\n")
		a.signal(syscall.SIGKILL, "^tee ")
		a.file(a.dir, "go", nil)
		want := ended(3, "a\n")
		want.OutputLost = true
		s.check("the command", "a\n", want)
		s.tell(0).check("a question", "a\n", want)
		a.nothingLeft()
	})
}

// TestFullDisk keeps output on a disk that is full, or gets full. The command does not
// notice, and a question gets the exact begin.
func TestFullDisk(t *testing.T) {
	lines := look("seq") + " -f %07.0f 50000" // 400,000 bytes
	eachShell(t, func(t *testing.T, sh shell) {
		for _, test := range []struct {
			name, command string
			fill, length  int
		}{
			{"full from the start", lines + "; echo $?; exit 3", 500_000, 400_002},
			{"full for a moment", lines + "; sleep 0.5; rm $TMPDIR/fill; sleep 0.1; " + lines + "; echo $?; exit 3", 200_000, 800_002},
		} {
			a := newAgent(t, sh, "SHELL=/bin/sh")
			a.mount(a.tmp, "size=400k")
			err := os.WriteFile(filepath.Join(a.tmp, "fill"), make([]byte, test.fill), 0o600)
			if full := test.fill > 400_000; full != (err != nil) {
				t.Fatal(err)
			}
			s := a.start(kept(Spec{Command: test.command}).Job(runID(), "start"))
			r := s.wait()
			if len(r.output) != test.length || !strings.HasSuffix(r.output, "\n0\n") || r.note.Status != 3 || r.note.Length != int64(len(r.output)) && !r.note.OutputLost {
				t.Errorf("%s: %d bytes, note %+v", test.name, len(r.output), r.note)
			}
			told := s.tell(1).wait()
			if told.note != r.note || !strings.HasPrefix(r.output[1:], told.output) || len(told.output) > 400_000 || test.fill < 400_000 && len(told.output) < 100_000 {
				t.Errorf("%s: a question: %d bytes, note %+v", test.name, len(told.output), told.note)
			}
		}
	})
}
