package runner

// These tests are about killing a command, by a kill job or by the time limit (kill.sh).

import (
	"fmt"
	"os"
	"os/exec"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/consulexec/consulexec/internal/testsupport/testenv"
)

// Exit statuses of a command that has died of a signal.
const (
	statusSIGKILL = 128 + 9
	statusSIGTERM = 128 + 15
)

// A killTest is a command that is hard to kill in some way. It becomes ready when it may be
// killed.
type killTest struct {
	name    string
	command string

	// sleepRejectsFractions makes sleep behave as in small builds of busybox.
	sleepRejectsFractions bool

	// These say which search for processes fails, counted from 1. With 0, none does.
	failingGrepOnKill      int
	failingGrepOnTimeLimit int

	wantOutput  string
	wantStatus  int  // after a kill job
	wantSIGKILL bool // SIGTERM is not enough
	wantDaemon  bool // a process has left the session, survives, and holds the output
}

var killTests = []killTest{
	{
		name:       "child",
		command:    "echo a; : >ready; sleep 4321; echo b",
		wantOutput: "a\n",
		wantStatus: statusSIGTERM,
	},
	{
		name: "slow handler for SIGTERM",
		command: `
			exec 2>/dev/null
			trap 'sleep 3.5; echo bye; exit 0' TERM
			: >ready
			while :; do sleep 4321; done`,
		sleepRejectsFractions: true,
		wantOutput:            "bye\n",
		wantStatus:            0,
	},
	{
		name: "grandchildren",
		command: `
			(
				sleep 4321 &
				sleep 4321 | sleep 4321 &
				sh -c 'sleep 4321; :'
			) &
			: >ready
			sleep 4321`,
		wantStatus: statusSIGTERM,
	},
	{
		name:       "stopped command",
		command:    ": >ready; kill -STOP $$; echo not reached",
		wantStatus: statusSIGTERM,
	},
	{
		name: "command ignores SIGTERM",
		command: `
			trap '' TERM
			: >ready
			while :; do sleep 4321; done`,
		failingGrepOnKill:      3,
		failingGrepOnTimeLimit: 1,
		wantStatus:             statusSIGKILL,
		wantSIGKILL:            true,
	},
	{
		name: "child without the output ignores SIGTERM",
		command: `
			sh -c "trap '' TERM; : >ready; while :; do sleep 4321; done" >/dev/null 2>&1 &
			sleep 4321`,
		failingGrepOnKill:      2,
		failingGrepOnTimeLimit: 3,
		wantStatus:             statusSIGTERM,
		wantSIGKILL:            true,
	},
	{
		name: "children in process groups of their own",
		command: `
			bash -c 'set -m; sleep 4321 & sleep 4321 >/dev/null 2>&1 &'
			timeout 99 sh -c ': >ready; exec sleep 4321'
			:`,
		wantStatus: statusSIGTERM,
	},
	{
		name: "child has left the session",
		command: `
			setsid sh -c ': >ready; exec sleep 4321' &
			sleep 4321`,
		wantStatus: statusSIGTERM,
		wantDaemon: true,
	},
}

func TestKillAndTimeLimitLeaveNoProcessInTheSession(t *testing.T) {
	testenv.RequireLong(t)
	forEachShell(t, func(t *testing.T, sh shell) {
		// The rows wait for seconds. With t.Parallel, only a few would do so at once.
		var rows sync.WaitGroup
		for _, test := range killTests {
			rows.Go(func() {
				t.Run("kill/"+test.name, func(t *testing.T) { test.runWithKill(t, sh) })
			})
			rows.Go(func() {
				t.Run("time limit/"+test.name, func(t *testing.T) { test.runWithTimeLimit(t, sh) })
			})
		}
		rows.Wait()
	})
}

func (test killTest) runWithKill(t *testing.T, sh shell) {
	a := test.newAgent(t, sh, test.failingGrepOnKill)
	start := time.Now()
	job := a.startCommand(Spec{Command: test.command, RetainOutput: true})
	a.awaitReady()

	kill := a.startKill(job.runID)

	want := exitTrailer(test.wantStatus, test.wantOutput)
	want.Killed = true
	want.OutputHeld = test.wantDaemon
	job.check(test.wantOutput, want)
	test.checkProcesses(a, time.Since(start))
	kill.check("", want)
}

