package runner

// These tests are about status queries (status.sh).

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
)

// makeTailReopenItsInput makes tail behave as that of uutils, which does not share the
// offset of its standard input.
func (a *agent) makeTailReopenItsInput() {
	a.t.Helper()
	a.wrapUtility("tail", `set -- "$@" /proc/self/fd/0`)
}

func TestQueryFollowsTheOutputUntilANewerOneArrives(t *testing.T) {
	const command = `
		printf 'a\0\377b'
		until [ -e print-more ]; do sleep 0.1; done
		printf cd
		until [ -e continue ]; do sleep 0.1; done
		echo e
		exit 3`
	const output = "a\x00\xffbcde\n"

	forEachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh)
		a.makeTailReopenItsInput()
		job := a.startCommand(Spec{Command: command, RetainOutput: true})
		job.awaitOutput(output[:4])

		older := a.startQuery(job.runID, 1)
		older.awaitOutput(output[1:4])
		if got, want := older.printed.String(), string(Begin(job.runID))+output[1:4]; got != want {
			t.Errorf("the query has printed %q, want %q", got, want)
		}

		// This query asks for an offset that the output has not reached yet.
		newer := a.startQuery(job.runID, 6)
		if got := older.wait(); got.exitCode != -1 || got.hasTrailer {
			t.Errorf("the older query has reported %v, want no trailer and the code -1", got)
		}

		a.createFile("print-more")
		job.awaitOutput(output[:6])
		a.letContinue()

		newer.check(output[6:], exitTrailer(3, output))
		job.checkExit(3, output)

		// Retained output has a length even with the dd of busybox, unlike what check accepts.
		if got := job.wait().trailer.Length; got != int64(len(output)) {
			t.Errorf("the trailer has the length %d, want %d", got, len(output))
		}
		a.checkNothingIsLeft()
	})
}

func TestQueryAfterTheExitPrintsFromAnyOffset(t *testing.T) {
	const command = `printf 'a\0\377bcde\n'; exit 3`
	const output = "a\x00\xffbcde\n"
	want := exitTrailer(3, output)

	forEachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh)
		a.makeTailReopenItsInput()
		job := a.startCommand(Spec{Command: command, RetainOutput: true})
		job.wait()

		for offset := 0; offset <= len(output)+1; offset++ {
			a.subtest(fmt.Sprint("offset ", offset), func(_ *testing.T, a *agent) {
				a.startQuery(job.runID, offset).check(output[min(offset, len(output)):], want)
			})
		}

		a.subtest("without output", func(t *testing.T, a *agent) {
			query := a.startQueryWithoutOutput(job.runID)
			query.check("", want)

			// The outcome frame confirms the trailer even if the agent reports the status -1.
			beforeBegin, _, _ := strings.Cut(query.printed.String(), string(Begin(job.runID)))
			if !want.IsAuthentic(-1, []byte(beforeBegin)) {
				t.Errorf("the answer begins with %q, want %q", beforeBegin, want.OutcomeFrame(job.runID))
			}
		})
		a.checkNothingIsLeft()
	})
}

func TestQueryReadsRemovedOutputWhileTheCommandRuns(t *testing.T) {
	forEachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh, shellIsSh)
		job := a.startCommand(Spec{Command: pausingCommand, RetainOutput: true})
		a.awaitRetainedOutput(job.runID, "a\n")
		a.awaitSuspendedSweeper() // its round would create a marker during the removal
		must(t, os.RemoveAll(filepath.Dir(a.retainedOutputPath(job.runID))))

		query := a.startQuery(job.runID, 0)
		query.awaitOutput("a\n")
		a.letContinue()

		// Only the file could have said how much the dd of busybox has copied.
		query.check("a\n", Trailer{Status: 3, Length: 2, OutputLost: sh.hasBusyboxUtilities()})
	})
}

func TestQueryOfGrowingOutputIsExact(t *testing.T) {
	forEachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh)
		job := a.startCommand(Spec{Command: "echo abc", RetainOutput: true})
		job.wait()

		// The file grows by more than a pipe holds, after it was measured.
		a.wrapUtility("tail", "head -c 500000 /dev/zero >>"+a.retainedOutputPath(job.runID))

		a.startQuery(job.runID, 0).checkExit(0, "abc\n")
	})
}

