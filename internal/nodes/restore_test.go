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

	r.Restore(History{Members: record, Unreachable: isDown}, r.now, func(*Node, bool) {})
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
		})
	}
}

func TestNodeWithoutRecordedOutcomeIsQueriedAtOnce(t *testing.T) {
	r := newRun(t, Config{QueryFor: time.Minute}, "a")
	r.restore(map[string]Outcome{"a": {}})

	_, queried := r.reconcile()
	wantNames(t, "queried", queried, "a")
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
			wantEqual(t, "Truncated", n.Output.Truncated, false)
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