func (test killTest) runWithTimeLimit(t *testing.T, sh shell) {
	a := test.newAgent(t, sh, test.failingGrepOnTimeLimit)
	a.expireTimeLimitWhen("[ -e ready ]")
	a.patch("relay_is_busy || break", "relay_is_busy || break; [ $cx_unused != 9 ] || : >delayed")
	start := time.Now()

	job := a.startCommand(Spec{Command: test.command, Timeout: time.Second, RetainOutput: true})

	want := exitTrailer(StatusTimedOut, test.wantOutput)
	want.TimedOut = true
	want.OutputHeld = test.wantDaemon
	job.check(test.wantOutput, want)
	test.checkProcesses(a, time.Since(start))
	if exists(a.dir, "delayed") {
		t.Error("the timer has waited nine rounds for the relay, want it to see that the relay is idle")
	}
}

// newAgent returns an agent with the faults of the test.
func (test killTest) newAgent(t *testing.T, sh shell, failingGrep int) *agent {
	a := newAgent(t, sh, shellIsSh)
	if failingGrep > 0 {
		a.failUtilityOnce("grep", failingGrep)
	}
	if test.sleepRejectsFractions {
		a.wrapUtility("sleep", "case $1 in 0.[2-9]) exit 1 ;; esac")
	}
	return a
}

// checkProcesses checks what is left when the trailer has come, and that SIGKILL has not
// come too early.
func (test killTest) checkProcesses(a *agent, elapsed time.Duration) {
	a.t.Helper()
	if isLeft := a.countProcesses("sleep 4321") > 0; isLeft != test.wantDaemon {
		a.t.Errorf("a process of the command is left: %v, want %v\n%s",
			isLeft, test.wantDaemon, a.describe())
	}

	const minDelay = 4 * time.Second // a little less than KillDelay
	if test.wantSIGKILL && elapsed < minDelay {
		a.t.Errorf("the job is over after %v, want at least %v before SIGKILL", elapsed, minDelay)
	}
}

// Otherwise the command's shell could see its child die, and start its next step.
func TestCommandsOwnGroupIsSignaledFirst(t *testing.T) {
	const command = `
		timeout 99 sh -c ': >ready; exec sleep 4321'
		: >next-step`

	forEachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh, shellIsSh)

		// The search finds the other group first, as after the PIDs have wrapped around.
		const otherGroups = `$(echo "$cx_matches" | grep -v " $cx_session $cx_session ")`
		a.patch("set -- $cx_matches", "set -- "+otherGroups+" $cx_matches")

		// The runner is preempted between two signals.
		a.patch(`kill "-$cx_step" $cx_groups`,
			`for group in $cx_groups; do kill "-$cx_step" $group; sleep 0.5; done`)

		job := a.startCommand(Spec{Command: command})
		a.awaitReady()

		a.startKill(job.runID).wait()

		if exists(a.dir, "next-step") {
			t.Error("the command has run its next step, want it killed before its child")
		}
	})
}

// A kill is repeated if its ack is late, or if the run needs a new session.
func TestRepeatedKillDoesNotInterruptTheCommandsTrap(t *testing.T) {
	const command = `
		trap 'echo undoing; : >trapped; until [ -e continue ]; do sleep 0.1; done; echo undone; exit 0' TERM
		sleep 4321 &
		: >ready
		wait`
	const output = "undoing\nundone\n"

	forEachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh, shellIsSh)
		job := a.startCommand(Spec{Command: command})
		a.awaitReady()
		a.startKill(job.runID)
		a.awaitFile("trapped")

		// The trap continues when the second kill is past the step that sends SIGTERM.
		second := a.clone()
		second.patch("CONT 0.2 0.3 0.5 0.5 0.5 1 1 1 KILL", "CONT 0.2 continue 1 1 1 1 1 KILL")
		second.patch(`TERM) terminate_once ;;`, `TERM) terminate_once ;; continue) : >continue ;;`)
		second.startKill(job.runID)

		want := exitTrailer(0, output)
		want.Killed = true
		job.check(output, want)
	})
}

