package simulation

import (
	"slices"

	"github.com/consulexec/consulexec"
)

// This file has the questions about each service, for runs that name none.
//
// The history does not say what a poll has seen. So a question is about a period that contains the poll,
// and asks either what was certain throughout that period, or what may have been so at some time of it.

// servicesIn returns the services of the nodes of a batch.
func (h *history) servicesIn(b *batch) []string {
	var services []string
	for _, e := range b.starts {
		services = append(services, h.servicesOf(e.node)...)
	}
	slices.Sort(services)
	return slices.Compact(services)
}

// choiceOf returns the period in which a call has chosen a batch, and has last looked at it.
func (h *history) choiceOf(b *batch) period {
	choice := b.lastPoll()
	for _, e := range b.starts {
		choice.from = min(choice.from, e.beforeBatch().from)
	}
	return b.call.clip(choice)
}

// clip returns the part of a period that follows the beginning of the call.
func (c *call) clip(p period) period { return between(max(p.from, c.from), p.until) }

// stopsInstances reports whether a problem shows that no instance of a service works on its node.
func (h *history) stopsInstances(p *problem, service string) bool {
	switch {
	case service == servers:
		return false
	case p.kind == deadService:
		return p.service == service && h.hasServiceChecks()
	case p.kind == critical:
		return service == "web" && h.hasServiceChecks()
	case p.kind == serviceMissing, p.kind == serviceInMaintenance:
		return service == "web"
	default:
		return p.kind == drained
	}
}

// putsOut reports whether a problem shows that its node does not serve a service.
func (h *history) putsOut(p *problem, service string) bool {
	if service == servers {
		return p.kind&unreachable != 0
	}
	return p.kind&nodeOutOfService != 0 || h.stopsInstances(p, service)
}

// problemsOf returns the problems of a node that have an effect, such as putsOut, on a service.
func (h *history) problemsOf(node, service string, hasEffect func(*problem, string) bool) problems {
	return where(h.problems, func(p *problem) bool { return p.node == node && hasEffect(p, service) })
}

// outagesOf returns the problems for which a node does not serve a service.
func (h *history) outagesOf(node, service string) problems {
	return h.problemsOf(node, service, h.putsOut)
}

type problems []*problem

// touch reports whether any of the problems existed at some time of a period.
func (ps problems) touch(during period) bool {
	return slices.ContainsFunc(ps, func(p *problem) bool { return p.touches(during) })
}

// cover reports whether one of the problems existed for all of a period.
func (ps problems) cover(during period) bool {
	return slices.ContainsFunc(ps, func(p *problem) bool {
		return p.from < during.from && during.until < p.until
	})
}

func (ps problems) without(kinds problemKind) problems {
	return where(ps, func(p *problem) bool { return p.kind&kinds == 0 })
}

// hasFailedBefore reports whether the call of a batch must count a node as failed or lost.
func (h *history) hasFailedBefore(b *batch, node string) bool {
	e := h.executionOf(b.call.release, node)
	if !slices.Contains(b.earlier, e) || h.leavesOut(b.call, e) {
		return false
	}
	return !e.hasSucceededBy(b.at) || b.call.hasReported(consulexec.EventUnhealthy, node, b.announcedAt)
}

// mayHaveFailed reports whether a call may count a node as failed or lost at t, or as busy with another run.
func (h *history) mayHaveFailed(c *call, node string, t instant) bool {
	isFailure := func(e *execution) bool {
		if e.node != node || e.from > t {
			return false
		}
		if e.release == c.release {
			return !e.hasSucceededBy(t)
		}
		return h.mayBeLostToSuccessor(e) || !h.isGoneAt(e, e.until) || h.writesOff(c, node)
	}
	hasReportedFailure := func(other *call) bool {
		isReported := other.hasGivenUp(node, t) || other.hasReported(consulexec.EventUnhealthy, node, t)
		return other.release == c.release && isReported
	}
	return slices.ContainsFunc(h.starts(), isFailure) || slices.ContainsFunc(h.calls, hasReportedFailure)
}

// The floor of each service.

// serviceFloor returns the floor of a service with this many nodes.
func (h *history) serviceFloor(service string, total int, isOutAnywhere bool) int {
	if service == servers && total%2 == 0 {
		total++
		isOutAnywhere = true
	}
	if total == 1 || !isOutAnywhere && h.limits.takesAllAtOnce() {
		return 0
	}
	return min(numNodes("50%", total), 4)
}

// leastFloor returns the lowest floor that a service may have had for a batch.
func (h *history) leastFloor(b *batch, service string) int {
	counted := where(h.providersOf(service), func(node string) bool {
		mayBeGone := h.wasEver(node, left, between(b.call.from, b.at)) && !h.mustMiss(b, node, service)
		if service == "web" && h.wasEver(node, serviceMissing, between(b.call.from, b.at)) {
			isOwed := h.hasFailedBefore(b, node) && b.call.release != rollback &&
				h.hadPassingService(h.executionOf(b.call.release, node))
			mayBeGone = mayBeGone || !isOwed
		}
		return !mayBeGone
	})
	isOutAnywhere := slices.ContainsFunc(counted, func(node string) bool {
		return h.hasFailedBefore(b, node) || h.outagesOf(node, service).without(drained).cover(h.choiceOf(b))
	})
	return h.serviceFloor(service, len(counted), isOutAnywhere)
}

