package simulation

import (
	"slices"
	"strings"
	"time"

	"github.com/consulexec/consulexec"
)

// This file has the questions about pools, which are the nodes of the service that have a tag, and about the
// nodes that a floor holds in a run that names its service. As in services_test.go, a question asks either
// what was certain, or what may have been so.

// tagOf returns the tag by which a call selects, or "". A rollback gives none.
func (tr trial) tagOf(c *call) string {
	if c.release == rollback {
		return ""
	}
	return tr.selection.of(c).tag
}

// certainPoolsOf returns the tags of the pools that a call certainly has.
func (h *history) certainPoolsOf(c *call) []string {
	tags := []string{h.tagOf(c)}
	for _, node := range h.nodes() {
		if undone := h.undoneOn(c, node); undone != nil && h.isToStart(c, node) {
			tags = append(tags, h.tagOf(undone.call))
		}
	}
	return distinctTags(tags)
}

// possiblePoolsOf returns the tags of the pools that a call may have.
func (h *history) possiblePoolsOf(c *call) []string {
	tags := []string{h.tagOf(c)}
	for _, e := range h.starts() {
		if c.release == rollback && !h.writesOff(c, e.node) {
			tags = append(tags, h.tagOf(e.call))
		}
	}
	return distinctTags(tags)
}

func distinctTags(tags []string) []string {
	slices.Sort(tags)
	return where(slices.Compact(tags), func(tag string) bool { return tag != "" })
}

// isToStart reports whether a call was certainly to start a node: it has done so, or it has expected the
// node, which was up and still had to run the command.
func (h *history) isToStart(c *call, node string) bool {
	e := h.executionOf(c.release, node)
	if e != nil && e.from <= c.until {
		return e.call == c
	}
	return slices.Contains(c.targets().Nodes, node) && !h.wasEver(node, ineligible, beginningOf(c))
}

// beginningOf returns the period in which a call has found its nodes.
func beginningOf(c *call) period { return between(c.from, c.targets().at) }

// wasStartedBy reports whether a call with a tag has started a release on a node by t.
func (h *history) wasStartedBy(tag, release, node string, t instant) bool {
	e := h.executionOf(release, node)
	return e != nil && e.from <= t && h.tagOf(e.call) == tag
}

// undoesStartBy reports whether a call rolls back a deploy that has started a node by a tag.
func (h *history) undoesStartBy(c *call, tag, node string) bool {
	return c.release == rollback && h.wasStartedBy(tag, h.lastDeploy(), node, c.from)
}

// isCertainlyInPool reports whether a node certainly keeps a partner from being a pool of one in a call. A
// node of the undone deploy does so even if it is gone.
func (h *history) isCertainlyInPool(c *call, tag, node string) bool {
	return h.undoesStartBy(c, tag, node) || h.isCertainlyInPercentage(c, tag, node)
}

// isCertainlyInPercentage reports whether the percentage of a call's pool certainly refers to a node.
func (h *history) isCertainlyInPercentage(c *call, tag, node string) bool {
	switch {
	case h.wasStartedBy(tag, c.release, node, c.from):
		return true // or a repeat would take the node at which the first call has halted
	case h.undoesStartBy(c, tag, node) && h.wasStartedBy("", rollback, node, c.from):
		return true // even if it is gone
	case (h.tagOf(c) == tag || h.undoesStartBy(c, tag, node)) && h.isToStart(c, node):
		return true // even if it has lost the tag
	default:
		mayBeUnlisted := h.wasEver(node, left|serviceMissing|tagMissing, beginningOf(c))
		return slices.Contains(h.tagsOf(node), tag) && !mayBeUnlisted
	}
}

// certainlyInPool returns the nodes that satisfy isCertainlyInPool.
func (h *history) certainlyInPool(c *call, tag string) []string {
	return where(h.taggedWith(tag), func(node string) bool { return h.isCertainlyInPool(c, tag, node) })
}

// possiblyInPool returns the nodes that may belong to a call's pool. No node ever gains a tag, so they are
// those that had the tag at first, unless they have lost it before the call and are not nodes of its run.
// If no node has the tag any more, a rollback has no holder of it to protect, and counts its deploy's nodes.
func (h *history) possiblyInPool(c *call, tag string) []string {
	const unlisted = left | serviceMissing | tagMissing
	hasTag := func(node string) bool { return !h.wasEver(node, unlisted, beginningOf(c)) }
	isTagGone := c.release == rollback && !slices.ContainsFunc(h.taggedWith(tag), hasTag)

	return where(h.taggedWith(tag), func(node string) bool {
		isOfItsRun := slices.Contains(c.targets().Nodes, node) || h.executionOf(c.release, node) != nil
		return !h.wasAlways(node, unlisted, c.period) || isOfItsRun || isTagGone && h.hasRunDeploy(node)
	})
}