// The kill races with the start. Either the command is killed, or it never starts.
func TestKillInTheFirstMomentsOfARun(t *testing.T) {
	testenv.RequireLong(t)
	const command = ": >ran; sleep 4321"
	forEachShell(t, func(t *testing.T, sh shell) {
		for i := range 12 {
			delay := time.Duration(3*i) * time.Millisecond
			kind := "command"
			spec := Spec{Command: command}
			if i%2 == 1 {
				kind = "script"
				spec.Command = "#!/bin/sh\n" + command
			}

			t.Run(fmt.Sprint(kind, " after ", delay), func(t *testing.T) {
				a := newAgent(t, sh, shellIsSh)
				job := a.startCommand(spec)
				time.Sleep(delay)

				kill := a.startKill(job.runID)

				if kill.wait().trailer.NeverStarted {
					kill.check("", neverStartedTrailer)
					a.checkHasNotRun()

					// The start has become a status query, which the kill may have superseded.
					if !job.exitsSilently() {
						job.check("", neverStartedTrailer)
					}
				} else {
					want := Trailer{Status: statusSIGTERM, Killed: true}
					kill.check("", want)
					job.check("", want)
				}
				a.checkNothingIsLeft()
			})
		}
	})
}

func TestKillBeforeTheStartPreventsIt(t *testing.T) {
	forEachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh)
		runID := newRunID()

		a.startKill(runID).check("", neverStartedTrailer)

		job := a.start(newStartJob(runID, Spec{Command: ": >ran", RetainOutput: true}))
		job.check("", neverStartedTrailer)
		a.checkHasNotRun()
	})
}

// awaitExitMarker waits until the runner knows that the command of a run has exited.
func (a *agent) awaitExitMarker(runID string) {
	a.t.Helper()
	a.await("the command to exit", func() bool { return exists(a.shm, stateDirPattern(runID)+"/exit-*") })
}

// checkProcessCount checks what countProcesses returns.
func (a *agent) checkProcessCount(pattern string, want int) {
	a.t.Helper()
	if got := a.countProcesses(pattern); got != want {
		a.t.Errorf("got %d processes %q, want %d\n%s", got, pattern, want, a.describe())
	}
}

func TestKillSparesWhatACommandThatEndedByItselfHasLeft(t *testing.T) {
	endings := map[string]int{"exit 0": 0, "exit 4": 4, "kill $$": statusSIGTERM}

	forEachShell(t, func(t *testing.T, sh shell) {
		for ending, status := range endings {
			t.Run(ending, func(t *testing.T) {
				a := newAgent(t, sh, shellIsSh)
				a.startCommand(Spec{Command: ":"})
				a.awaitSuspendedSweeper() // a round after the exit would remove the session's marker
				job := a.startCommand(Spec{Command: "nohup sleep 4321 >/dev/null 2>&1 &\n" + ending})
				job.checkExit(status, "")
				a.awaitProcessCount("sleep 4321", 1)

				// The first kill must not count as an earlier one that has reached the command.
				a.startKill(job.runID).checkExit(status, "")
				a.startKill(job.runID).checkExit(status, "")

				a.checkProcessCount("sleep 4321", 1)
			})
		}
	})
}

// The command has closed its output, but the run is not over, because the agent reads nothing.
func TestKillSparesTheChildrenOfACommandThatWaitsOnlyForASlowAgent(t *testing.T) {
	const command = `
		printf %0100000d 0
		(sleep 4321 & while :; do sleep 0.01; done) >/dev/null 2>&1 &`

	forEachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh, shellIsSh)
		slow := a.clone()
		slow.prelude = agentReadsAfterContinue
		job := slow.startCommand(Spec{Command: command, Stderr: true})
		a.awaitExitMarker(job.runID)
		a.awaitProcessCount("sleep 4321", 1)

		// The agent reads only when the kill has stopped waiting for it.
		a.insertBefore("if state_has signaled;", ": >continue")
		got := a.startKill(job.runID).wait()

		if !got.hasTrailer || got.trailer.Status != 0 || got.trailer.Killed || got.trailer.OutputHeld {
			t.Errorf("got %v, want the status 0, and neither Killed nor OutputHeld", got)
		}
		a.checkProcessCount("sleep 4321", 1)
	})
}

