package rollout

import (
	"testing"
	"time"

	"github.com/consulexec/consulexec/internal/checks"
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
