package nodes

import (
	"testing"
	"time"

	"github.com/consulexec/consulexec/internal/runner"
)

// restore restores the run from a record with these outcomes.
func (r *fakeRun) restore(record map[string]Outcome, down ...string) {
	isDown := make(map[string]bool)
	for _, name := range down {
		isDown[name] = true
	}

	r.restoreHistory(History{Members: record, Unreachable: isDown})
}

// restoreHistory restores the run, and reports whether other calls have run further nodes.
func (r *fakeRun) restoreHistory(history History) bool {
	return r.Restore(history, r.now, func(*Node, bool) {})
}

func TestRecordedOutcomeCountsIfNodeCannotBeQueried(t *testing.T) {
	r := newRun(t, Config{QueryFor: time.Minute, Concurrency: 2}, "long", "killed", "lost", "runs", "new")
	record := map[string]Outcome{
		"long":   {State: stateExited, ExitCode: 3, Reasons: Because(Survivors)},
		"killed": {State: stateKilled},
		"lost":   {State: stateUnreachable},
		"runs":   {},
	}
	r.restore(record, "killed", "lost", "runs")
	r.reconcile()

	r.wantPhase("killed", Killed)
	r.wantPhase("lost", Lost)
	r.wantPhase("runs", Running)
	r.wantPhase("new", Waiting)

	long := r.wantPhase("long", Exited)
	wantEqual(t, "exit code", long.ExitCode, 3)
	wantEqual(t, "Truncated", long.Output.Truncated, true)
	wantEqual(t, "MayRun", long.MayRun(), true)

	r.at(61).reconcile()
	r.wantPhase("runs", Lost)
}

func TestNodeThatIsPermanentlyLostStaysLost(t *testing.T) {
	for _, state := range []string{stateForgotten, stateAbandoned} {
		t.Run(state, func(t *testing.T) {
			want := Outcome{State: state, Reasons: Reasons{{Code: "why", Detail: "x"}}}
			r := newRun(t, Config{QueryFor: time.Minute}, "a")
			r.restore(map[string]Outcome{"a": want})

			got, _ := r.wantPhase("a", Lost).Outcome()
			wantOutcome(t, got, want)
			wantEqual(t, "Retryable", r.Limits().Retryable, false)
		})
	}
}

func TestNodeWithoutRecordedOutcomeIsQueriedAtOnce(t *testing.T) {
	r := newRun(t, Config{QueryFor: time.Minute}, "a")
	r.restore(map[string]Outcome{"a": {}})

	_, queried := r.reconcile()
	wantNames(t, "queried", queried, "a")
}

func TestNodeThatWasLostIsRecordedAsRunningOnlyOnceItIsHeardFrom(t *testing.T) {
	r := newRun(t, Config{QueryFor: time.Minute}, "a")
	r.restore(map[string]Outcome{"a": {State: stateUnreachable}})
	r.reconcile()
	_, hasOutcome := r.Node("a").Outcome()
	wantEqual(t, "an outcome before the heartbeat", hasOutcome, false)

	r.write("a", beginMarker)
	r.write("a", "")

	_, hasOutcome = r.Node("a").Outcome()
	wantEqual(t, "an outcome after the heartbeat", hasOutcome, true)
}

func TestLostNodeIsRevivedOnlyByAFinalOutcome(t *testing.T) {
	r := newAckedRun(t, Config{QueryFor: time.Minute}, "answered", "open")
	r.reconcileUntil(15)
	r.ack("answered")
	r.reconcileUntil(60)

	r.restore(map[string]Outcome{"answered": {State: stateExited}, "open": {State: stateUnreachable}})

	_, queried := r.reconcile()
	wantNames(t, "queried", queried, "answered")
	r.wantPhase("open", Lost)
}

func TestEachFailureOfTheRecordCountsOnce(t *testing.T) {
	failed := Outcome{State: stateExited, ExitCode: 1}
	r := newRun(t, Config{QueryFor: time.Minute}, "failed", "killed")
	history := History{
		Members:    map[string]Outcome{"failed": failed, "killed": {State: stateKilled, ExitCode: -1}},
		Outsiders:  map[string]Outcome{"outsider": failed, "runs": {}},
		WrittenOff: map[string]Outcome{"excluded": {}},
	}

	for range 2 { // once for each session
		r.restoreHistory(history)

		wantEqual(t, "failures", r.Limits().Failures, 3)
		wantNames(t, "failed outsiders", r.Limits().FailedOutsiders, "excluded outsider")
	}
}

func TestFailedOutsiderStillCountsBesideOneThatIsRunning(t *testing.T) {
	r := newRun(t, Config{QueryFor: time.Minute, MaxFailures: 2}, "own")
	history := History{Outsiders: map[string]Outcome{"busy": {}, "failed": {State: stateExited, ExitCode: 1}}}

	for range 2 { // once for each session
		r.restoreHistory(history)
		wantNames(t, "failed outsiders", r.Limits().FailedOutsiders, "failed")
	}
}