// A kill cannot look into a process that is hidden, or another user's.
func TestKillAfterTheExitReachesAHolderOfTheOutputThatItCannotSee(t *testing.T) {
	forEachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh, shellIsSh)
		a.patch(`"$1"/fd/*`, "/no/such")
		job := a.startCommand(Spec{Command: "sleep 4321 & exit 4", RetainOutput: true})
		a.awaitExitMarker(job.runID)
		a.awaitSuspendedSweeper()

		a.startKill(job.runID).checkExit(4, "")

		a.checkProcessCount("sleep 4321", 0)
	})
}

func TestKillAfterTheExitReachesTheSessionIfThatHoldsTheOutput(t *testing.T) {
	// The daemon's name imitates the fields of /proc/PID/stat, with the command's session.
	const command = `
		sleep 4321 >/dev/null 2>&1 &
		setsid sh -c '
			printf ") S 1 1 %s \n" $0 >/proc/$$/comm
			sleep 5678
			:' $$ >/dev/null 2>&1 &
		exit 4`

	tests := []struct {
		name           string
		holder         string
		spec           Spec
		isAfterOutcome bool
	}{
		{name: "output", holder: "sleep 4321 &"},
		{name: "live output", holder: "sleep 4321 &", spec: Spec{RetainOutput: true, LiveOutput: true}},
		{name: "separate standard error", holder: "sleep 4321 >/dev/null &", spec: Spec{Stderr: true}},
		{
			name:           "after the time limit",
			holder:         "sleep 4321 &",
			spec:           Spec{Timeout: time.Hour},
			isAfterOutcome: true,
		},
	}
	forEachShell(t, func(t *testing.T, sh shell) {
		for _, test := range tests {
			t.Run(test.name, func(t *testing.T) {
				a := newAgent(t, sh)
				a.expireTimeLimitWhen("command_has_ended")
				a.startCommand(Spec{Command: "exec sleep 1234"})
				a.awaitSuspendedSweeper() // a round after the outcome would remove the session's marker
				spec := test.spec
				spec.Command = test.holder + command
				job := a.startCommand(spec)
				a.awaitExitMarker(job.runID)
				if test.isAfterOutcome {
					job.check("", Trailer{Status: 4, OutputHeld: true})
				}
				a.awaitProcessCount("sleep 4321", 2)
				a.awaitProcessCount("sleep 5678", 1)
				a.awaitProcessCount("sleep 1234", 1)

				a.startKill(job.runID).checkExit(4, "")

				if !test.isAfterOutcome {
					job.checkExit(4, "") // with OutputHeld, the kill would have taken seconds
				}
				a.checkProcessCount("sleep 4321", 0) // the command's children
				a.checkProcessCount("sleep 5678", 1) // its daemon
				a.checkProcessCount("sleep 1234", 1) // the command of another run
			})
		}
	})
}

// The first attempt ends the command and closes its output, but misses a child.
func TestKillAfterTheExitFinishesWhatWasBegun(t *testing.T) {
	const startChild = `sh -c "trap '' TERM; : >ready; exec sleep 4321" >/dev/null 2>&1 &` + "\n"

	tests := []struct {
		name   string
		spec   Spec
		byKill bool
	}{
		{name: "by a kill", spec: Spec{Command: startChild + "wait"}, byKill: true},
		{name: "by a kill after the exit", spec: Spec{Command: startChild + "sleep 99 &"}, byKill: true},
		{name: "by the time limit", spec: Spec{Command: startChild + "wait", Timeout: time.Hour}},
	}
	forEachShell(t, func(t *testing.T, sh shell) {
		for _, test := range tests {
			t.Run(test.name, func(t *testing.T) {
				a := newAgent(t, sh, shellIsSh)
				a.startCommand(Spec{Command: ":"})
				a.awaitSuspendedSweeper() // a round after the exit would remove the session's marker
				weak := a.clone()
				weak.patch("0.2 0.3 0.5 0.5 0.5 1 1 1 KILL KILL 0.2 KILL 0.3 0.5", "")
				weak.expireTimeLimitWhen("[ -e ready ]")
				job := weak.startCommand(test.spec)
				a.awaitReady()
				if test.byKill {
					weak.startKill(job.runID).wait()
				}
				job.wait()
				a.awaitProcessCount("sleep 4321", 1)

				a.startKill(job.runID).wait()

				a.checkProcessCount("sleep 4321", 0)
			})
		}
	})
}

