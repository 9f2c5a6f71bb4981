package nodes

import (
	"testing"
	"time"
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