func TestNodesOfOtherCallsAreNoticedAmongTheCallsOwn(t *testing.T) {
	r := newRun(t, Config{QueryFor: time.Minute}, "other", "own")

	haveOthersRunNodes := r.restoreHistory(History{
		Members: map[string]Outcome{"other": {}, "own": {}},
		Own:     map[string]bool{"own": true},
	})

	wantEqual(t, "others have run nodes", haveOthersRunNodes, true)
}

func TestOutsiderMattersOnlyIfALimitKeepsTheCallFromItsNodes(t *testing.T) {
	tests := []struct {
		name          string
		config        Config
		isDown        bool // the call's own node
		wantWaits     bool
		wantRetryable bool
	}{
		{name: "at MaxFailures", config: Config{MaxFailures: 1}, wantWaits: true, wantRetryable: true},
		{name: "at MaxNodes", config: Config{MaxNodes: 2}, wantWaits: true, wantRetryable: true},
		{name: "the call's node is the last for MaxNodes", config: Config{MaxNodes: 3}},
		{name: "the call's node is down", config: Config{MaxNodes: 3}, isDown: true, wantRetryable: true},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			test.config.QueryFor = time.Minute
			r := newRun(t, test.config, "own")
			if test.isDown {
				r.MarkDown("own", Because(AgentDown))
			}
			r.restoreHistory(History{
				Outsiders: map[string]Outcome{"failed": {State: stateExited, ExitCode: 1}, "runs": {}},
			})

			offered, _ := r.reconcile()
			for _, name := range offered {
				r.ack(name)
				r.endJob(name, "", runner.Trailer{})
			}
			wantEqual(t, "the call waits", r.HasUnfinishedNodes(), test.wantWaits)
			wantNames(t, "failed outsiders", r.Limits().FailedOutsiders, "failed")

			r.reconcileUntil(65)
			wantEqual(t, "Retryable once the outsider is lost", r.Limits().Retryable, test.wantRetryable)
		})
	}
}

func TestCallHasOpenOutcomesUnlessItOnlyReplays(t *testing.T) {
	r := newRun(t, Config{QueryFor: time.Minute})
	wantEqual(t, "with unknown nodes", r.HasOpenOutcomes(), true)

	r = newRun(t, Config{QueryFor: time.Minute}, "a")
	r.MarkDown("down", Because(AgentDown))
	r.restore(map[string]Outcome{"a": {}})
	wantEqual(t, "with a running node", r.HasOpenOutcomes(), true)

	r.restore(map[string]Outcome{"a": {State: stateExited}})
	wantEqual(t, "with a replayed node", r.HasOpenOutcomes(), false)
}

func TestRunIsUntouchedUntilAnEventGoesOutOrAnyCallStartsANode(t *testing.T) {
	r := newRun(t, Config{}, "a")
	wantEqual(t, "at first", r.IsUntouched(), true)
	r.reconcile()
	wantEqual(t, "after an event", r.IsUntouched(), false)

	r = newRun(t, Config{}, "a")
	r.restoreHistory(History{Outsiders: map[string]Outcome{"b": {State: stateExited}}})
	wantEqual(t, "after another call", r.IsUntouched(), false)
}

func TestNoReplayLeavesTheOutputOfARunningNodeComplete(t *testing.T) {
	r := newRun(t, Config{QueryFor: time.Minute, NoReplay: true}, "a")
	r.restore(map[string]Outcome{"a": {}})
	r.reconcile()

	r.answer("a", "up", runner.Trailer{Length: 2})

	wantOutput(t, r.wantPhase("a", Exited), "up", false)
}

func TestOnlyOpenOutcomesAreLeftToAnotherCall(t *testing.T) {
	r := newRun(t, Config{QueryFor: time.Minute, OnlyReads: true}, "exited", "runs", "lost")
	r.restore(map[string]Outcome{
		"exited": {State: stateExited},
		"runs":   {},
		"lost":   {State: stateUnreachable},
	}, "lost")

	r.LeaveToOtherCall()

	_, queried := r.reconcile()
	wantNames(t, "queried", queried, "exited")
	r.answer("exited", "up", runner.Trailer{Length: 2})
	wantOutput(t, r.wantPhase("exited", Exited), "up", false)
	wantReasons(t, r.wantPhase("lost", Lost), AgentFailed)
}

func TestQueryForAReplayIsRepeated(t *testing.T) {
	record := map[string]Outcome{"a": {State: stateExited}}
	for name, fault := range map[string]func(r *fakeRun){
		"gossip misses the node": func(*fakeRun) {},
		"the session is lost after the ack": func(r *fakeRun) {
			r.ack("a")
			r.SessionReplaced(errSessionGone, r.now)
			r.restore(record)
		},
	} {
		r := newRun(t, Config{QueryFor: time.Minute}, "a")
		r.restore(record)
		r.reconcile()
		fault(r)

		_, queried := r.at(5).reconcile()
		wantNames(t, name+": queried", queried, "a")
	}
}

