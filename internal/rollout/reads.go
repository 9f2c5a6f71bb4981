package rollout

import "slices"

// This file decides whose services the polls read, in a run that watches all services.

// ServicesInPoll returns the nodes whose services the next full poll must read: those that a wait
// judges by their services and, in a [Recheck], those of [Rollout.ServicesForBatch].
func (r *Rollout) ServicesInPoll() []string {
	if !r.members.watchesServices {
		return nil
	}

	// If a recheck is due although the answer is fresh, the services in that answer have changed the
	// batch. With flapping checks, each further answer could do so again, unless it covers all nodes.
	isRecheck := r.Next() == Recheck
	needsAll := isRecheck && r.Health.isFresh

	var names []string
	for m := range r.members.all {
		if m.awaitsServices() || (needsAll && m.IsSelected()) {
			names = append(names, m.Name)
		}
	}

	// A wait that follows a failed recheck must fail in the same way, or the two would alternate forever.
	if !needsAll && (isRecheck || r.Health.hasRecheckFailed) {
		names = append(names, r.ServicesForBatch()...)
	}
	return names
}

// ServicesForBatch returns the nodes whose services must be read before the next batch can begin,
// judging by the last answer. It returns nil unless the run watches all services.
func (r *Rollout) ServicesForBatch() []string {
	if !r.members.watchesServices {
		return nil
	}
	if due := r.dueNames(); due != nil || !r.set.MayStartMore() {
		return due
	}
	return servicesNeededFor(r.newPlanner((*member).awaitsBatch).next().batch)
}

// servicesNeededFor returns the nodes on whose services the choice of a batch relies.
func servicesNeededFor(batch []candidate) []string {
	names := slices.Concat(candidateNames(batch), witnessesOf(batch))
	slices.Sort(names)
	return slices.Compact(names)
}
