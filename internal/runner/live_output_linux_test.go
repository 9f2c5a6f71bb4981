package runner

// These tests are about the pacer, which pauses between its writes to the agent (live.sh).

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

// makePausesEndless makes the pacer's long pause outlast the test.
func (a *agent) makePausesEndless() {
	a.t.Helper()
	a.patch("pause_output 0.6", "pause_output 4321")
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
	const command = `
		echo first
		until [ -e continue ]; do sleep 0.1; done
		seq 60000
		printf 'a\000\r'
		exit 3`
	output := "first\n" + numberedLines(60000) + "a\x00\r"

	tests := []struct {
		name          string
		spec          Spec
		wantOutput    string
		wantOverLimit bool
	}{
		{name: "plain", wantOutput: output},
		{name: "retained", spec: Spec{RetainOutput: true}, wantOutput: output},
		{name: "limited", spec: Spec{MaxOutput: 9000}, wantOutput: output[:9000], wantOverLimit: true},
	}
	forEachShell(t, func(t *testing.T, sh shell) {
		for _, test := range tests {
			t.Run(test.name, func(t *testing.T) {
				a := newAgent(t, sh)
				spec := test.spec
				spec.Command = command
				spec.LiveOutput = true

				job := a.startCommand(spec)
				job.awaitOutput("first\n")
				a.letContinue()

				want := exitTrailer(3, test.wantOutput)
				want.OverLimit = test.wantOverLimit
				job.check(test.wantOutput, want)
				if spec.RetainOutput {
					a.startQuery(job.runID, 2).check(test.wantOutput[2:], want)
				}
				a.checkNothingIsLeft()
			})
		}
	})
}

func TestLiveOutputStopsPausingWhenTheCommandExits(t *testing.T) {
	const command = `
		echo 1
		until [ -e continue ]; do sleep 0.1; done
		echo 2
		echo warning >&2`

	forEachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh)
		a.makePausesEndless()
		job := a.startCommand(Spec{Command: command, LiveOutput: true, Stderr: true})
		a.awaitProcessCount("sleep 4321", 1) // the pause

		a.letContinue()

		job.checkExit(0, "1\n2\n")
		job.checkStderr("warning\n")
		a.checkNothingIsLeft()
	})
}

// The second line is still in the pacer's pipe when the command is killed. A process that has
// left the session holds the output, so the runner also has to abandon it.
func TestLiveOutputIsCompleteAfterKillAndTimeLimit(t *testing.T) {
	t.Parallel()

	const command = `
		echo 1
		until [ -e continue ]; do sleep 0.1; done
		echo 2
		setsid sh -c ': >ready; exec sleep 999' &
		wait`

	startUntilReady := func(a *agent, spec Spec) *startedJob {
		a.makePausesEndless()
		spec.Command = command
		spec.LiveOutput = true

		job := a.startCommand(spec)
		job.awaitOutput("1\n")
		a.letContinue()
		a.awaitReady()
		return job
	}

	t.Run("kill", func(t *testing.T) {
		forEachShell(t, func(t *testing.T, sh shell) {
			a := newAgent(t, sh, shellIsSh)
			job := startUntilReady(a, Spec{})

			want := Trailer{Status: statusSIGTERM, Length: 4, Killed: true, OutputHeld: true}
			a.startKill(job.runID).check("", want)
			job.check("1\n2\n", want)
		})
	})

	t.Run("time limit", func(t *testing.T) {
		forEachShell(t, func(t *testing.T, sh shell) {
			a := newAgent(t, sh, shellIsSh)
			a.expireTimeLimitWhen("[ -e ready ]")
			job := startUntilReady(a, Spec{Timeout: time.Second, RetainOutput: true})

			want := Trailer{Status: StatusTimedOut, Length: 4, TimedOut: true, OutputHeld: true}
			job.check("1\n2\n", want)
		})
	})
}

func TestLiveOutputIsRetainedIfTheAgentDies(t *testing.T) {
	const command = `
		echo first
		until [ -e continue ]; do sleep 0.1; done
		seq 60000`
	const firstLine = "first\n"
	rest := numberedLines(60000)

	forEachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh)
		a.isProcess = true
		job := a.startCommand(Spec{Command: command, LiveOutput: true, RetainOutput: true})
		job.awaitOutput(firstLine)

		job.killAgent()
		a.letContinue()

		a.startQuery(job.runID, len(firstLine)).check(rest, exitTrailer(0, firstLine+rest))
	})
}

func TestLiveOutputHasNoGapIfThePacersDdIsKilled(t *testing.T) {
	tests := []struct {
		name         string
		retainOutput bool
		wantLost     bool
	}{
		{name: "not retained", wantLost: true},
		{name: "retained", retainOutput: true},
	}
	forEachShell(t, func(t *testing.T, sh shell) {
		for _, test := range tests {
			t.Run(test.name, func(t *testing.T) {
				a := newAgent(t, sh)

				// In place of the first dd, a process takes one byte and is killed.
				a.insertBefore("exec_dd ibs=", `
					: >continue
					dd bs=1 count=1 >/dev/null
					read_own_stat
					kill -KILL $cx_own_pid`)

				// If the command ended before the pacer began, that would start no dd.
				command := shellWait("[ -e continue ]") + "; echo 1"
				spec := Spec{Command: command, LiveOutput: true, RetainOutput: test.retainOutput}
				job := a.startCommand(spec)

				got := job.wait()
				if got.output != "" || !got.hasTrailer || got.trailer.OutputLost != test.wantLost {
					t.Errorf("got %v, want no output, and a trailer with OutputLost %v", got, test.wantLost)
				}
				if test.retainOutput {
					a.startQuery(job.runID, 0).checkExit(0, "1\n")
				}
			})
		}
	})
}

func TestLiveOutputIsExactIfThePacersDdCannotStart(t *testing.T) {
	const command = `
		echo 1
		until [ -e continue ]; do sleep 0.1; done
		echo 2`

	forEachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh)
		a.patch("exec_dd ibs=", "exec /no/such/dd ibs=")

		job := a.startCommand(Spec{Command: command, LiveOutput: true})
		job.awaitOutput("1\n")
		a.letContinue()

		job.checkExit(0, "1\n2\n")
	})
}

// The signal makes dd report that it has read nothing so far, which is not the end of its input.
func TestLiveOutputIsStillPacedAfterSIGUSR1(t *testing.T) {
	const command = `
		until [ -e continue ]; do sleep 0.1; done
		echo 1
		exec sleep 999`

	forEachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh)
		a.makePausesEndless()
		job := a.startCommand(Spec{Command: command, LiveOutput: true})

		a.askDdForProgress("dd ibs.*")
		a.letContinue()

		job.awaitOutput("1\n")
		a.awaitProcessCount("sleep 4321", 1) // the pause
	})
}