func TestInterruptedReplayIsMarkedIncomplete(t *testing.T) {
	tests := []struct {
		name        string
		output      string // before the node falls silent
		wantReasons []Code
	}{
		{name: "no output"},
		{name: "part of the output", output: "half", wantReasons: []Code{OutputIncomplete}},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			r := newRun(t, Config{QueryFor: time.Minute}, "a")
			r.restore(map[string]Outcome{"a": {State: stateExited}})
			r.reconcile()
			r.ack("a")
			r.write("a", beginMarker+test.output)
			r.at(30).reconcile()

			n := r.wantPhase("a", Exited)
			wantReasons(t, n, test.wantReasons...)
			wantEqual(t, "Truncated", n.Output.Truncated, true)
		})
	}
}

// A node whose command has already exited keeps that outcome when it gets a kill. The
// caller still has to learn of processes that should have been killed and were not.
func TestKillAfterRecordedExitFindsSurvivors(t *testing.T) {
	tests := []struct {
		name       string
		trailer    runner.Trailer
		wantMayRun bool
	}{
		{
			name:       "processes survived the timeout",
			trailer:    runner.Trailer{TimedOut: true, Survivors: true},
			wantMayRun: true,
		},
		{
			name:       "a process holds the output after the timeout",
			trailer:    runner.Trailer{TimedOut: true, OutputHeld: true},
			wantMayRun: true,
		},
		{name: "the timeout killed everything", trailer: runner.Trailer{TimedOut: true}},
		{name: "the command started a daemon", trailer: runner.Trailer{OutputHeld: true}},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			r := newRun(t, Config{QueryFor: time.Minute}, "a")
			r.restore(map[string]Outcome{"a": {State: stateExited, ExitCode: 124}})
			r.StartKilling(r.now)
			r.reconcile()
			r.ack("a")
			r.answer("a", "", test.trailer)

			n := r.wantPhase("a", Exited)
			wantEqual(t, "MayRun", n.MayRun(), test.wantMayRun)
			wantEqual(t, "whether survivors are reported", n.Reasons.Has(Survivors), test.wantMayRun)
			wantEqual(t, "Truncated", n.Output.Truncated, false)
		})
	}
}

func TestRecordedSurvivorsStayUnlessAKillFindsNone(t *testing.T) {
	tests := []struct {
		name   string
		kills  bool
		answer runner.Trailer
	}{
		{name: "a replay names none", answer: runner.Trailer{TimedOut: true}},
		{name: "the runner is dead", kills: true, answer: runner.Trailer{RunnerDied: true, Survivors: true}},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			r := newRun(t, Config{QueryFor: time.Minute}, "a")
			r.restore(map[string]Outcome{
				"a": {State: stateExited, ExitCode: 124, TimedOut: true, Reasons: Because(Survivors)},
			})
			if test.kills {
				r.StartKilling(r.now)
			}
			r.reconcile()

			r.answer("a", "", test.answer)

			wantReasons(t, r.wantPhase("a", Exited), Survivors)
		})
	}
}

func TestRecordedRefusalIsReplayedWithoutAQuery(t *testing.T) {
	r := newRun(t, Config{QueryFor: time.Minute}, "a")
	r.restore(map[string]Outcome{"a": {State: stateExited, ExitCode: 126, Reasons: Because(Refused)}})

	_, queried := r.reconcile()

	wantNames(t, "queried", queried, "")
	n := r.wantPhase("a", Exited)
	wantReasons(t, n, Refused)
	wantEqual(t, "Truncated", n.Output.Truncated, false)
	wantEqual(t, "failures", r.Limits().Failures, 1)
}

func TestKillThatReachesSurvivorsChangesTheRecord(t *testing.T) {
	for _, haveSurvived := range []bool{true, false} {
		recorded := Outcome{State: stateExited, ExitCode: 124, TimedOut: true, Reasons: Because(Survivors)}
		r := newRun(t, Config{QueryFor: time.Minute}, "a")
		r.restore(map[string]Outcome{"a": recorded})
		r.StartKilling(r.now)
		r.reconcile()
		r.ack("a")
		r.answer("a", "", runner.Trailer{TimedOut: true, Survivors: haveSurvived})

		outcome, _ := r.wantPhase("a", Exited).Outcome()
		wantEqual(t, "whether the outcome has survivors", outcome.Reasons.Has(Survivors), haveSurvived)
		wantEqual(t, "whether it replaces the recorded one", outcome.Replaces(recorded), !haveSurvived)
	}
}
