package nodes

import "time"

// A node that has not acknowledged its offer is fenced, and then may get a new offer
// for one of two reasons:
//
//   - A retry follows an event that Consul did not confirm, and that may never have
//     gone out. It does not use up any of the ack timeout.
//   - A re-offer follows an event that went out, but that gossip may not have delivered.
const (
	// The ack timeout is divided into ackIntervals equal intervals. A silent node gets a re-offer after
	// each of the first maxReoffers intervals, and has the remaining intervals to answer the last offer.
	ackIntervals = 5
	maxReoffers  = 2

	// With an ack timeout below minTimeoutForReoffers there are no re-offers, because
	// gossip could hardly deliver an event within one interval.
	minTimeoutForReoffers = 2 * time.Second

	// If more than maxOverdue nodes are silent, none gets a re-offer. Gossip does not
	// miss that many: they are ignoring the job, or still reading it.
	maxOverdue = 150
)

// An offer is the state of the dispatch that offers the job to a node.
type offer struct {
	dispatch string
	firedAt  time.Time // when the event went out; zero while it is queued
	retryAt  time.Time // when to retry an event that may not have gone out, or zero
	herd     *herd     // of the event, or nil

	// intervalsUsed is how many ack intervals the node's earlier offers have used up.
	intervalsUsed int

	// isFinal says that there is no re-offer, because no event can carry the node's name.
	isFinal bool
}

// silentSince returns the time from which the lack of an ack counts as silence.
func (o *offer) silentSince() time.Time {
	return later(o.firedAt, o.herd.busyUntil())
}

// hasQueuedOffer reports whether the node has an offer whose event has not gone out.
func (n *Node) hasQueuedOffer() bool {
	return n.Phase == Offered && n.launch.offer.firedAt.IsZero()
}

// ackInterval returns how long a node may be silent before it gets a re-offer.
func (s *Set) ackInterval() time.Duration {
	return s.config.AckTimeout / ackIntervals
}

// Offer records that a dispatch offers the job to the named nodes, and that its event
// is queued. If names is nil, the run does not know its nodes and the offer is for all.
func (s *Set) Offer(dispatch string, names []string) {
	s.broadcast = broadcastQueued

	for _, name := range names {
		n := s.byName[name]
		if n.Phase != Waiting {
			continue // another program's event has already started the command there
		}
		s.move(n, Offered)
		n.launch.offer = offer{dispatch: dispatch, intervalsUsed: n.launch.offer.intervalsUsed}
	}

	// An offer for all nodes is never closed, because any node may still answer it.
	if names != nil {
		s.openDispatches = append(s.openDispatches, dispatch)
	}
}

// HasOnlyQueuedOffers reports whether at least one node is in flight, and every node in flight is
// still waiting for the event of its offer to go out.
func (s *Set) HasOnlyQueuedOffers() bool {
	return s.count[Offered] > 0 && len(s.namesOf((*Node).hasQueuedOffer)) == s.NumInFlight()
}

// SuspendOffers moves the nodes whose offers are still queued back to Waiting. resume restores the
// same offers, and may be called only if all of those nodes are still Waiting.
func (c *Controller) SuspendOffers() (resume func()) {
	queued := c.set.namesOf((*Node).hasQueuedOffer)
	moveAll := func(to Phase) {
		for _, name := range queued {
			c.set.move(c.set.byName[name], to)
		}
	}

	moveAll(Waiting)
	return func() { moveAll(Offered) }
}

// Pending returns those of the named nodes that still wait for the event of a dispatch,
// which may be an offer or a query. It returns nil if none does.
func (s *Set) Pending(dispatch string, names []string) []string {
	var pending []string
	for _, name := range names {
		n := s.byName[name]
		if n == nil {
			continue // it was removed
		}

		awaitsOffer := n.hasQueuedOffer() && n.launch.offer.dispatch == dispatch
		awaitsQuery := n.isActive() && n.query.isQueued() && n.query.dispatch == dispatch
		if awaitsOffer || awaitsQuery {
			pending = append(pending, name)
		}
	}
	return pending
}

// Fired records that the event of an offer or a query went out at the given time, to
// the nodes that [Set.Pending] returned for it.
//
// If err is not nil, it says why the event may not have gone out. If retryAt is not
// zero, the nodes that can be fenced and named are offered the job again at that time.
func (s *Set) Fired(names []string, at time.Time, err error, retryAt time.Time) {
	s.lastActivity = at
	s.broadcast = broadcastFired

	h := newHerd(len(names), at)
	for _, name := range names {
		n := s.byName[name]
		if n.Phase != Offered {
			n.query.markFired(at, h)
			if s.killing && err != nil {
				n.query.markKillUnconfirmed(retryAt)
			}
			continue
		}

		n.Reasons = nil
		if err != nil {
			// This explains the silence if the node never answers.
			n.Reasons = Reasons{{Code: EventUnconfirmed, Detail: err.Error()}}
		}
		n.launch.offer.firedAt = at
		n.launch.offer.herd = h
		if !retryAt.IsZero() && !n.launch.unfenceable && s.config.CanName(name) {
			n.launch.offer.retryAt = retryAt
		}
	}
}