// largestSizeOf returns how many nodes may count for the size of a call's pool.
func (h *history) largestSizeOf(c *call, tag string) int {
	members := h.possiblyInPool(c, tag)
	return len(where(h.taggedWith(tag), func(node string) bool {
		return slices.Contains(members, node) || c.release == rollback && h.hasRunDeploy(node)
	}))
}

// poolFloor returns the floor of a pool with this many nodes.
func (h *history) poolFloor(size int) int {
	floor := numNodes(h.limits.floor, size)
	if !strings.HasSuffix(h.limits.floor, "%") {
		floor = min(floor, 1)
	}
	return max(min(floor, size-1), 0)
}

// smallestPoolFloor returns the floor that a call's pool certainly has.
func (h *history) smallestPoolFloor(c *call, tag string) int {
	pool := h.certainlyInPool(c, tag)
	counted := where(pool, func(node string) bool { return h.isCertainlyInPercentage(c, tag, node) })
	return min(h.poolFloor(len(pool)), numNodes(h.limits.floor, len(counted)))
}

// mayFillPoolOf reports whether a batch of an intact service may have all that a pool of a node can spare.
func (h *history) mayFillPoolOf(b *batch, node string) bool {
	return slices.ContainsFunc(h.possiblePoolsOf(b.call), func(tag string) bool {
		pool := h.taggedWith(tag)
		taken := where(b.starts, func(e *execution) bool { return slices.Contains(pool, e.node) })
		return slices.Contains(pool, node) && len(pool)-len(taken) <= h.poolFloor(len(pool))
	})
}

// mayBeHeld reports whether, at some time of a period, a floor may have kept a call from starting a node
// even in a batch of its own.
func (h *history) mayBeHeld(c *call, node string, during period) bool {
	if h.wasAlways(node, outOfService, during) {
		return false
	}

	obstacles := unhealthy
	if h.wasAlways(node, warning, during) {
		obstacles = outOfService
	}
	counts := func(other string) bool {
		return other != node && !h.wasEver(other, obstacles|drained, during) &&
			!h.mayHaveFailed(c, other, during.until) && !h.writesOffUnfinished(c, other)
	}

	providers := h.providersOf("web")
	if len(where(providers, counts)) < numNodes(h.limits.floor, len(providers)) {
		return true
	}
	return slices.ContainsFunc(h.possiblePoolsOf(c), func(tag string) bool {
		hasFloor := h.poolFloor(h.largestSizeOf(c, tag)) > 0
		partners := where(h.certainlyInPool(c, tag), func(other string) bool {
			return counts(other) && (h.isToStart(c, other) || !h.wasEver(other, tagMissing, c.period))
		})
		return hasFloor && slices.Contains(h.possiblyInPool(c, tag), node) && len(partners) == 0
	})
}

// writesOffUnfinished reports whether a call excludes a node that its run has started, but has not seen
// succeed. Such a node is lost, whatever its command has done since.
func (h *history) writesOffUnfinished(c *call, node string) bool {
	e := h.executionOf(c.release, node)
	if e == nil || !h.writesOff(c, node) {
		return false
	}
	n, _ := h.lastStatusOf(e, c.from)
	return n.State != consulexec.StateSucceeded
}

// beginningOfWait returns the instant after the last success that a call has heard of by t. What that
// command has repaired no longer touches a period that begins then.
func (h *history) beginningOfWait(c *call, t instant) instant {
	return lastSuccess(c, h.startsOf(c.release, t), t) + time.Nanosecond
}

// wasUndisturbed reports whether only the health of the nodes can have held up a call: Consul and the agents
// have worked, it was the only call, and all commands so far have succeeded.
func (h *history) wasUndisturbed(c *call) bool {
	hasFailed := func(e *execution) bool { return e.from <= c.until && !e.hasSucceededBy(c.until) }
	hadAgentFault := func(node string) bool {
		staysDown := h.wasAlways(node, unreachable, between(leadTime, c.until))
		return h.hadAgentFault(node) && !staysDown
	}
	return !c.hadConsulFault() && !c.hasBlocked && h.agent.option == nil && !h.hasConcurrentCall(c) &&
		!slices.ContainsFunc(h.starts(), hasFailed) && !slices.ContainsFunc(h.nodes(), hadAgentFault)
}
