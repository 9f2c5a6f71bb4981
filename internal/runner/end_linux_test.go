package runner

import (
	"fmt"
	"os"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"
)

// endings are commands to end, and their outcome. Each makes a file up when it can be
// ended.
var endings = []struct {
	name, command string
	output        string
	status        int
	slow          bool // takes the KILL
	held          bool // a process that has left the session holds the output
}{
	{"child", "echo a; : >up; sleep 4321; echo b", "a\n", 143, false, false},
	{"slow handler", "exec 2>/dev/null; trap 'sleep 3.5; echo bye; exit 0' TERM; : >up; while :; do sleep 4321; done", "bye\n", 0, false, false},
	{"grandchildren", "(sleep 4321 & sleep 4321 | sleep 4321 & sh -c 'sleep 4321; :') & : >up; sleep 4321", "", 143, false, false},
	{"stopped", ": >up; kill -STOP $$; echo not here", "", 143, false, false},
	{"ignores it", "trap '' TERM; : >up; while :; do sleep 4321; done", "", 137, true, false},
	{"quiet child ignores it", "sh -c \"trap '' TERM; : >up; while :; do sleep 4321; done\" >/dev/null 2>&1 & sleep 4321", "", 143, true, false},
	{"groups of their own", "bash -c 'set -m; sleep 4321 & sleep 4321 >/dev/null 2>&1 &'; timeout 99 sh -c ': >up; exec sleep 4321'; :", "", 143, false, false},
	{"left the session", "setsid sh -c ': >up; exec sleep 4321' & sleep 4321", "", 143, false, true},
}

// TestEndings ends commands by the job that does that, and by the timeout. When a note comes,
// nothing of the session is left.
func TestEndings(t *testing.T) {
	eachShell(t, func(t *testing.T, sh shell) {
		var all sync.WaitGroup
		for i := range 2 * len(endings) {
			e, a := endings[i/2], newAgent(t, sh, "SHELL=/bin/sh") // another may print "Terminated"
			a.edits = append(a.edits, `sleep "$cx_time_left"`, `until [ -e up ]; do sleep 0.1; done`, "relay_is_busy || break", "relay_is_busy || break; [ $cx_unused != 9 ] || : >lagged")
			if e.slow {
				a.fail("grep", i%3)
			} else if e.name == "slow handler" { // as in small builds of busybox
				a.wrap("sleep", "case $1 in 0.[2-9]) exit 1; esac")
			}
			all.Go(func() {
				start, s := time.Now(), a.start(kept(Spec{Command: e.command, Timeout: time.Duration(i % 2)}).Job(runID(), "start"))
				want := Trailer{Status: 124, TimedOut: true, OutputHeld: e.held, Length: int64(len(e.output))}
				if i%2 == 0 {
					s.until("up")
					want.Status, want.TimedOut, want.Killed = e.status, false, true
					defer s.end().check(e.name+", the end", "", want)
				}
				s.check(e.name, e.output, want)
				if took := time.Since(start); e.slow && took < 4*time.Second || e.held != (a.count("sleep 4321") > 0) || has(a.dir, "lagged") {
					t.Errorf("%s: after %v there is %v", e.name, took, a)
				}
			})
		}
		all.Wait()
	})
}

func TestCommandsOwnGroupIsSignaledFirst(t *testing.T) {
	eachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh, "SHELL=/bin/sh")
		const otherGroups = `$(echo "$cx_matches" | grep -v " $cx_session $cx_session ")`
		a.edits = append(a.edits,
			// The search finds the other group first, as after the PIDs have wrapped around.
			"set -- $cx_matches", "set -- "+otherGroups+" $cx_matches",
			// The runner is preempted between two signals.
			`kill "-$cx_step" $cx_groups`, `for g in $cx_groups; do kill "-$cx_step" $g; sleep 0.5; done`)

		s := a.run(Spec{Command: "timeout 99 sh -c ': >up; exec sleep 4321'; : >continued"})
		s.until("up")
		s.end().wait()
		if has(a.dir, "continued") {
			t.Error("the command has run its next step")
		}
	})
}

// end starts the job that ends the command.
func (s *started) end() *started { return s.start(KillJob(s.id, "end", false, 0, time.Minute)) }

// TestEndAtAnyTime ends commands in their first moments.
func TestEndAtAnyTime(t *testing.T) {
	eachShell(t, func(t *testing.T, sh shell) {
		for i := range 12 {
			s := newAgent(t, sh, "SHELL=/bin/sh").run(Spec{Command: []string{"", "#!/bin/sh\n"}[i%2] + ": >up; sleep 4321"})
			time.Sleep(time.Duration(3*i) * time.Millisecond)
			end, want := s.end(), Trailer{Status: 143, Killed: true}
			if end.wait().note.NeverStarted && !has(s.dir, "up") {
				want = Trailer{NeverStarted: true, Length: -1}
			}
			end.check("the end", "", want)
			// The end is a newer question, and may have ended a job that came too late.
			if r := s.wait(); !want.NeverStarted || r.code != -1 || s.output.String() != "" {
				s.check("the command", "", want)
			}
			s.nothingLeft()
		}
	})
}

