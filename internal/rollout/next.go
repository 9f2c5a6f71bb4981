package rollout

import (
	"time"

	"github.com/consulexec/consulexec/internal/checks"
	"github.com/consulexec/consulexec/internal/nodes"
)

// A Step is what the run has to do next for its rollout.
type Step int

const (
	// Watch needs nothing but [Rollout.Work] and the answers of the nodes.
	Watch Step = iota

	// Recheck needs a poll, for [Rollout.Rechecked]. A batch would be chosen or begin now, but the last
	// answer has expired, or is older than the last batch or approval.
	Recheck

	// WaitForHealth needs [Rollout.BeginWait], and then [Rollout.Polled] while [Monitor.IsWaiting].
	WaitForHealth

	// WaitForFloor needs the same. That wait judges no node, and ends as soon as a batch fits.
	WaitForFloor

	// AskGate needs the approval of [Rollout.BatchAtGate], for [Rollout.AdmitBatch].
	AskGate

	// choose leaves the decision to the planner. Next never returns it.
	choose
)

// Next returns what the run has to do after [Rollout.Advance].
func (r *Rollout) Next() Step {
	if step := r.due(); step != choose {
		return step
	}

	batch, down := r.newPlanner((*member).awaitsBatch).next()
	switch {
	case batch == nil && down == nil && r.floor.size > 0:
		return WaitForFloor
	case batch != nil && r.config.Gated && r.set.MayStartMore():
		return AskGate
	default:
		return Watch
	}
}

// due returns what has to precede the choice of a batch, or else choose. The order of the cases is their
// precedence.
func (r *Rollout) due() Step {
	isIdle := r.set.Count(nodes.Waiting) > 0 && r.set.NumInFlight() == 0
	needsBatch := isIdle && r.isBatched() && !r.members.has(r.mayGetOffer)
	hasBatchEnded := needsBatch || !r.set.HasUnfinishedNodes()

	switch {
	case isIdle && r.isPending && r.Health.needsPoll():
		return Recheck
	case hasBatchEnded && r.Health.needsWait():
		return WaitForHealth
	case !needsBatch:
		return Watch
	case r.Health.needsPoll():
		return Recheck
	default:
		return choose
	}
}

// BatchAtGate returns the names of the next batch's nodes if that is waiting for the gate, and nil otherwise.
func (r *Rollout) BatchAtGate() []string {
	if r.Next() != AskGate {
		return nil
	}
	batch, _ := r.newPlanner((*member).awaitsBatch).next()
	return candidateNames(batch)
}

// Done is [nodes.Controller.Done], but also needs the wait after the last batch.
func (r *Rollout) Done(listedAt time.Time) bool {
	return r.controller.Done(listedAt) && !r.Health.needsWait()
}

// Work is what a run has to send now.
type Work struct {
	nodes.Work
	Offer []string // offer the job to these nodes
}

// Work adds the offers to [nodes.Controller.Work].
func (r *Rollout) Work(listedAt time.Time) Work {
	return Work{Work: r.controller.Work(listedAt), Offer: r.nextOffers()}
}

// nextOffers returns the names of the nodes that get the job now, or nil.
func (r *Rollout) nextOffers() []string {
	if r.isPending && r.set.NumInFlight() > 0 {
		return nil // another call has started the command somewhere while the gate decided
	}

	slots := r.set.FreeSlots()
	if slots == 0 || r.due() != Watch {
		return nil
	}
	names := r.dueNames()
	return names[:min(slots, len(names))]
}

// dueNames returns the nodes that may get an offer, in that order, or nil.
func (r *Rollout) dueNames() []string {
	if !r.isBatched() {
		return r.set.Waiting()
	}

	var names []string
	for _, name := range r.batch {
		if m := r.members.named(name); m != nil && r.mayGetOffer(m) {
			names = append(names, name)
		}
	}
	return names
}

// isBatched reports whether nodes have to be admitted to a batch before they get the job.
func (r *Rollout) isBatched() bool {
	return r.config.Batches != nil || r.config.Gated
}

// IsBetweenBatches reports whether the run has batches, and no node has the job now.
func (r *Rollout) IsBetweenBatches() bool {
	return r.config.Batches != nil && r.set.NumInFlight() == 0
}

// mayGetOffer reports whether a node waits for the job, and not for a later batch.
func (r *Rollout) mayGetOffer(m *member) bool {
	return m.isWaiting() && (m.admitted || !r.isBatched())
}

// newPlanner returns a planner for some of the waiting nodes. It takes the commands that have not ended
// for successes. There are none when a batch is about to begin.
func (r *Rollout) newPlanner(isCandidate func(*member) bool) *planner {
	p := &planner{sizes: r.config.Batches, total: r.numAlive, floor: r.floor.size}
	willSucceed := func(m *member) bool { return m.isOnCourse() && !isCandidate(m) }

	var candidates []candidate
	for m := range r.members.all {
		if isCandidate(m) {
			candidates = append(candidates, r.candidateOf(m))
		}

		// Success on a node that is only recorded, such as one for staging, does not replace a canary.
		if m.IsSelected() && willSucceed(m) {
			p.countSuccess(!m.baseline.OutOfService)
		}
	}
	p.enqueue(candidates)

	for _, provider := range r.floor.providers(willSucceed) {
		if !provider.hasFailed {
			p.capacity.add(provider.level, 1)
		}
	}
	return p
}

// candidateOf returns what the choice of a batch needs to know about a node that waits for one.
func (r *Rollout) candidateOf(m *member) candidate {
	c := candidate{name: m.Name, level: checks.Healthy, hasServed: !m.baseline.OutOfService}
	if r.Health.isOn() {
		c.level = r.floor.healthOf(m.Name).Level
		c.down = m.whyDown(r.Health.answer)
	}
	return c
}