func TestSurvivorsAreReportedUntilTheyAreGone(t *testing.T) {
	const command = `
		sh -c "trap '' TERM; : >ready; exec sleep 4321" >/dev/null 2>&1 &
		wait`

	forEachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh, shellIsSh)

		// Without SIGKILL, the child survives as if it belonged to another user.
		a.patch("0.2 0.3 0.5 0.5 0.5 1 1 1 KILL KILL 0.2 KILL 0.3 0.5", "")
		job := a.startCommand(Spec{Command: command})
		a.awaitReady()

		want := Trailer{Status: statusSIGTERM, Killed: true, Survivors: true}
		a.startKill(job.runID).check("", want)
		a.startKill(job.runID).check("", want)

		a.signalProcesses(syscall.SIGKILL, "sleep 4321")
		a.awaitProcessCount("sleep 4321", 0)

		want.Survivors = false
		a.startKill(job.runID).check("", want)
	})
}

// A search can miss a process that forks and exits all the time.
func TestProcessThatNoSearchFindsIsKilled(t *testing.T) {
	forEachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh, shellIsSh)
		a.patch(`"$cx_pattern" /proc/[0-9]*/stat`, `"$cx_pattern" /dev/null`)
		job := a.startCommand(Spec{Command: "trap '' TERM; : >ready; exec sleep 4321"})
		a.awaitReady()

		a.startKill(job.runID).check("", Trailer{Status: statusSIGKILL, Killed: true})
	})
}

// The agent is not root, and may not signal what a command has started with sudo.
func TestProcessesOfAnotherUserAreReportedAsSurvivors(t *testing.T) {
	requireRoot(t, "create a setuid program")

	var tempFS syscall.Statfs_t
	must(t, syscall.Statfs(os.TempDir(), &tempFS))
	if tempFS.Flags&syscall.MS_NOSUID != 0 {
		testenv.Unavailable(t, "%s is mounted with nosuid", os.TempDir())
	}

	setprivPath, err := exec.LookPath("setpriv")
	if err != nil {
		testenv.Unavailable(t, "setpriv has to stand in for sudo: %v", err)
	}
	setpriv, err := os.ReadFile(setprivPath)
	must(t, err)

	forEachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh)
		a.uid = otherUser
		a.expireTimeLimitWhen("[ -e continue ]")
		sudo := writeFile(t, a.root, "sudo", string(setpriv))
		// Whoever may run it becomes root, and an interrupted test leaves it behind.
		must(t, os.Chown(sudo, 0, otherUser))
		must(t, os.Chmod(sudo, 0o710|os.ModeSetuid))
		sleepAsRoot := sudo + " --reuid 0 --clear-groups sleep 4321"

		withTimeLimit := a.startCommand(Spec{Command: "exec " + sleepAsRoot, Timeout: time.Second})
		holdingOutput := a.startCommand(Spec{Command: "echo a; " + sleepAsRoot + "; :"})
		withoutOutput := a.startCommand(Spec{Command: sleepAsRoot + " >/dev/null 2>&1 & wait"})
		a.awaitProcessCount("sleep 4321", 3)

		// Each takes several seconds to give up, so all three are killed at once.
		a.letContinue()
		a.startKill(withoutOutput.runID)
		kill := a.startKill(holdingOutput.runID)

		kill.check("", Trailer{
			Status:     statusSIGTERM,
			Length:     2,
			Killed:     true,
			Survivors:  true,
			OutputHeld: true,
		})
		withoutOutput.check("", Trailer{Status: statusSIGTERM, Killed: true, Survivors: true})
		withTimeLimit.check("", Trailer{
			Status:     StatusTimedOut,
			TimedOut:   true,
			Survivors:  true,
			OutputHeld: true,
		})

		a.signalProcesses(syscall.SIGKILL, "^sleep 4321")
		a.checkNothingIsLeft()
	})
}