// Ack records that a node has acknowledged the job of a dispatch, which may be an offer
// or a query. It adds the node if it is new. It returns false if the ack is ignored,
// for example because it is a duplicate, comes too late, or the set has no room for the node.
func (s *Set) Ack(name, dispatch string, now time.Time) bool {
	name = s.resolveName(name)

	if n, st := s.findStream(name, dispatch); st != nil {
		if !st.isQuery {
			return false // a duplicate
		}
		if st.predatesKill {
			// This ack is for a query from before the kill. ackQuery would take it for the ack of
			// the kill, and the run would stop resending a kill that the node may have missed.
			return false
		}
		s.ackQuery(n, dispatch, now)
		return true
	}
	if s.queryDispatches[dispatch] {
		return false // the query was meant for others, but its event went to all nodes
	}
	if s.killing && s.known {
		// A run that knows its nodes sends every kill as a query, and the acks of queries were
		// handled above. So this ack is not for a kill, and may be forged. Accepting it could stop
		// the run from resending a kill, or make the run wait for an invented node.
		return false
	}

	n := s.byName[name]
	if n == nil && s.budget.isOverfull() {
		return false
	}
	if n == nil {
		n = s.add(name)
		defer s.limitMemory(n, now)
	}
	if s.killing {
		s.ackKillBroadcast(n, dispatch, now)
		return true
	}

	if !n.MayBecome(Running) {
		return false
	}
	s.markRunning(n, now)
	s.countReply(n.launch.offer.herd, now)
	n.Output.streams = []*stream{s.newOfferStream(dispatch)}
	return true
}

// markRunning records that a node has the job. It does nothing if the node is already
// Running.
func (s *Set) markRunning(n *Node, now time.Time) {
	if n.Phase == Running {
		return
	}
	s.move(n, Running)
	n.Reasons = nil

	// A lost node returns to Running if a kill finds its command. Do not report its ack again.
	if !n.hasAcked() {
		n.AckedAt = s.config.Date()
		s.report(Report{Kind: Acked, Node: n})
	}

	s.markAlive(n, now)
}

// nextOfferAction is nextAction for a node in the phase Offered.
func (s *Set) nextOfferAction(n *Node) (action, time.Time) {
	o := &n.launch.offer
	switch {
	case o.firedAt.IsZero():
		return actionNone, time.Time{} // the event is still queued
	case s.willRetry(n):
		return actionFence, o.retryAt
	case s.willReoffer(n):
		return actionFence, o.silentSince().Add(s.ackInterval())
	default:
		remaining := s.config.AckTimeout - s.ackInterval()*time.Duration(o.intervalsUsed)
		return actionFence, o.silentSince().Add(remaining)
	}
}

// willRetry reports whether the node, once fenced, gets a new offer because its event may not have
// gone out.
func (s *Set) willRetry(n *Node) bool {
	return !n.launch.offer.retryAt.IsZero() && s.mayOfferAgain()
}

// willReoffer reports whether the node, once fenced, gets a new offer because gossip may have missed it.
func (s *Set) willReoffer(n *Node) bool {
	o := &n.launch.offer
	if o.intervalsUsed >= maxReoffers || o.isFinal || n.launch.unfenceable {
		return false
	}
	if s.numOverdue > maxOverdue || s.config.AckTimeout < minTimeoutForReoffers {
		return false
	}
	return s.mayOfferAgain()
}

// mayOfferAgain reports whether the run still sends retries and re-offers.
func (s *Set) mayOfferAgain() bool {
	return !s.cleanedUp && s.haltReason() == NotHalted
}

// countOverdue returns the number of nodes with an offer that have been silent for at
// least one ack interval, on this offer or an earlier one.
func (s *Set) countOverdue(listedAt time.Time) int {
	overdue := 0
	for _, n := range s.nodes {
		if n.Phase != Offered {
			continue
		}

		o := &n.launch.offer
		if o.intervalsUsed > 0 {
			overdue++
		} else if !o.firedAt.IsZero() && listedAt.Sub(o.silentSince()) >= s.ackInterval() {
			overdue++
		}
	}
	return overdue
}

// Fenced records the result of fencing nodes out of the dispatch that offered them the
// job. The nodes in fenced can no longer acknowledge it: they wait for a new offer, or
// end as NoResponse. The acks of the nodes in foreign are locked by another program.
// These nodes may have run the command, so they are Lost.
func (s *Set) Fenced(fenced, foreign []string, now time.Time) {
	for _, name := range fenced {
		n := s.byName[name]
		switch {
		case s.willRetry(n):
			s.move(n, Waiting)
		case s.willReoffer(n):
			s.chargeIntervals(&n.launch.offer, now)
			s.move(n, Waiting)
		default:
			s.markNoResponse(n)
		}
	}

	for _, name := range foreign {
		s.markLost(s.byName[name], Because(CannotFence))
	}
}

// chargeIntervals deducts the time of an unanswered offer from the node's ack timeout. The charge
// is normally one interval. It can be more in a herd, where reading the replies of the other nodes
// may have delayed the fence.
func (s *Set) chargeIntervals(o *offer, now time.Time) {
	o.intervalsUsed++

	if o.herd != nil {
		elapsed := int(now.Sub(o.herd.busyUntil()) / s.ackInterval())
		o.intervalsUsed = max(o.intervalsUsed, min(elapsed, maxReoffers+1))
	}
}

// markNoResponse gives up on a fenced node.
func (s *Set) markNoResponse(n *Node) {
	s.move(n, NoResponse)
	if s.cleanedUp {
		n.Reasons = Because(EndedBeforeAck)
	}
	s.reportEnded(n)
}

// Unexplained returns the names of the nodes in the phase NoResponse that have no reason
// yet, or nil.
func (s *Set) Unexplained() []string {
	return s.namesOf(func(n *Node) bool { return n.Phase == NoResponse && n.Reasons == nil })
}

// Explain records why a node returned by [Set.Unexplained] did not respond.
func (s *Set) Explain(name string, reason Reason) {
	n := s.byName[name]
	n.Reasons = Reasons{reason}
	s.markChanged(n)
}
