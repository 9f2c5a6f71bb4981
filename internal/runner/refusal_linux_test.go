package runner

// These tests are about jobs that cannot do their work. They may say "not run" only of a
// command that has not run and never will (refuse.sh).

import (
	"os"
	"path/filepath"
	"testing"
	"time"
)

func TestCommandIsRefusedIfAUtilityIsMissing(t *testing.T) {
	t.Parallel()
	utilities := requiredUtilities(t)

	for _, missing := range utilities {
		t.Run(missing, func(t *testing.T) {
			a := newAgent(t, systemShell)
			a.path = a.makeDir("bin")
			for _, name := range append([]string{"sh"}, utilities...) {
				if name != missing {
					must(t, os.Symlink(lookPath(t, name), filepath.Join(a.path, name)))
				}
			}

			job := a.startCommand(Spec{Command: ": >ran"})

			job.check("consulexec: not run: there is no "+missing+"\n", refusedTrailer)
			a.checkHasNotRun()
		})
	}
}

func TestCommandIsRefusedIfTheShellIsNotSupported(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"zsh", "mksh", "ksh93"} {
		t.Run(name, func(t *testing.T) {
			sh := requireShell(t, name)
			a := newAgent(t, sh)

			job := a.startCommand(Spec{Command: ": >ran"})

			reason := sh.path + " is ksh or zsh: it has to be dash, bash or busybox"
			job.check("consulexec: not run: "+reason+"\n", refusedTrailer)
			a.startQueryWithoutOutput(newRunID()).checkNoTrailer()
			a.checkHasNotRun()
			a.checkNothingIsLeft()
		})
	}
}

func TestFailingJobDoesNotReportARunningCommandAsNotRun(t *testing.T) {
	spec := Spec{Command: pausingCommand}
	forEachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh)
		job := newStartJob(newRunID(), spec)
		first := a.start(job)
		a.awaitReady()

		for _, utility := range []string{"cksum", "mkdir", "find"} {
			a.subtest("second copy cannot start "+utility, func(_ *testing.T, a *agent) {
				a.withBrokenUtility(utility).start(job).checkExitsSilently()
			})
		}
		a.subtest("second copy finds a utility missing", func(_ *testing.T, a *agent) {
			a.patch("in setsid", "in no-such-utility")
			a.start(job).checkExitsSilently()
		})

		a.subtest("other dispatch fails before the state directory", func(_ *testing.T, a *agent) {
			a.withBrokenUtility("cksum").start(newStartJob(first.runID, spec)).checkNoTrailer()
		})
		a.subtest("other dispatch fails before the claim", func(_ *testing.T, a *agent) {
			a.patch("\nrecord_retention\n", "\nexit 2\n") // as a shell does that cannot fork
			a.start(newStartJob(first.runID, spec)).checkNoTrailer()
		})

		a.letContinue()
		first.checkExit(3, "a\n")
		a.checkHasRunOnce()
	})
}

func TestRefusedCommandIsNotStartedByALaterCopy(t *testing.T) {
	forEachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh)
		job := newStartJob(newRunID(), Spec{Command: ": >ran"})
		a.withBrokenUtility("cksum").start(job).checkRefused("")

		a.start(job).checkRefused("")
		a.checkHasNotRun()

		// The sweeper removes the files of a refusal by their age, and not by its own clock.
		for _, place := range a.places() {
			for _, refusal := range glob(place, RunFilePrefix+"*.refused.*") {
				must(t, os.Chtimes(refusal, time.Time{}, time.Now().Add(-time.Hour)))
			}
		}
		a.checkNothingIsLeft()
	})
}

// On a busy node, the timer may first run after a short command has ended. Bash then runs the job's
// EXIT trap in the timer's subshell.
func TestExitTrapInASubshellOfBashRefusesNothing(t *testing.T) {
	t.Parallel()
	a := newAgent(t, requireShell(t, "bash"))
	a.patch("(run_timer) 3>&- &", "(refuse) 3>&-")

	job := a.startCommand(Spec{Command: "echo a", Timeout: time.Hour})

	job.checkExit(0, "a\n")
	a.checkNothingIsLeft()
}

// Without the tag long, the other tests of refusals use only the system's shell.
func TestMainShellOfBashStillRefuses(t *testing.T) {
	t.Parallel()
	a := newAgent(t, requireShell(t, "bash"))

	job := a.startCommand(Spec{Command: ":", Dir: "/no/such/directory", Timeout: time.Hour})

	job.checkRefused("cannot enter the directory")
	a.checkNothingIsLeft()
}

func TestRefusedScriptIsRemoved(t *testing.T) {
	forEachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh)
		a.patch("(exec_child)", "false") // the command's process cannot start

		job := a.startCommand(Spec{Command: "#!/bin/sh\necho secret"})

		job.checkRefused("")
		if exists(a.workspace(job.runID), "") {
			t.Fatalf("the script is still at %s, want it removed", a.scriptPath(job.runID))
		}
		a.checkNothingIsLeft()
	})
}