// TestEndBeforeAndAfter ends a run that has not begun, and one whose command has ended
// by itself and has left a child. A daemon is left alone, although its name looks like the session's.
func TestEndBeforeAndAfter(t *testing.T) {
	eachShell(t, func(t *testing.T, sh shell) {
		a, id := newAgent(t, sh), runID()
		never := Trailer{NeverStarted: true, Length: -1}
		a.start(KillJob(id, "end", false, 0, time.Minute)).check("an end before", "", never)
		a.start(kept(Spec{Command: ": >ran"}).Job(id, "start")).check("the start", "", never)
		if has(a.dir, "ran") {
			t.Error("the command has run")
		}
		id = runID()
		const disguised = `setsid sh -c 'printf ") S 1 1 %s \n" $0 >/proc/$$/comm; sleep 5678; :' $$ >/dev/null 2>&1 & `
		other := a.start(kept(Spec{Command: "exec sleep 1234"}).Job(runID(), "start"))
		a.start(kept(Spec{Command: "sleep 4321 >/dev/null 2>&1 & " + disguised + "exit 4"}).Job(id, "start")).check("the command", "", ended(4, ""))
		other.untilTrue("all of them", func() bool { return a.count("sleep 1234")+a.count("sleep 4321")+a.count("sleep 5678") == 3 })
		a.start(KillJob(id, "end", false, 0, time.Minute)).check("an end after", "", ended(4, ""))
		if a.count("sleep 4321") != 0 || a.count("sleep 5678") != 1 || a.count("sleep 1234") != 1 {
			t.Errorf("other processes have ended, or a child has not: %v", a)
		}
	})
}

// TestLeftGoes has a process that no signal ends, as if it were another user's. The node says so
// until the process is gone.
func TestLeftGoes(t *testing.T) {
	eachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh, "SHELL=/bin/sh")
		a.edits = append(a.edits, "0.2 0.3 0.5 0.5 0.5 1 1 1 KILL KILL 0.2 KILL 0.3 0.5", "")
		s := a.run(Spec{Command: `sh -c "trap '' TERM; : >up; exec sleep 4321" >/dev/null 2>&1 & wait`})
		s.until("up")
		for i, left := range []bool{true, true, false} {
			if !left {
				a.signal(syscall.SIGKILL, "sleep 4321")
				a.untilTrue("its end", func() bool { return a.count("sleep 4321") == 0 })
			}
			s.start(KillJob(s.id, fmt.Sprint("end", i), false, 0, time.Minute)).check("an end", "", Trailer{Status: 143, Killed: true, Survivors: left})
		}
	})
}

// TestUnseen has a process that each look misses, like one that forks and exits all the time.
func TestUnseen(t *testing.T) {
	eachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh, "SHELL=/bin/sh")
		a.edits = append(a.edits, "/proc/[0-9]*/stat)\n[", "/dev/null)\n[")
		s := a.run(Spec{Command: "trap '' TERM; : >up; exec sleep 4321"})
		s.until("up")
		s.end().check("the end", "", Trailer{Status: 137, Killed: true})
	})
}

// TestLateStart has a node so slow that the time is over before the command begins. It never does.
func TestLateStart(t *testing.T) {
	eachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh)
		a.edits = append(a.edits, `exec setsid /bin/sh`, `trap '' HUP INT; until state_has abandoned; do sleep 0.1; done; exec setsid /bin/sh`)
		a.run(Spec{Command: ": >ran", Timeout: time.Second}).wait()
		if a.nothingLeft(); has(a.dir, "ran") {
			t.Error("the command has run")
		}
	})
}

