package rollout

import (
	"testing"
	"time"

	"github.com/consulexec/consulexec/internal/checks"
	"github.com/consulexec/consulexec/internal/nodes"
)

var stepNames = [...]string{
	Watch: "Watch", Recheck: "Recheck", WaitForHealth: "WaitForHealth", WaitForFloor: "WaitForFloor",
	AskGate: "AskGate",
}

// wantStep advances the rollout, and checks its step and the nodes that it offers the job.
func (r *fakeRun) wantStep(want Step, wantOffered string) {
	r.t.Helper()
	offered := r.reconcile()
	wantEqual(r.t, "the step", stepNames[r.Next()], stepNames[want])
	wantNames(r.t, "the offered nodes", offered, wantOffered)
}

func TestStepsOfARollout(t *testing.T) {
	r := newRun(t, options{
		Batches:         []Size{{N: 1}},
		Gated:           true,
		MinHealthyTime:  time.Second,
		HealthyDeadline: time.Minute,
		MinAvailable:    Size{N: 2},
	}, "a", "b")

	// The floor depends on a third node, which is not selected.
	poll := func(statusOfThird string) Poll {
		poll := r.poll(".")
		agent := checks.Check{CheckID: "serfHealth", Status: statusOfThird}
		poll.Answer.AddInstance("third", "web", []checks.Check{agent})
		return poll
	}
	runBatch := func(name string) {
		r.wantStep(AskGate, "")
		r.AdmitBatch(r.BatchAtGate())
		r.wantStep(Recheck, "")
		r.Rechecked(poll("passing"), r.now)
		r.wantStep(Watch, name)
		r.ack(name)
		r.exit(name, 0)
	}

	r.wantStep(Recheck, "")
	r.Rechecked(poll("passing"), r.now)
	runBatch("a")

	r.wantStep(WaitForHealth, "")
	r.BeginWait(r.now)
	r.Polled(poll("critical"))
	r.wantStep(WaitForHealth, "")
	r.Polled(poll("critical"))

	r.wantStep(WaitForFloor, "")
	r.BeginWait(r.now)
	r.Polled(poll("passing"))
	runBatch("b")

	r.wantStep(WaitForHealth, "")
	r.BeginWait(r.now)
	r.wait(". .")
	r.wantStep(Watch, "")
	wantEqual(t, "Done", r.Done(r.now), true)
}

// Before the first batch, a run does not wait for the floor.
func TestFloorHaltsAtOnceBehindANodeThatIsDown(t *testing.T) {
	o := options{Batches: []Size{{N: 1}}, MinHealthyTime: time.Second, MinAvailable: Size{N: 1}}
	r := newRun(t, o, "a", "b")
	poll := r.poll(".")
	poll.Answer.SetNode("a", nil) // it has left the catalog
	r.Rechecked(poll, r.now)

	r.wantStep(Watch, "")

	r.wantPhase("a", nodes.Down)
	r.wantPhase("b", nodes.Skipped)
	wantEqual(t, "the halt", r.set.Limits().Halt, nodes.HaltedByFloor)
}

func TestNoBatchIsAtTheGateOnceTheRunKills(t *testing.T) {
	r := newRun(t, options{Gated: true}, "a")
	r.wantStep(AskGate, "")

	r.set.StartKilling(r.now)

	wantNames(t, "the batch at the gate", r.BatchAtGate(), "")
}
