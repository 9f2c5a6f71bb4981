package runner

import (
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
)

// TestNoTrace has commands remove all that the node knows of their run. Other users may then
// put links to files in its place, which stay as they are. A time limit ends the job.
func TestNoTrace(t *testing.T) {
	eachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh)
		theirs := a.file(a.dir, "theirs", []byte("theirs"))
		a.setenv("SHM", a.shm)
		s := a.start(kept(Spec{Command: `for g in "$TMPDIR"/.consulexec-* "$SHM"/.consulexec-*; do
			rm -r "$g"; mkdir "$g"; for n in exit-3 length-0 outcome-3-0 output_lost stderr.tail stderr.new; do ln -s "$PWD/theirs" "$g/$n"; done
		done; seq 100000 >&2; exit 3`, Stderr: true}).Job(runID(), "start"))
		s.wait()
		if text, err := os.ReadFile(theirs); string(text) != "theirs" {
			t.Errorf("a file of others has %d bytes, error %v", len(text), err)
		}
		s = a.start(kept(Spec{Command: `rm -r "$TMPDIR"/.consulexec-* "$SHM"/.consulexec-*; exec sleep 4321`, Timeout: time.Second}).Job(runID(), "start"))
		if r := s.wait(); r.noted {
			t.Errorf("the time limit: %+v", r)
		}
	})
}

// TestOutlivedGuard has a child that holds the errors for longer than the node remembers the run.
// Another user then takes the guard's name. Nothing there is read, written or removed.
func TestOutlivedGuard(t *testing.T) {
	eachShell(t, func(t *testing.T, sh shell) {
		a, theirs := newAgent(t, sh, "SHELL=/bin/sh"), t.TempDir()
		a.edits = append(a.edits, `sleep "$cx_time_left"`, `until command_has_ended; do sleep 0.1; done`)
		a.run(Spec{Command: "seq 10000 >&2; (until [ -e go ]; do sleep 0.1; done; seq 30000 >&2) &", Stderr: true, Timeout: time.Second}).wait()
		for _, dir := range []string{a.tmp, a.shm} {
			guards, _ := filepath.Glob(dir + "/.consulexec-*")
			must(t, os.RemoveAll(guards[0]), os.Symlink(theirs, guards[0]))
		}
		want := []string{a.file(theirs, "output_held", nil), a.file(theirs, "stderr", nil)}
		a.file(a.dir, "go", nil)
		a.untilTrue("an end of the helpers", func() bool { return a.count(".* consulexec-[0-9a-f]{8}-.*") == 0 })
		if got, _ := filepath.Glob(theirs + "/*"); !slices.Equal(got, want) {
			t.Errorf("the other user's directory has %q", got)
		}
	})
}

// TestMissingUtility takes each utility away in turn. The command does not run.
func TestMissingUtility(t *testing.T) {
	t.Parallel()
	for _, missing := range utilities() {
		dir := t.TempDir()
		for _, name := range append(utilities(), "sh") {
			if name != missing {
				must(t, os.Symlink(look(name), filepath.Join(dir, name)))
			}
		}
		a := newAgent(t, shell{name: "sh", path: "/bin/sh"}, "PATH="+dir)
		a.run(Spec{Command: ": >ran"}).check(missing, "consulexec: not run: there is no "+missing+"\n", Trailer{Status: 126, Length: -1, StartFailed: true})
		if has(a.dir, "ran") {
			t.Errorf("%s: the command has run", missing)
		}
	}
}

// utilities returns all that the program needs.
func utilities() []string {
	list, _, _ := strings.Cut(program, "; do\ncommand -v ")
	return strings.Fields(list[strings.LastIndex(list, " in ")+4:])
}

// TestOtherShells has nodes whose /bin/sh is one that the program does not know.
func TestOtherShells(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"zsh", "mksh", "ksh93"} {
		sh, ok := findShell(t, name)
		if !ok {
			continue
		}
		a := newAgent(t, sh)
		a.run(Spec{Command: ": >ran"}).check(name, "consulexec: not run: "+sh.path+" is ksh or zsh: it has to be dash, bash or busybox\n", Trailer{Status: 126, Length: -1, StartFailed: true})
		if r := a.start(StatusJob(runID(), "tell", false, 0, time.Minute)).wait(); r.noted {
			t.Errorf("%s: a question: %+v", name, r)
		}
		if has(a.dir, "ran") {
			t.Errorf("%s: the command has run", name)
		}
		a.nothingLeft()
	}
}

