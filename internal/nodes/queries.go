package nodes

import "time"

// An unanswered status query is repeated after queryBackoff. Each further pause is longer by
// another queryBackoff, up to maxQueryBackoff, because all runs share the capacity of gossip.
const (
	queryBackoff    = 5 * time.Second
	maxQueryBackoff = 15 * time.Second
)

// A query is the state of the job that asks a node's runner for the status and output of
// the command. While the set is killing, the job also kills the command.
type query struct {
	dispatch string
	open     bool      // the node has not yet acknowledged the query or shown a sign of life
	firedAt  time.Time // when the event went out; zero while it is queued
	herd     *herd     // of the last large event that queried the node, or nil

	attempts int       // queries that went out since the node's last sign of life
	nextAt   time.Time // the earliest time for the next query; zero means at once
	ackedAt  time.Time // when the node last acknowledged a query, or zero
}

// isQueued reports whether the query's event has yet to go out.
func (q *query) isQueued() bool {
	return q.open && q.firedAt.IsZero()
}

// silentSince returns the time from which the lack of an ack counts as silence.
func (q *query) silentSince() time.Time {
	return later(q.firedAt, q.herd.busyUntil())
}

// markFired records that the query's event went out. h is the event's herd, or nil.
func (q *query) markFired(at time.Time, h *herd) {
	q.attempts++
	q.firedAt = at
	q.nextAt = at.Add(min(queryBackoff*time.Duration(q.attempts), maxQueryBackoff))

	// An earlier herd may still keep Consul busy, so a small event does not clear it.
	if h != nil {
		q.herd = h
	}
}

// markKillUnconfirmed is called after markFired if Consul did not confirm the event of a kill. That
// failure says nothing about the node, so the attempt does not count. If retryAt is zero, events
// have been failing for too long, and the node gets no further attempts.
func (q *query) markKillUnconfirmed(retryAt time.Time) {
	if retryAt.IsZero() {
		q.attempts = maxKillAttempts
		return
	}

	// Keep the count at 1 or more. At 0, nextKillAction would send the next kill without a pause.
	q.attempts = max(q.attempts-1, 1)
}

// answersQueries reports whether the run relies on status queries if it loses track of the node.
func (s *Set) answersQueries(n *Node) bool {
	return s.config.QueryFor > 0 && s.mayGetEvents(n)
}

// canQuery reports whether the run can send a query or a kill to the node.
func (s *Set) canQuery(n *Node) bool {
	if n.IsUnexpected() {
		return s.mayGetEvents(n) && s.config.CanName(n.Name) // its event carries the offer's filters
	}
	return s.config.CanQuery(n.Name)
}

// markAlive records a sign of life, which clears all suspicion of the node.
func (s *Set) markAlive(n *Node, now time.Time) {
	s.lastActivity = now
	n.liveness = liveness{lastSeen: now}

	n.query.open = false
	n.query.attempts = 0
	n.query.nextAt = time.Time{}
}

// lastHeard returns when the node last showed a sign of life or acknowledged a query.
func (n *Node) lastHeard() time.Time {
	return later(n.liveness.lastSeen, n.query.ackedAt)
}

// suspect records why the node needs a status query. If the node is already suspect, the earlier
// reason is kept.
func (n *Node) suspect(reason error) {
	if n.liveness.suspicion == nil {
		n.liveness.suspicion = reason
	}
}

// Suspicion returns why the node needs a status query, or nil.
func (n *Node) Suspicion() error {
	return n.liveness.suspicion
}

// WasQueried reports whether a query has gone out since the node's last sign of life.
func (n *Node) WasQueried() bool {
	return n.query.attempts > 0
}

// Queried records that the event of a query is queued. The query's dispatch asks the nodes for
// their status, and for their output starting at the byte offset from. It replaces each node's
// previous query, but a late answer to the previous query still counts.
func (s *Set) Queried(dispatch string, from int64, nodes []*Node) {
	for _, n := range nodes {
		if n.query.open {
			n.launch.wasOutOfTouch = true
		}
		n.query.dispatch = dispatch
		n.query.open = true
		n.query.firedAt = time.Time{}
		n.Output.streams = append(n.Output.streams, s.newQueryStream(dispatch, from))
	}

	s.openDispatches = append(s.openDispatches, dispatch)
	s.queryDispatches[dispatch] = true
}