// mustMiss reports whether the call of a batch must count a service as out on a node, if that node has left
// the catalog.
func (h *history) mustMiss(b *batch, node, service string) bool {
	undone := h.undoneOn(b.call, node)
	return undone != nil && h.isInBaseline(undone, service) && h.isLeftUnverified(undone, b.call)
}

// undoneOn returns the command on a node that a call rolls back, or nil.
func (h *history) undoneOn(c *call, node string) *execution {
	if c.release != rollback {
		return nil
	}
	return h.executionOf(h.lastDeploy(), node)
}

// isInBaseline reports whether the node of e certainly had a service before its batch, dead or alive.
func (h *history) isInBaseline(e *execution, service string) bool {
	mayBeMissing := service == "web" && h.wasEver(e.node, serviceMissing, e.beforeBatch())
	return service != servers && h.provides(e.node, service) && !mayBeMissing
}

// isLeftUnverified reports whether the run of e certainly left its node unverified for a later call.
func (h *history) isLeftUnverified(e *execution, later *call) bool {
	if !h.hasPassedWait(e, between(0, later.from)) {
		return true
	}

	// A node that fails in a later wait loses its verification.
	n, isKnown := h.lastStatusOf(e, later.from)
	return isKnown && n.State == consulexec.StateFailed
}

// lastStatusOf returns what the last status of the run of e has said about its node by t.
func (h *history) lastStatusOf(e *execution, t instant) (n consulexec.NodeResult, isKnown bool) {
	for _, s := range slices.Backward(h.statuses) {
		if s.ID != e.release || s.at > t {
			continue
		}
		for _, n := range s.Nodes {
			if n.Node == e.node {
				return n, true
			}
		}
		break
	}
	return n, false
}

// isForgotten reports whether a node has left the catalog before a call, which has no reason to miss it.
func (h *history) isForgotten(c *call, node string) bool {
	if !h.wasAlways(node, left, c.period) || h.executionOf(c.release, node) != nil {
		return false
	}

	undone := h.undoneOn(c, node)
	if undone == nil {
		return !h.hasRunDeploy(node)
	}
	n, isKnown := h.lastStatusOf(undone, c.from)
	return isKnown && n.State == consulexec.StateSucceeded
}

// takenFrom returns the starts of a batch on whose nodes a service was certainly serving.
func (h *history) takenFrom(b *batch, service string) []*execution {
	return where(b.starts, func(e *execution) bool {
		outages := h.outagesOf(e.node, service)
		beforeGate := between(h.choiceOf(b).from, b.lastPoll().from)
		wasDrainedBefore := h.wasEver(e.node, drained, beforeGate) && service != servers
		return h.provides(e.node, service) && !wasDrainedBefore &&
			!outages.without(drained).touch(h.choiceOf(b))
	})
}

// mayUndoAdditionOf reports whether e rolls back a command that may have added a service to its node.
func (h *history) mayUndoAdditionOf(e *execution, service string) bool {
	undone := h.undoneOn(e.call, e.node)
	return undone != nil && service != servers && !h.isInBaseline(undone, service)
}

// mostServing returns how many nodes may have served a service when a batch began, including its own.
func (h *history) mostServing(b *batch, service string) int {
	// A batch that its gate has drained is out of service anyway, so only the poll before the gate counts.
	poll := b.call.clip(b.lastPoll())
	if h.limits.gate != nil && h.limits.gate.drains {
		poll = h.choiceOf(b)
	}

	return len(where(h.providersOf(service), func(node string) bool {
		return !h.hasFailedBefore(b, node) && !h.outagesOf(node, service).cover(poll)
	}))
}

// mayBeOut reports whether a call may have found a service out on a node during a period.
func (h *history) mayBeOut(c *call, node, service string, during period) bool {
	return h.provides(node, service) &&
		(h.outagesOf(node, service).touch(during) || h.mayHaveFailed(c, node, during.until))
}

// servicesThatMayHold returns the services whose floors may have held a node during a period of a call.
func (h *history) servicesThatMayHold(c *call, node string, during period) []string {
	return where(h.servicesOf(node), func(service string) bool {
		if !h.hasFloors(c) || h.outagesOf(node, service).without(drained).cover(during) {
			return false
		}

		providers := where(h.providersOf(service), func(other string) bool {
			return !h.isForgotten(c, other)
		})
		out := where(providers, func(other string) bool { return h.mayBeOut(c, other, service, during) })
		serving := len(providers) - len(out)
		if slices.Contains(out, node) {
			serving++ // or it would not be held
		}
		return serving <= h.serviceFloor(service, len(providers), len(out) > 0)
	})
}

// lastDecisionOf returns the period in which a call has decided to start no further batch.
func lastDecisionOf(c *call) period {
	decision := c.period
	for _, e := range c.events {
		if e.Type == consulexec.EventBatch {
			decision.from = e.at
		}
	}
	return decision
}

