package runner

// These tests are about the claims that keep a command from running twice (main.sh,
// state.sh). An agent starts a copy of a job for each copy of the event that it gets.

import (
	"fmt"
	"slices"
	"syscall"
	"testing"
	"time"
)

func TestLaterJobsDoNotStartTheCommandAgain(t *testing.T) {
	tests := []struct {
		name         string
		spec         Spec
		wantRetained string
	}{
		{
			name: "command",
			spec: Spec{Command: pausingCommand, Retention: time.Minute},
		},
		{
			name: "script with input and retained output",
			spec: Spec{
				Command:      "#!/bin/sh\n" + pausingCommand,
				Stdin:        []byte("a"),
				RetainOutput: true,
				Retention:    time.Minute,
			},
			wantRetained: "a\n",
		},
	}
	forEachShell(t, func(t *testing.T, sh shell) {
		for _, test := range tests {
			t.Run(test.name, func(t *testing.T) {
				a := newAgent(t, sh)
				job := newStartJob(newRunID(), test.spec)
				firstCopy := a.start(job)
				a.awaitReady()

				// While the command runs, there is a second copy and another dispatch.
				a.start(job).checkExitsSilently()
				otherDispatch := a.start(newStartJob(firstCopy.runID, test.spec))
				a.letContinue()
				firstCopy.checkExit(3, "a\n")

				// A third copy comes after the exit.
				a.start(job).checkExitsSilently()

				// The other dispatch acts as a status query.
				otherDispatch.check(test.wantRetained, exitTrailer(3, "a\n"))
				a.checkHasRunOnce()
			})
		}
	})
}

// The two agents share TMPDIR and /dev/shm.
func TestSimultaneousCopiesRunOnceOnEachAgent(t *testing.T) {
	const command = "echo x >>ran; echo a; exit 3"
	tests := []struct {
		name    string
		command string
	}{
		{name: "command", command: command},
		{name: "script", command: "#!/bin/sh\n" + command},
	}
	forEachShell(t, func(t *testing.T, sh shell) {
		for attempt := range 2 { // it is a race
			for _, test := range tests {
				t.Run(fmt.Sprint(test.name, " ", attempt+1), func(t *testing.T) {
					a := newAgent(t, sh)
					neighbor := a.newNeighbor()
					job := newStartJob(newRunID(), Spec{Command: test.command})

					var copies []*startedJob
					for range 3 {
						copies = append(copies, a.start(job), neighbor.start(job))
					}

					answers := slices.DeleteFunc(copies, (*startedJob).exitsSilently)
					if len(answers) != 2 {
						t.Errorf("%d copies have answered, want one on each of the two agents", len(answers))
					}
					for _, answer := range answers {
						answer.checkExit(3, "a\n")
					}
					a.checkHasRunOnce()
					neighbor.checkHasRunOnce()
					a.checkNothingIsLeft()
				})
			}
		}
	})
}

func TestQueryThatOvertakesTheStartDoesNotPreventIt(t *testing.T) {
	forEachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh)
		slow := a.clone()
		slow.insertBefore("cx_mkdir_error=$(", ": >ready; "+shellWait("[ -e continue ]"))
		job := slow.startCommand(Spec{Command: ": >ran; echo a; exit 3", RetainOutput: true})
		a.awaitReady()

		// The start catches up while the query pauses for a second or more.
		a.wrapUtility("sleep", `
			case $1 in
			[1-9])
				: >continue
				until [ -e ran ]; do sleep 0.1; done
				;;
			esac`)
		a.startQuery(job.runID, 0).checkExit(3, "a\n")

		a.letContinue() // in case the query has not paused
		job.checkExit(3, "a\n")
	})
}

// The name of the state directory depends on the agent's arguments. Without them, the
// job would use another name than the jobs of the restarted agent.
func TestCommandDoesNotStartIfTheAgentDiesBeforeItIsIdentified(t *testing.T) {
	forEachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh)
		a.isProcess = true
		a.wrapUtility("setsid", ": >ready; "+shellWait("[ -e continue ]"))
		job := a.startCommand(Spec{Command: ": >ran"})
		a.awaitReady()

		job.killAgent()
		a.letContinue()

		a.checkNothingIsLeft()
		a.checkHasNotRun()
	})
}

// Bash reads the arguments one at a time, so it misses the rest if the agent dies meanwhile.
func TestJobComputesNoChecksumIfTheAgentDiesWhileBashReadsItsArguments(t *testing.T) {
	t.Parallel()
	deaths := map[string]func(*agent, *startedJob){
		"gone": func(_ *agent, job *startedJob) { job.killAgent() },
		"zombie": func(a *agent, job *startedJob) {
			job.signal(syscall.SIGKILL) // the harness reaps it only after the job has ended
			a.await("the agent to die", func() bool { return commandLine(job.cmd.Process.Pid) == "" })
		},
	}
	for name, die := range deaths {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			a := newAgent(t, requireShell(t, "bash"))
			a.isProcess = true
			a.wrapUtility("cksum", ": >has-checksum")

			// The paths are absolute, because a sweeper would run this text too, in "/".
			pause := ": >>" + a.dir + "/ready; " + shellWait("[ -e "+a.dir+"/continue ]")
			a.insertBefore("cx_line_size=$((", pause)
			job := a.startCommand(Spec{Command: ": >ran"})
			a.awaitReady()

			die(a, job)
			a.letContinue()

			a.checkNothingIsLeft()
			a.checkHasNotRun()
			if exists(a.dir, "has-checksum") {
				t.Error("the job has computed a checksum, want it to exit first")
			}
		})
	}
}

// A job that cannot examine one copy of the state directory must not use the other alone,
// as another job may be taking the claim in the first.
func TestFailingFindDoesNotSplitClaim(t *testing.T) {
	spec := Spec{Command: "echo x >>ran"}
	forEachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh)

		// The first job pauses just before it creates the marker "claimed".
		slow := a.clone()
		slow.insertBefore(`if true >"$cx_shm_state/$1"`, `
			if [ "$1" = claimed ]; then
				until [ -e continue ]; do : >>ready; sleep 0.1; done
			fi`)
		first := slow.startCommand(spec)
		a.awaitReady()

		failing := a.clone()
		failing.failUtilityOnce("find", 2) // for the copy in /dev/shm
		failing.start(newStartJob(first.runID, spec)).checkRefused("")

		a.letContinue()
		first.wait()
		a.checkHasNotRun()
	})
}
