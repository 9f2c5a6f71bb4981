package runner

// These tests are about the timer (timer.sh). Those of how it kills a command are in
// kill_linux_test.go.

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
	"sync"
	"testing"
	"time"
)

func TestTimeLimitSurvivesFaults(t *testing.T) {
	t.Parallel()

	const limit = 2 * time.Second

	// The timer sleeps for at most three seconds at a time, which sets its sleeps apart.
	tests := []struct {
		name   string
		inject func(a *agent)
	}{
		{
			name: "each sleep is killed",
			inject: func(a *agent) {
				a.wrapUtility("sleep", "case $1 in [1-3]) sleep 0.5; kill $$ ;; esac")
			},
		},
		{
			name: "sleep cannot start",
			inject: func(a *agent) {
				a.wrapUtility("sleep", "case $1 in [1-3]) exit 127 ;; esac")
			},
		},
		{
			name: "the timer cannot fork",
			inject: func(a *agent) {
				if os.Getuid() == 0 {
					a.uid = otherUser // root has no limit
				}
				a.patch("run_timer() {\n", "run_timer() {\nulimit -u 1 || ulimit -p 1\n")
			},
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			forEachShell(t, func(t *testing.T, sh shell) {
				a := newAgent(t, sh, shellIsSh)
				test.inject(a)

				// Otherwise a busy machine could pass the deadline before the command starts.
				a.patch("(run_timer)", "("+shellWait("[ -e ready ]")+"; run_timer)")

				start := time.Now()
				got := a.startCommand(Spec{Command: ": >ready; exec sleep 4321", Timeout: limit}).wait()
				elapsed := time.Since(start)

				if got.trailer.Status != StatusTimedOut || !got.trailer.TimedOut || elapsed < limit {
					t.Errorf("got %v after %v, want a timeout after at least %v", got, elapsed, limit)
				}
				a.awaitProcessCount("sleep 4321", 0)
			})
		})
	}
}

func TestCommandDoesNotStartAfterTheTimeLimit(t *testing.T) {
	forEachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh)

		// The node is so slow that the timer gives up before the command's process starts.
		a.insertBefore("exec setsid /bin/sh", "trap '' HUP INT; "+shellWait("state_has abandoned"))

		a.startCommand(Spec{Command: ": >ran", Timeout: time.Second}).wait()

		a.checkNothingIsLeft()
		a.checkHasNotRun()
	})
}

// The command exits in time, but has not redirected the standard error of its child. The
// job exits at the time limit, while the child keeps running and can still print.
func TestTimeLimitSparesAChildThatHoldsTheOutput(t *testing.T) {
	const command = `
		(
			until [ -e continue ]; do sleep 0.1; done
			echo 1
			sleep 0.1
			echo 2 && : >survived
		) >&2 &
		echo a
		echo b >&2
		exit 3`

	tests := []struct {
		name          string
		spec          Spec
		wantOutput    string
		wantStderr    string
		wantOverLimit bool
	}{
		{name: "plain", wantOutput: "a\nb\n"},
		{name: "limited", spec: Spec{MaxOutput: 2}, wantOutput: "a\n", wantOverLimit: true},
		{name: "retained", spec: Spec{RetainOutput: true}, wantOutput: "a\nb\n"},
		{
			name:          "retained and limited",
			spec:          Spec{RetainOutput: true, MaxOutput: 2},
			wantOutput:    "a\n",
			wantOverLimit: true,
		},
		{name: "separate stderr", spec: Spec{Stderr: true}, wantOutput: "a\n", wantStderr: "b\n"},
	}
	forEachShell(t, func(t *testing.T, sh shell) {
		// The rows wait for seconds. With t.Parallel, only a few would do so at once.
		var rows sync.WaitGroup
		for _, test := range tests {
			row := func(t *testing.T) {
				a := newAgent(t, sh, shellIsSh)
				a.expireTimeLimitWhen("command_has_ended")
				spec := test.spec
				spec.Command = command
				spec.Timeout = time.Second

				job := a.startCommand(spec)

				want := exitTrailer(3, test.wantOutput)
				want.OutputHeld = true
				want.OverLimit = test.wantOverLimit
				job.check(test.wantOutput, want)
				job.checkStderr(test.wantStderr)
				if spec.RetainOutput {
					a.startQuery(job.runID, 0).check(test.wantOutput, want)
				}

				a.letContinue()
				a.awaitFile("survived")

				// The flag lasts only as long as the child.
				a.await("the marker output_held to be removed", func() bool {
					return !exists(a.shm, "*/output_held") && !exists(a.tmp, "*/output_held")
				})
				want.OutputHeld = false
				a.startKill(job.runID).check("", want)
				a.checkNothingIsLeft()
			}
			rows.Go(func() { t.Run(test.name, row) })
		}
		rows.Wait()
	})
}