// The quarter of each service.

// runningIn returns the starts of a batch on whose nodes an instance of a service was certainly working.
func (h *history) runningIn(b *batch, service string) []*execution {
	return where(b.starts, func(e *execution) bool {
		stops := h.problemsOf(e.node, service, h.stopsInstances)
		beforeGate := between(h.choiceOf(b).from, b.lastPoll().from)
		return h.provides(e.node, service) && !stops.touch(beforeGate) &&
			!stops.without(drained).touch(h.choiceOf(b))
	})
}

// mostOfService returns the most nodes of a service that a batch may have been allowed to hold.
func (h *history) mostOfService(b *batch, service string) int {
	selected := h.selectedBy(b.call)
	mayBeSelected := selected
	if b.call.release == rollback {
		mayBeSelected = where(selected, h.hasRunDeploy)
		selected = where(selected, func(node string) bool {
			return h.executionOf(h.lastDeploy(), node) != nil
		})
	}
	choice := h.choiceOf(b)

	running := where(mayBeSelected, func(node string) bool {
		isStopped := h.problemsOf(node, service, h.stopsInstances).without(drained).cover(choice)
		return h.provides(node, service) && !isStopped
	})
	inFleet := where(selected, func(node string) bool {
		mayBeDown := node == mistypedName || h.wasEver(node, unreachable|inMaintenance, between(0, b.at))
		return !mayBeDown && !h.mayHaveFailed(b.call, node, b.at)
	})

	share := len(running) * h.sizeOf(b) / max(len(inFleet), 1)
	return max(numNodes("25%", len(running)), share)
}

// The order given.

// waitingBefore returns the nodes that precede that of e in WithNodes, and that no earlier batch has started.
func (h *history) waitingBefore(b *batch, e *execution) []string {
	order := h.selectedBy(b.call)
	return where(order[:slices.Index(order, e.node)], func(node string) bool {
		return !slices.Contains(b.earlier, h.executionOf(e.release, node))
	})
}

// mayComeBefore reports whether the turn of a node may precede that of another, in a call with WithNodes.
func (h *history) mayComeBefore(c *call, node, other string) bool {
	order := h.selectedBy(c)
	mayBeSuspect := slices.ContainsFunc(h.starts(), func(e *execution) bool {
		return e.node == node && e.release != c.release
	})
	return slices.Index(order, node) < slices.Index(order, other) || mayBeSuspect ||
		h.wasEver(node, nodeOutOfService, c.period)
}

// hasHadItsTurn reports whether a node was in a batch of the run, up to b. It may have missed its job.
func (h *history) hasHadItsTurn(b *batch, node string) bool {
	// A callback that blocks, and then a slow Consul, may delay the event of b by more than blockedTime.
	if e := h.executionOf(b.call.release, node); slices.Contains(b.starts, e) && e.sentAt == b.at {
		return true
	}

	reportedBy := b.starts[0].from
	if b.call.hasBlocked {
		reportedBy += blockedTime
	}

	isItsBatch := func(e event) bool {
		return e.Type == consulexec.EventBatch && e.at <= reportedBy && slices.Contains(e.Nodes, node)
	}
	return slices.ContainsFunc(h.calls, func(c *call) bool {
		return c.release == b.call.release && slices.ContainsFunc(c.events, isItsBatch)
	})
}

// Late deaths.

// deathsOf returns the problems by which the service web has died on a node. No other service dies.
func (h *history) deathsOf(node string) problems {
	return h.problemsOf(node, "web", h.stopsInstances).without(drained | serviceInMaintenance | deadService)
}

// hasDied reports whether web was certainly watched on the node of e, and dead for all of a period.
func (h *history) hasDied(e *execution, during period) bool {
	mayBeExcused := h.wasEver(e.node, anyMaintenance|drained|unreachable, during)
	return h.hadPassingService(e) && h.deathsOf(e.node).cover(during) && !mayBeExcused
}

// newlyServes reports whether the command of e has brought back a service, which looks like a new role.
func (h *history) newlyServes(e *execution) bool {
	return h.fleet.isRepaired && h.wasEver(e.node, deadService, e.beforeBatch())
}

// mayHaveDiedTwice reports whether web may have been dead on two nodes that a call's run had finished.
func (h *history) mayHaveDiedTwice(c *call, until instant) bool {
	dead := where(h.startsOf(c.release, until), func(e *execution) bool {
		mayHaveDied := h.deathsOf(e.node).touch(between(e.until, until))
		return e.hasSucceededBy(until) && (mayHaveDied || h.wasEver(e.node, left, between(e.until, until)))
	})
	return len(dead) >= 2
}

// certainlyFirst returns the starts that are among the first n, in whichever order a call has heard of those
// that belong to one batch.
func certainlyFirst(n int, starts []*execution) []*execution {
	return where(starts, func(e *execution) bool {
		notLater := where(starts, func(other *execution) bool { return other.from <= e.until })
		return len(notLater) <= n
	})
}
