package nodes

import (
	"slices"
	"time"
)

// Done reports whether the run was complete at listedAt, the time of the latest listing of the keys
// that agents write. If listedAt is zero, Done returns true only if no listing is needed to tell
// that the run is complete.
func (c *Controller) Done(listedAt time.Time) bool {
	s := c.set
	if s.HasUnfinishedNodes() {
		return false
	}
	if s.killing {
		return s.known || !listedAt.Before(s.idleDeadline())
	}

	knowsWhenToStop := s.known || s.config.MinNodes > 0
	needsNoMoreNodes := s.count[Exited] >= s.config.MinNodes || s.halted != NotHalted
	if knowsWhenToStop && needsNoMoreNodes {
		return true
	}
	if !s.Submitted() {
		return true // no event went out, so no node will answer
	}
	return !listedAt.Before(s.idleDeadline())
}

// HasUnfinishedNodes reports whether the run is still waiting for a particular node. If the run does
// not know its nodes, the result is also true until the event for all nodes has gone out.
func (s *Set) HasUnfinishedNodes() bool {
	if !s.known && s.broadcast != broadcastFired {
		return true
	}
	if s.count[Waiting]+s.count[Offered] > 0 {
		return true
	}
	return slices.ContainsFunc(s.nodes, s.awaitsEnd)
}

// awaitsEnd reports whether the run has to wait for the command to end on n. It assumes that no
// further node will get the job, so that no offer still depends on an outsider's outcome.
func (s *Set) awaitsEnd(n *Node) bool {
	switch {
	case !n.isActive() || s.goal(n) == goalNone:
		return false
	case s.killing:
		return !n.kill.gaveUp
	case n.outsider:
		// An outsider is not in the call's result. Its outcome affects only the call's error, and
		// only if a limit kept the call from starting its own nodes.
		return s.halted == HaltedByFailures || s.yieldsToOthers()
	default:
		return true
	}
}

// idleDeadline returns the time at which a run without unfinished nodes stops waiting for nodes that
// it has not heard of yet.
func (s *Set) idleDeadline() time.Time {
	switch {
	case s.killing:
		// Unknown nodes get at least as much time to acknowledge the kill as known ones.
		return s.lastActivity.Add(max(s.config.Heartbeat, killAckTimeout))
	case !s.known && s.config.MinNodes == 0:
		return s.lastActivity.Add(s.config.Heartbeat) // as consul exec does
	default:
		// Too few nodes have exited for MinNodes, and others may still acknowledge.
		return s.lastActivity.Add(s.config.AckTimeout)
	}
}

// NextDeadline returns the time at which the run needs a new listing and a call of
// [Controller.Advance], even if no node writes anything. It returns the zero time if the deadline
// depends on an event that is still queued.
func (s *Set) NextDeadline() time.Time {
	if !s.HasUnfinishedNodes() {
		if !s.Submitted() {
			return time.Time{}
		}
		return s.idleDeadline()
	}

	var deadline time.Time
	consider := func(dueAt time.Time) {
		if deadline.IsZero() || dueAt.Before(deadline) {
			deadline = dueAt
		}
	}
	for _, n := range s.nodes {
		if next, dueAt := s.nextAction(n); next != actionNone {
			consider(dueAt)
		}
		if n.isActive() && s.lookup.mayStart() {
			consider(s.lookupDueAt(n))
		}
	}
	return deadline
}

// EndOffers records that the run is ending, so that no further node gets the job. If the run was cut
// short, some nodes have not ended yet. Those whose offer has not gone out become Skipped, those in
// doubt become Lost, and those that are Running stay Running. A node whose offer has gone out becomes
// Lost if it cannot be fenced.
//
// EndOffers returns the other nodes that could still acknowledge the job, keyed by the dispatch of
// their offer. The caller fences these nodes or ends the session, and then calls [Set.Fenced] and
// [Set.ResolveOffers].
func (c *Controller) EndOffers() map[string][]string {
	s := c.set
	s.cleanedUp = true

	fences := make(map[string][]string)
	for _, n := range s.nodes {
		switch {
		case n.Phase == Waiting || n.hasQueuedOffer():
			s.move(n, Skipped)
		case n.Phase == Offered && n.launch.unfenceable:
			s.markLost(n, Because(CannotFence))
		case n.Phase == Offered:
			dispatch := n.launch.offer.dispatch
			fences[dispatch] = append(fences[dispatch], n.Name)
		case n.Phase == InDoubt:
			s.markLost(n, Because(StillInDoubt))
		}
	}
	return fences
}

// BeginCleanUp is like [Controller.EndOffers], but for a run that will read nothing more under its
// session. It first stops reading from the running nodes.
func (c *Controller) BeginCleanUp(now time.Time) map[string][]string {
	s := c.set
	for _, n := range s.nodes {
		if n.Phase == Running {
			s.stopReading(n, now)
		}
	}
	return c.EndOffers()
}

// stopReading applies what has already arrived from a running node, without waiting for the rest.
func (s *Set) stopReading(n *Node, now time.Time) {
	switch {
	case s.goal(n) == goalReplay:
		s.abandonReplay(n, now)
	case n.kill.trailer != nil:
		s.applyKillTrailer(n, now)
	default:
		s.closeStreams(n, unknownLength)
	}
}

// HasUnfenceableOffer reports whether a node was lost because it could not be fenced. Such a node
// may start the command for as long as the session lasts.
func (s *Set) HasUnfenceableOffer() bool {
	return slices.ContainsFunc(s.nodes, func(n *Node) bool { return n.Reasons.Has(CannotFence) })
}

// ResolveOffers decides the phase of the nodes that [Controller.EndOffers] returned but that were
// not fenced. If fenceErr is nil, these nodes acknowledged the job before they could be fenced, so
// they become Running. Otherwise it is unknown whether they have the job, and they become Lost.
func (s *Set) ResolveOffers(fenceErr error, now time.Time) {
	for _, n := range s.nodes {
		if n.Phase != Offered {
			continue
		}

		if fenceErr != nil {
			s.markLost(n, Reasons{{Code: FenceFailed, Detail: fenceErr.Error()}})
			continue
		}

		// The node needs a stream, because the run still reads its output if it goes on to kill the
		// command under the same session.
		s.markRunning(n, now)
		n.Output.streams = []*stream{s.newOfferStream(n.launch.offer.dispatch)}
	}
}