// Bystanders returns the nodes of the set that a query's dispatch is not meant for. If the query's
// event is to go to all nodes, the bystanders must be fenced out of the dispatch first. Otherwise
// they would act on it too: a node would resend its output, make sure that the command never starts
// there, or kill the child processes that hold the command's output open.
//
// ok is false if the event should not go to all nodes, because the run does not know its nodes, at
// least half of them are bystanders, or a bystander cannot be fenced.
func (s *Set) Bystanders(dispatch string) (names []string, ok bool) {
	for _, n := range s.nodes {
		if n.isActive() && n.query.dispatch == dispatch {
			continue
		}
		if n.launch.unfenceable {
			return nil, false
		}
		names = append(names, n.Name)
	}
	return names, s.known && 2*len(names) < len(s.nodes)
}

// ackQuery records that a node acknowledged a query. The ack does not count as a sign of life,
// although the text of the answer does. If the ack counted, a node that acknowledges each query but
// prints nothing would be queried forever.
func (s *Set) ackQuery(n *Node, dispatch string, now time.Time) {
	s.lastActivity = now
	n.query.ackedAt = now
	n.liveness.suspicion = nil
	n.liveness.unreachable = ""

	// A late ack of an earlier query leaves the current query open.
	if n.query.dispatch == dispatch {
		n.query.open = false
		s.countReply(n.query.herd, now)
	}
}

// nextQueryAction is nextAction for an active node that can answer status queries.
func (s *Set) nextQueryAction(n *Node) (action, time.Time) {
	q := &n.query
	lastSeen := n.liveness.lastSeen
	lostTimeout := s.lostTimeout(n)
	giveUpAt := lastSeen.Add(max(s.config.QueryFor, lostTimeout))

	switch {
	case n.liveness.unreachable != "":
		return actionGiveUp, giveUpAt // an event would not reach it
	case n.liveness.suspicion == nil:
		return actionSuspect, n.lastHeard().Add(lostTimeout)
	case q.isQueued():
		return actionNone, time.Time{}
	case q.attempts == 0 || q.nextAt.Before(lastSeen.Add(s.config.QueryFor)):
		return actionQuery, later(q.nextAt, q.herd.busyUntil().Add(queryBackoff))
	case q.open:
		// Allow the node a full ack timeout to acknowledge its last query.
		return actionGiveUp, later(giveUpAt, q.silentSince().Add(s.config.AckTimeout))
	default:
		return actionGiveUp, giveUpAt
	}
}

// SessionReplaced records that the run has a new session, so that no node can acknowledge a job of
// the old session any more. Active nodes, and nodes whose offer had gone out, become due for a
// status query. Nodes whose offer was still queued wait for a new offer.
//
// reason says why the old session was lost, and becomes the suspicion of the nodes to query. reason
// is nil if the run destroyed the session on purpose. The run does so for a gate or a wait for
// health, at which point it is not waiting for any command. It also does so to kill the commands,
// and a kill needs no suspicion.
func (c *Controller) SessionReplaced(reason error, now time.Time) {
	s := c.set
	for _, n := range s.nodes {
		switch {
		case n.hasQueuedOffer():
			s.move(n, Waiting)

		case n.Phase == Offered:
			s.move(n, InDoubt)
			n.liveness.lastSeen = now
			n.restartQueries(reason)

		case n.isActive():
			// The node could not write without the session, so do not count that time as silence,
			// unless the node was already suspect or unreachable. Test this before restartQueries,
			// which overwrites the suspicion.
			if n.liveness.suspicion == nil && n.liveness.unreachable == "" {
				n.liveness.lastSeen = now
			}
			n.restartQueries(reason)
		}
	}

	s.openDispatches = nil
	clear(s.queryDispatches)
	clear(s.aliases)          // any agent can make this cache grow
	s.lookup.inFlight = false // a lookup in progress ended with the session
}

// restartQueries forgets the node's streams and query, which belong to the old session, and makes a
// status query due at once.
func (n *Node) restartQueries(reason error) {
	n.liveness.suspicion = reason
	n.launch.wasOutOfTouch = true
	n.Output.streams = nil
	n.query = query{ackedAt: n.query.ackedAt}
}
