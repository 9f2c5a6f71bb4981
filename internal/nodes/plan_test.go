package nodes

import (
	"testing"
	"time"
)

func TestLostNodeFreesItsSlotAtOnceUnderAFailureLimit(t *testing.T) {
	r := newRun(t, Config{Concurrency: 1, MaxFailures: 2}, "a", "b")
	r.reconcile()
	r.ack("a")

	plan := r.Plan(r.at(15).now)

	r.wantPhase("a", Lost)
	wantNames(t, "offer", plan.Offer, "b")
	wantEqual(t, "LookUp", plan.LookUp, false)
}

func TestDispatchOfSkippedNodeIsClosedInTheSamePlan(t *testing.T) {
	r := newRun(t, Config{MaxFailures: 1}, "fails", "queued")
	r.Offer("first", r.Plan(r.now).Offer)
	r.Fired([]string{"fails"}, r.now, nil, time.Time{})
	r.ack("fails")
	r.exit("fails", 1)

	plan := r.Plan(r.now)

	r.wantPhase("queued", Skipped)
	wantNames(t, "closed dispatches", plan.Close, "first")
}