// TestLivesOn has a command end in time, while a child goes on that holds its output, as
// its stderr was forgotten. It goes on after the timeout, and may print.
func TestLivesOn(t *testing.T) {
	eachShell(t, func(t *testing.T, sh shell) {
		var all sync.WaitGroup
		for _, spec := range []Spec{{}, {MaxOutput: 2}, {RetainOutput: true}, {RetainOutput: true, MaxOutput: 2}, {Stderr: true}} {
			a := newAgent(t, sh, "SHELL=/bin/sh")
			spec.Command = `(until [ -e go ]; do sleep 0.1; done; echo 1; sleep 0.1; echo 2 && : >survived) >&2 & echo a; echo b >&2; exit 3`
			spec.Timeout, a.edits = time.Second, append(a.edits, `sleep "$cx_time_left"`, `until command_has_ended; do sleep 0.1; done`)
			all.Go(func() {
				s, output := a.run(spec), "a\nb\n"
				if spec.MaxOutput != 0 || spec.Stderr && s.wait().errors == "b\n" {
					output = "a\n"
				}
				want := Trailer{Status: 3, Length: int64(len(output)), OutputHeld: true, OverLimit: spec.MaxOutput != 0}
				if s.check("the command", output, want); spec.RetainOutput {
					s.tell(0).check("a question", output, want)
				}
				a.file(a.dir, "go", nil)
				s.until("survived")
				a.nothingLeft()
				if s.end().wait().note.OutputHeld {
					t.Error("the child has ended, and is said to hold the output")
				}
			})
		}
		all.Wait()
	})
}

// TestLeft has a process that the agent may not signal, as after sudo.
func TestLeft(t *testing.T) {
	if os.Getuid() != 0 || look("setpriv") == "/no/such/setpriv" {
		t.Skip("only root can make a program that makes others root, and it takes setpriv")
	}
	text, err := os.ReadFile(look("setpriv"))
	must(t, err)
	eachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh)
		a.uid = stranger
		sudo := a.file(openDir(t), "sudo", text)
		must(t, os.Chmod(sudo, 0o755|os.ModeSetuid))
		command := sudo + " --reuid 0 --clear-groups sleep 4321"
		a.edits = append(a.edits, `sleep "$cx_time_left"`, `until [ -e go ]; do sleep 0.1; done`)
		limited := a.run(Spec{Command: "exec " + command, Timeout: time.Second})
		loud, quiet := a.run(Spec{Command: "echo a; " + command + "; :"}), a.run(Spec{Command: command + " >/dev/null 2>&1 & wait"})
		a.untilTrue("the processes", func() bool { return a.count("sleep 4321") == 3 })
		a.file(a.dir, "go", nil)
		quiet.end()
		loud.end().check("the end", "", Trailer{Status: 143, Killed: true, Survivors: true, OutputHeld: true, Length: 2})
		quiet.check("without the output", "", Trailer{Status: 143, Killed: true, Survivors: true})
		limited.check("the timeout", "", Trailer{Status: 124, TimedOut: true, Survivors: true, OutputHeld: true})
		a.signal(syscall.SIGKILL, "^sleep 4321")
		a.nothingLeft()
	})
}

// TestProcesses looks at the processes beside a command. None has its text, or the program's.
// A service manager may send signals to the first one, and a command may end every sleep.
func TestProcesses(t *testing.T) {
	eachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh)
		s := a.run(Spec{Command: ": myapp; " + waits, Timeout: time.Hour, RetainOutput: true})
		s.until("up")
		if len(a.find("(?s)cx_|consulexec.*myapp")) > 0 {
			t.Errorf("too much is in the arguments: %v", a)
		}
		for _, signal := range []syscall.Signal{syscall.SIGTERM, syscall.SIGHUP, syscall.SIGINT} {
			must(t, s.cmd.Process.Signal(signal))
			a.signal(syscall.SIGTERM, `^sleep 3\d{3}`)
			a.untilTrue("another sleep", func() bool { return a.count(`sleep 3\d{3}`) == 1 })
		}
		a.file(a.dir, "go", nil)
		s.check("the command", "a\n", ended(3, "a\n"))
		a.nothingLeft()
	})
}

// TestSlowAgent has an agent that begins to read the output when the time limit is over. The
// command has ended in time. The output is whole, or the note says that it is not.
func TestSlowAgent(t *testing.T) {
	eachShell(t, func(t *testing.T, sh shell) {
		for _, patient := range []bool{true, false} {
			a := newAgent(t, sh, "SHELL=/bin/sh")
			a.limits = "mkfifo p; (until [ -e go ]; do sleep 0.1; done; exec cat) <p & exec >p 2>&1"
			a.edits = append(a.edits, `sleep "$cx_time_left"`, `until command_has_ended; do sleep 0.1; done`, "supervisor_is_alive || kill", ": >go; supervisor_is_alive || kill",
				"relay_is_busy || break", map[bool]string{true: "relay_is_busy || break; : >go", false: "break"}[patient])
			text := strings.Repeat("x", 100000)
			s := a.run(Spec{Command: "printf %0100000d 0 | tr 0 x", Timeout: time.Second})
			if r := s.wait(); patient && (r.output != text || r.note.OutputLost) || !patient && !r.note.OutputLost || r.note.OutputHeld {
				t.Errorf("patient %v: %d bytes, %+v", patient, len(r.output), r.note)
			}
		}
	})
}
