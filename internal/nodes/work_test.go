package nodes

import (
	"testing"
	"time"

	"github.com/consulexec/consulexec/internal/runner"
)

func TestLostNodeFreesItsSlotAtOnceUnderAFailureLimit(t *testing.T) {
	r := newRun(t, Config{Concurrency: 1, MaxFailures: 2}, "a", "b")
	r.reconcile()
	r.ack("a")

	work := r.advance(r.at(15).now)

	r.wantPhase("a", Lost)
	wantNames(t, "offer", work.Offer, "b")
	wantEqual(t, "LookUp", work.LookUp, false)
}

func TestFailureLimitDoesNotWaitForOwnNodesOrForReplays(t *testing.T) {
	r := newRun(t, Config{QueryFor: time.Minute, Concurrency: 3, MaxFailures: 1}, "replays", "a", "b", "c")
	r.restore(map[string]Outcome{"replays": {State: stateExited}})
	offered, _ := r.reconcile()
	wantNames(t, "offer during the replay", offered, "a b")

	r.ack("a")
	r.ack("b")
	r.endJob("a", "", runner.Trailer{})

	offered, _ = r.reconcile()
	wantNames(t, "offer while b is running", offered, "c")
}

func TestSilenceDoesNotHaltARunWithoutAFailureLimit(t *testing.T) {
	r := newRun(t, Config{Concurrency: 10}, nodeNames(11)...)

	r.reconcileUntil(5)

	r.wantPhase("n-10", Offered)
}

func TestDispatchOfSkippedNodeIsClosedInTheSameRound(t *testing.T) {
	r := newRun(t, Config{MaxFailures: 1}, "fails", "queued")
	r.Offer("first", r.advance(r.now).Offer)
	r.Fired([]string{"fails"}, r.now, nil, time.Time{})
	r.ack("fails")
	r.exit("fails", 1)

	work := r.advance(r.now)

	r.wantPhase("queued", Skipped)
	wantNames(t, "closed dispatches", work.Close, "first")
}
