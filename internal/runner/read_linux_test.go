package runner

// These tests are about reads (read.sh).

import (
	"fmt"
	"os"
	"strings"
	"testing"
	"time"
)

// startRead starts a read of the output from an offset on.
func (a *agent) startRead(runID string, from int) *startedJob {
	a.t.Helper()
	return a.start(ReadJob(runID, newDispatch(), true, int64(from), time.Minute))
}

func TestReadsAndAQueryFollowTheOutputSideBySide(t *testing.T) {
	forEachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh)
		job := a.startCommand(Spec{Command: pausingCommand, RetainOutput: true})
		a.awaitReady()

		var followers []*startedJob
		for _, start := range []func(string, int) *startedJob{a.startRead, a.startQuery, a.startRead} {
			follower := start(job.runID, 0)
			follower.awaitOutput("a\n")
			followers = append(followers, follower)
		}
		time.Sleep(time.Second) // a job notices within half a second that it is superseded
		a.letContinue()

		for _, follower := range followers {
			follower.checkExit(3, "a\n")
		}
		a.startRead(job.runID, 1).check("\n", exitTrailer(3, "a\n"))
		a.checkNothingIsLeft()
	})
}

func TestReadDoesNotKeepTheCommandFromStarting(t *testing.T) {
	forEachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh)
		runID := newRunID()

		a.startRead(runID, 0).check("", Trailer{NeverStarted: true, Length: -1})

		start := newStartJob(runID, Spec{Command: "echo x >>ran", Retention: time.Minute})
		a.start(start).checkExit(0, "")
		a.checkHasRunOnce()
		a.checkNothingIsLeft()
	})
}

// The start has taken the claim, and is very slow to record itself as the supervisor.
func TestReadDoesNotRecordThatTheRunnerHasDied(t *testing.T) {
	forEachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh)
		slow := a.clone()
		slow.insertBefore(`state_put "supervisor-$$"`, ": >ready; "+shellWait("[ -e continue ]"))
		job := slow.startCommand(Spec{Command: "exit 3"})
		a.awaitReady()

		a.startRead(job.runID, 0).check("", Trailer{RunnerDied: true, Length: -1})

		a.letContinue()
		job.checkExit(3, "")
		a.startQuery(job.runID, 0).checkExit(3, "")
	})
}

func TestReadGivesUpAfterItsLimit(t *testing.T) {
	limit := fmt.Sprintf("cx_waits_left=%d\n", ReadLimit/(500*time.Millisecond))

	forEachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh)
		a.patch(limit, "cx_waits_left=2\n")
		job := a.startCommand(Spec{Command: pausingCommand, RetainOutput: true})
		a.awaitReady()

		if got := a.startRead(job.runID, 0).wait(); got.exitCode != 255 || got.hasTrailer {
			t.Errorf("the read has reported %v, want no trailer and the code 255", got)
		}

		a.letContinue()
		job.checkExit(3, "a\n")
	})
}

func TestNodeRemembersAReadForHalfAnHour(t *testing.T) {
	forEachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh)
		job := a.startCommand(Spec{Command: "exit 3"})
		job.checkExit(3, "")
		files := func() []string { return glob(a.root, "*/"+stateDirPattern(job.runID)+"/*") }

		read := ReadJob(job.runID, newDispatch(), true, 0, time.Minute)
		a.start(read).checkExit(3, "")
		a.start(read).checkExitsSilently()

		longAgo := time.Now().Add(-time.Hour)
		var old []string
		for _, path := range files() {
			if strings.Contains(path, "/reader-") || strings.HasSuffix(path, "/claimed") {
				must(t, os.Chtimes(path, longAgo, longAgo))
				old = append(old, path)
			}
		}
		a.startRead(job.runID, 0).checkExit(3, "")

		for _, path := range old {
			_, err := os.Stat(path)
			if isKept, want := err == nil, strings.HasSuffix(path, "/claimed"); isKept != want {
				t.Errorf("%s is kept: %v, want %v", path, isKept, want)
			}
		}
		if len(old) != 4 {
			t.Errorf("the old markers are %q, want two in each copy", old)
		}
	})
}