// The child holds the output when the timer ends the relay, but no longer when the node looks for holders.
func TestChildThatEndsJustAfterTheTimeLimitLosesOnlyWhatItPrints(t *testing.T) {
	const command = `
		(until [ -e continue ]; do sleep 0.1; done; printf "$late") &
		echo a`

	tests := []struct {
		name     string
		spec     Spec
		late     string
		wantLost bool
	}{
		{name: "plain"},
		{name: "limited", spec: Spec{MaxOutput: 100}},
		{name: "retained and live", spec: Spec{RetainOutput: true, LiveOutput: true}},
		{name: "separate stderr", spec: Spec{Stderr: true}},
		{name: "child prints", late: "b", wantLost: true},
	}

	// Otherwise the timer cannot know that dd is idle, and has to assume a loss.
	canSeeIdleRelay := kernelShowsPipeReads(t)

	forEachShell(t, func(t *testing.T, sh shell) {
		// The rows wait for seconds. With t.Parallel, only a few would do so at once.
		var rows sync.WaitGroup
		for _, test := range tests {
			row := func(t *testing.T) {
				a := newAgent(t, sh, shellIsSh, "late="+test.late)
				a.expireTimeLimitWhen("command_has_ended")
				a.patch("sleep 1\nif kill -0 $!", ": >continue\n"+shellWait("! kill -0 $!")+"\nif kill -0 $!")
				spec := test.spec
				spec.Command = command
				spec.Timeout = time.Second

				job := a.startCommand(spec)

				want := exitTrailer(0, "a\n")
				want.OutputLost = test.wantLost || !canSeeIdleRelay
				job.check("a\n", want)
				a.checkNothingIsLeft()
			}
			rows.Go(func() { t.Run(test.name, row) })
		}
		rows.Wait()
	})
}

// kernelShowsPipeReads reports whether /proc says that a process is waiting to read from a pipe.
func kernelShowsPipeReads(t *testing.T) bool {
	t.Helper()

	cat := exec.Command("cat")
	input, err := cat.StdinPipe()
	must(t, err)
	must(t, cat.Start())
	defer cat.Wait()
	defer input.Close()

	return poll(func() bool {
		wchan, _ := os.ReadFile(fmt.Sprintf("/proc/%d/wchan", cat.Process.Pid))
		return strings.Contains(string(wchan), "pipe_read")
	})
}

// agentReadsAfterContinue is the prelude of an agent that reads nothing before letContinue.
const agentReadsAfterContinue = `
	mkfifo fifo
	(until [ -e continue ]; do sleep 0.1; done; exec cat) <fifo &
	exec >fifo 2>&1`

// The command exits in time, but the agent only begins to read after the time limit.
func TestSlowAgentGetsAllOutputOrLearnsOfTheLoss(t *testing.T) {
	tests := []struct {
		name string
		size int

		// afterEachWait replaces the timer's test of whether the relay is still busy.
		afterEachWait string
		wantLost      bool
	}{
		{
			name:          "agent reads while the timer waits",
			size:          100000,
			afterEachWait: "relay_is_busy || break; : >continue",
		},
		{
			name:          "agent reads after the timer has given up",
			size:          100000,
			afterEachWait: "break",
			wantLost:      true,
		},

		// The agent's pipe has room for all but the last block, so nothing is left to discard.
		{name: "only the block in dd is lost", size: 64 << 10, afterEachWait: "break", wantLost: true},
		{name: "no dd is found", size: 64 << 10, afterEachWait: "grep() { :; }; break", wantLost: true},
	}
	forEachShell(t, func(t *testing.T, sh shell) {
		for _, test := range tests {
			t.Run(test.name, func(t *testing.T) {
				a := newAgent(t, sh, shellIsSh)
				a.prelude = agentReadsAfterContinue
				a.expireTimeLimitWhen("command_has_ended")
				a.patch("relay_is_busy || break", test.afterEachWait)
				a.insertBefore("supervisor_is_alive || kill", ": >continue") // after abandon_output
				command := fmt.Sprintf("printf %%0%dd 0 | tr 0 x", test.size)
				output := strings.Repeat("x", test.size)

				got := a.startCommand(Spec{Command: command, Timeout: time.Second}).wait()

				if got.trailer.OutputLost != test.wantLost || got.trailer.OutputHeld {
					t.Errorf("got %v, want OutputLost %v and no OutputHeld", got, test.wantLost)
				}
				if !test.wantLost && got.output != output {
					t.Errorf("got %v, want all %d bytes", got, len(output))
				}
			})
		}
	})
}
