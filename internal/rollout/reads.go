package rollout

import (
	"slices"

	"github.com/consulexec/consulexec/internal/nodes"
)

// This file decides whose services the polls read, in a run that watches all services. Reading all nodes
// before each batch would take quadratic time, so a batch relies on a few witnesses for each service.

// ServicesInPoll returns the nodes whose services the next full poll must read: those that a wait
// judges by their services and, in a [Recheck] or a wait for the floor, those of
// [Rollout.ServicesForBatch].
func (r *Rollout) ServicesInPoll() []string {
	if !r.members.watchesServices {
		return nil
	}

	// If a recheck is due although the answer is fresh, the services in that answer have changed the
	// batch. With flapping checks, each further answer could do so again, unless it covers all nodes.
	step := r.Next()
	if step == Recheck && r.Health.isFresh {
		return r.Health.census.names(func(*resident) bool { return true })
	}

	names := r.Health.lookBack().names()
	for m := range r.members.all {
		if m.awaitsServices() {
			names = append(names, m.Name)
		}
	}

	// A wait that follows a failed recheck must fail in the same way, or the two would alternate forever.
	if step == Recheck || step == WaitForFloor || r.Health.hasRecheckFailed {
		names = append(names, r.ServicesForBatch()...)
	}
	return sortedSet(names)
}

// ServicesForBatch returns the nodes whose services should be read before the next batch, judging by the
// last answer. It returns nil unless the run watches all services.
func (r *Rollout) ServicesForBatch() []string {
	if !r.members.watchesServices || r.set.Count(nodes.Waiting) == 0 || !r.set.MayStartMore() {
		return nil
	}
	inDoubt := r.Health.census.names(func(node *resident) bool { return node.isInDoubt })

	// The batch is admitted, so only a floor can still withdraw it.
	if r.dueNames() != nil {
		due := r.newPlanner(r.mayGetOffer).queue.remaining()
		return sortedSet(inDoubt, candidateNames(due), floorWitnessesOf(due), reservesOf(due))
	}

	p := r.newPlanner((*member).awaitsBatch)
	if batch := p.next().batch; batch != nil {
		return sortedSet(inDoubt, servicesNeededFor(batch), reservesOf(batch))
	}

	// Any of these nodes may end a wait for the floor.
	return sortedSet(inDoubt, p.heldNext(), holdReport(holdsOn(p.queue.remaining())).Nodes)
}

// servicesNeededFor returns the nodes on whose services the choice of a batch relies.
func servicesNeededFor(batch []candidate) []string {
	return sortedSet(candidateNames(batch), quotaWitnessesOf(batch), floorWitnessesOf(batch))
}

// quotaWitnessesOf returns the nodes that show that a batch is within its quotas.
func quotaWitnessesOf(batch []candidate) []string {
	var names []string
	for quota, n := range countShares(batch, quotasOf) {
		names = append(names, quota.witnesses(n)...)
	}
	return names
}

// floorWitnessesOf returns the nodes that show that a batch leaves each service its floor.
func floorWitnessesOf(batch []candidate) []string {
	var names []string
	for s, n := range countShares(batch, costsOf) {
		names = append(names, s.floor.witnesses(n)...)
	}
	return names
}

// reservesOf returns the nodes whose recovery could keep a floor from withdrawing a batch.
func reservesOf(batch []candidate) []string {
	var names []string
	for s, n := range countShares(batch, costsOf) {
		names = append(names, s.floor.reserves(n)...)
	}
	return names
}

func quotasOf(sh *share) []*serviceQuota { return sh.quotas }
func costsOf(sh *share) []*serviceTally  { return sh.costs }

// countShares returns how many of the candidates have each of the parts of a share.
func countShares[T comparable](batch []candidate, partsOf func(*share) []T) map[T]int {
	counts := make(map[T]int)
	for _, c := range batch {
		if c.share != nil {
			for _, part := range partsOf(c.share) {
				counts[part]++
			}
		}
	}
	return counts
}

// sortedSet returns the names in the lists, sorted and without duplicates, or nil if there are none.
func sortedSet(lists ...[]string) []string {
	names := slices.Concat(lists...)
	slices.Sort(names)
	return slices.Compact(names)
}