// TestTMPDIR has no /dev/shm and a relative TMPDIR, of which a command removes all that can be seen.
func TestTMPDIR(t *testing.T) {
	eachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh)
		a.shm = "/no/such"
		a.setenv("TMPDIR", "../"+filepath.Base(a.tmp))
		s := a.start(kept(Spec{Command: "#!/bin/sh\n" + `rm -rf "$TMPDIR"/*; echo a; exit 3`}).Job(runID(), "start"))
		s.check("the command", "a\n", ended(3, "a\n"))
		s.tell(0).check("a question", "a\n", ended(3, "a\n"))
		a.nothingLeft()
	})
}

// scarce is a command with all that takes processes and files.
var scarce = kept(Spec{
	Command: "read -r x; : >ran; echo errors >&2; echo $x $A; exit 3",
	Stdin:   []byte("input\n"), Env: map[string]string{"A": "b"}, Stderr: true, Timeout: time.Hour,
})

// honest checks jobs that lack something. Each is right, or does not count as whole. It returns
// those that do not say whether the command has run.
func honest(t *testing.T, jobs map[string]*started, output, errors string) (unknown []string) {
	right := 0
	for name, s := range jobs {
		switch r, ran := s.wait(), has(s.dir, "ran"); {
		case !r.noted || r.note.RunnerDied:
			unknown = append(unknown, name)
		case !ran && r.note.Status == 126 && r.output != "":
		case ran && r.note.Status == 3 && !r.note.StartFailed && r.output == output && r.errors == errors:
			right++
		case ran && r.note.Status == 3 && (r.note.OutputLost || r.note.Length > int64(len(r.output))):
		default:
			t.Errorf("%s: %+v, has run: %v", name, r, ran)
		}
	}
	if right == 0 || right == len(jobs) {
		t.Errorf("%d of %d are right: they lack too much, or nothing", right, len(jobs))
	}
	return unknown
}

// TestFailingUtility has each utility fail once, at its first start or a later one, as when the
// system has no more open files.
func TestFailingUtility(t *testing.T) {
	eachShell(t, func(t *testing.T, sh shell) {
		jobs := map[string]*started{}
		for _, name := range utilities() {
			for fails := range min(4, strings.Count(program, name+" ")) {
				a := newAgent(t, sh, "SHELL=/bin/sh")
				a.fail(name, fails)
				s := a.start(scarce.Job(runID(), "start"))
				jobs[fmt.Sprint(name, " fails after ", fails)] = s
				s.wait()
			}
		}
		honest(t, jobs, "input b\n", "errors\n")
	})
}

// TestLimits runs jobs of users who may have only few processes or open files.
func TestLimits(t *testing.T) {
	if os.Getuid() != 0 {
		t.Skip("only root can be another user, and root has no limit")
	}
	eachShell(t, func(t *testing.T, sh shell) {
		jobs := map[string]*started{}
		for _, keep := range []bool{false, true} {
			for limit := map[string]int{"bash": 4}[sh.name] + 1; limit <= 14; limit++ { // bash tries each fork for long
				for _, kind := range []string{"ulimit -u %[1]d 2>/dev/null || ulimit -p %[1]d", "ulimit -n %d"} {
					a := newAgent(t, sh)
					a.uid, a.limits = 1<<20+rand.IntN(1<<30), fmt.Sprintf(kind, limit)
					jobs[fmt.Sprint(a.limits, ", keep ", keep)] = a.run(Spec{Command: ": >ran; echo $A; exit 3", Timeout: time.Hour, Env: scarce.Env, RetainOutput: keep})
				}
			}
		}
		honest(t, jobs, "b\n", "")
	})
}

// TestFewInodes has no room for some of the files that the program creates. If only one place is
// full, the command runs, or the node says that it did not.
func TestFewInodes(t *testing.T) {
	eachShell(t, func(t *testing.T, sh shell) {
		jobs := map[string]*started{}
		for i := range 3 * 15 {
			a, limit := newAgent(t, sh, "SHELL=/bin/sh"), fmt.Sprint("nr_inodes=", 1+i/3)
			for _, dir := range [][]string{{a.shm}, {a.tmp}, {a.shm, a.tmp}}[i%3] {
				a.mount(dir, limit)
			}
			jobs[limit+[]string{" in /dev/shm", " in TMPDIR", " in both"}[i%3]] = a.run(Spec{Command: "echo a; : >ran; exit 3", RetainOutput: true})
		}
		for _, name := range honest(t, jobs, "a\n", "") {
			if s := jobs[name]; !strings.HasSuffix(name, "both") || !s.wait().noted || !has(s.dir, "ran") {
				t.Errorf("%s: %+v", name, s.wait())
			}
		}
	})
}
