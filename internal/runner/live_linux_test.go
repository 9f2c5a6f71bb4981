package runner

import (
	"fmt"
	"strings"
	"testing"
)

// awaitFile is shell text that waits until the test has created the file "continue".
const awaitFile = "until [ -e continue ]; do sleep 0.1; done"

// startLive starts a command with live output.
func (a *agent) startLive(spec Spec) *started {
	a.t.Helper()
	spec.LiveOutput = true
	return a.run(spec)
}

// awaitOutput waits until the agent has got exactly this output.
func (s *started) awaitOutput(want string) {
	s.t.Helper()
	s.untilTrue(fmt.Sprintf("the output %q", want), func() bool { return s.printed() == want })
}

// makePausesEndless makes the pacer's long pause outlast the test.
func (a *agent) makePausesEndless() {
	a.edits = append(a.edits, "pause_output 0.6", "pause_output 4321")
}

// numberedLines returns what "seq n" prints.
func numberedLines(n int) string {
	var text strings.Builder
	for i := range n {
		fmt.Fprintln(&text, i+1)
	}
	return text.String()
}

func TestLiveOutputIsExact(t *testing.T) {
	// The command waits after its first line, so that the rest meets a pacer that is at work.
	const command = "echo first; " + awaitFile + "; seq 60000; printf 'a\\000\\r'; exit 3"
	all := "first\n" + numberedLines(60000) + "a\x00\r"

	tests := []struct {
		name      string
		spec      Spec
		want      string
		overLimit bool
	}{
		{name: "alone", want: all},
		{name: "retained", spec: Spec{RetainOutput: true}, want: all},
		{name: "limited", spec: Spec{MaxOutput: 9000}, want: all[:9000], overLimit: true},
	}
	eachShell(t, func(t *testing.T, sh shell) {
		for _, test := range tests {
			a := newAgent(t, sh)
			test.spec.Command = command
			s := a.startLive(test.spec)
			s.awaitOutput("first\n")
			a.file(a.dir, "continue", nil)

			want := ended(3, test.want)
			want.OverLimit = test.overLimit
			s.check(test.name, test.want, want)
			if test.spec.RetainOutput {
				s.tell(2).check("a status query", test.want[2:], want)
			}
			a.nothingLeft()
		}
	})
}

func TestLiveOutputPausesUntilTheCommandEnds(t *testing.T) {
	eachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh)
		a.makePausesEndless()
		s := a.startLive(Spec{
			Command: "echo 1; " + awaitFile + "; echo 2; echo warning >&2",
			Stderr:  true,
		})
		s.untilTrue("a pause", func() bool { return a.count("sleep 4321") == 1 })
		a.file(a.dir, "continue", nil)

		s.check("the command", "1\n2\n", ended(0, "1\n2\n"))
		if got := s.wait().errors; got != "warning\n" {
			t.Errorf("standard error is %q, want the warning", got)
		}
		a.nothingLeft()
	})
}

// The second line is still in the pacer's pipe when the command is killed. A process that has
// left the session holds the output, so the runner also has to abandon it.
func TestLiveOutputIsCompleteAfterKillAndTimeLimit(t *testing.T) {
	const command = "echo 1; " + awaitFile + "; echo 2; setsid sh -c ': >up; exec sleep 999' & wait"

	start := func(a *agent, spec Spec) *started {
		a.makePausesEndless()
		spec.Command = command
		s := a.startLive(spec)
		s.awaitOutput("1\n")
		a.file(a.dir, "continue", nil)
		s.until("up")
		return s
	}

	t.Run("kill", func(t *testing.T) {
		eachShell(t, func(t *testing.T, sh shell) {
			s := start(newAgent(t, sh, "SHELL=/bin/sh"), Spec{})
			want := Trailer{Status: 143, Length: 4, Killed: true, OutputHeld: true}
			s.end().check("the kill", "", want)
			s.check("the command", "1\n2\n", want)
		})
	})
	t.Run("time limit", func(t *testing.T) {
		eachShell(t, func(t *testing.T, sh shell) {
			a := newAgent(t, sh, "SHELL=/bin/sh")
			a.edits = append(a.edits, "\nwait_for_time_limit\n", "\nuntil [ -e up ]; do sleep 0.1; done\n")
			s := start(a, Spec{Timeout: 1, RetainOutput: true})
			want := Trailer{Status: 124, Length: 4, TimedOut: true, OutputHeld: true}
			s.check("the command", "1\n2\n", want)
		})
	})
}

func TestLiveOutputIsRetainedIfTheAgentDies(t *testing.T) {
	eachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh)
		a.mortal = true
		s := a.startLive(Spec{Command: "echo first; " + awaitFile + "; seq 60000", RetainOutput: true})
		s.awaitOutput("first\n")
		s.die()
		a.file(a.dir, "continue", nil)

		rest := numberedLines(60000)
		s.tell(int64(len("first\n"))).check("a status query", rest, ended(0, "first\n"+rest))
	})
}

func TestLiveOutputHasNoGapIfThePacersDdIsKilled(t *testing.T) {
	eachShell(t, func(t *testing.T, sh shell) {
		for _, retained := range []bool{false, true} {
			a := newAgent(t, sh)

			// In place of the first dd, a process takes one byte and is killed.
			a.edits = append(a.edits, "exec dd ibs=",
				"dd bs=1 count=1 >/dev/null; read_own_stat; kill -KILL $cx_own_pid; exec dd ibs=")
			s := a.startLive(Spec{Command: "echo 1", RetainOutput: retained})

			got := s.wait()
			if got.output != "" || !got.noted || got.note.OutputLost == retained {
				t.Errorf("retained %v: got %+v, want no output, and a loss unless retained", retained, got)
			}
			if retained {
				s.tell(0).check("a status query", "1\n", ended(0, "1\n"))
			}
		}
	})
}

func TestLiveOutputIsExactIfThePacersDdCannotStart(t *testing.T) {
	eachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh)
		a.edits = append(a.edits, "exec dd ibs=", "exec /no/such/dd ibs=")
		s := a.startLive(Spec{Command: "echo 1; " + awaitFile + "; echo 2"})
		s.awaitOutput("1\n")
		a.file(a.dir, "continue", nil)
		s.check("the command", "1\n2\n", ended(0, "1\n2\n"))
	})
}