func TestQueryHasNoTrailerIfItCannotReadTheOutput(t *testing.T) {
	forEachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh)
		job := a.startCommand(Spec{Command: "echo abc", RetainOutput: true})
		job.checkExit(0, "abc\n")

		for _, utility := range []string{"tail", "wc", "head"} {
			a.subtest(utility+" fails", func(t *testing.T, a *agent) {
				a.wrapUtility(utility, "exit 1")

				got := a.startQuery(job.runID, 0).wait()

				// With any other code, the last bytes of the output could pass for a trailer.
				isInconclusive := got.exitCode == -1 || got.exitCode == 255
				if got.hasTrailer || !isInconclusive {
					t.Errorf("got %v, want no trailer, and the code -1 or 255", got)
				}
			})
		}
	})
}

func TestSupervisorThatExitsDuringAQueryIsNotDeclaredDead(t *testing.T) {
	const command = `
		echo a
		: >ready
		until [ -e continue ]; do sleep 0.1; done`

	forEachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh, shellIsSh)

		// The run finishes just while the query checks whether the supervisor is alive.
		a.patch("supervisor_is_alive || sleep 3", `
			supervisor_is_alive() {
				: >continue
				while process_has_tag $supervisor consulexec-$cx_run_id; do sleep 0.1; done
				false
			}
			state_get supervisor
			supervisor=$cx_value`)
		job := a.startCommand(Spec{Command: command, RetainOutput: true})
		a.awaitReady()

		a.startQuery(job.runID, 0).checkExit(0, "a\n")
	})
}

// The start has taken the claim, but has not yet recorded itself as the supervisor. A
// query that cannot wait for that has to give up.
func TestFailingSleepDoesNotDeclareSupervisorDead(t *testing.T) {
	forEachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh)
		slow := a.clone()
		slow.insertBefore(`state_put "supervisor-$$"`, ": >ready; "+shellWait("[ -e continue ]"))
		job := slow.startCommand(Spec{Command: "exit 3"})
		a.awaitReady()

		a.withBrokenUtility("sleep").startQueryWithoutOutput(job.runID).checkNoTrailer()

		a.letContinue()
		job.checkExit(3, "")
	})
}

// A program may repeat a call with an ID every few seconds, for as long as the ID lasts.
func TestQueriesDoNotMakeTheNumberOfFilesGrow(t *testing.T) {
	forEachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh)
		start := newStartJob(newRunID(), Spec{Command: "echo x >>ran", Retention: time.Minute})
		job := a.start(start)
		job.checkExit(0, "")
		a.awaitSuspendedSweeper()
		queryTwice := func() (files []string) {
			a.startQuery(job.runID, 0).checkExit(0, "")
			a.startKill(job.runID).checkExit(0, "")
			return glob(a.root, "*/"+stateDirPattern(job.runID)+"/*")
		}

		first := queryTwice()
		for range 5 {
			if got := queryTwice(); len(got) != len(first) {
				t.Fatalf("the run has %d files, want %d as before\n%s", len(got), len(first), a.describe())
			}
		}

		a.start(start).checkExitsSilently()
		a.checkHasRunOnce()
	})
}

// The agent would write the answers of both copies to the same keys.
func TestSecondCopyOfTheLastTwoQueriesDoesNothing(t *testing.T) {
	forEachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh)
		a.useSweeperClock()
		job := a.startCommand(Spec{Command: pausingCommand, RetainOutput: true})
		a.awaitReady()
		older := StatusJob(job.runID, newDispatch(), true, 0, time.Hour)
		newer := StatusJob(job.runID, newDispatch(), true, 0, time.Hour)
		a.start(older).awaitOutput("a\n")
		query := a.start(newer)
		query.awaitOutput("a\n")

		a.start(older).checkExitsSilently()
		a.start(newer).checkExitsSilently()

		a.letContinue()
		query.checkExit(3, "a\n")

		// That also holds after the sweeper has removed what the run no longer needs.
		a.sweepAt(0)
		a.start(older).checkExitsSilently()
		a.start(newer).checkExitsSilently()
	})
}

func TestOneOfSimultaneousCopiesOfAQueryAnswers(t *testing.T) {
	forEachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh)
		job := a.startCommand(Spec{Command: "exit 3"})
		job.checkExit(3, "")

		for range 3 { // it is a race
			query := StatusJob(job.runID, newDispatch(), false, 0, time.Minute)
			copies := []*startedJob{a.start(query), a.start(query), a.start(query)}

			answers := slices.DeleteFunc(copies, (*startedJob).exitsSilently)
			if len(answers) != 1 {
				t.Fatalf("%d copies have answered, want one", len(answers))
			}
			answers[0].checkExit(3, "")
		}
	})
}
