package nodes

import (
	"fmt"
	"math/bits"
	"slices"
	"time"
)

// A Plan is what a run has to do now. Nodes are given by name, except in Queries.
type Plan struct {
	Broadcast bool                // offer the job to all nodes, as they are not known
	Offer     []string            // offer the job to these nodes
	Fence     map[string][]string // fence these nodes, keyed by the dispatch of their offer
	Queries   []Query             // send these queries
	LookUp    bool                // look up which agents have failed, and call UpdateHealth
	Silent    []string            // in that lookup, check that these are still in the catalog
	Close     []string            // close these dispatches
}

// A Query asks nodes for their status and the rest of their output, or kills their
// command if the set is killing. Its nodes have sent about the same amount of output.
type Query struct {
	From  int64 // the offset of the first byte that is missing from any of them
	Nodes []*Node
}

// Plan decides what to do after a listing of the keys that agents write. The caller must
// have recorded everything that they wrote before listedAt, which may be long ago.
// Timeouts are measured against listedAt, because only a listing proves silence.
//
// Plan also changes the set: it gives up on nodes, skips nodes and starts batches. It
// requests each lookup and each closing only once, but repeats offers, fences and
// queries until the caller records them.
func (s *Set) Plan(listedAt time.Time) Plan {
	p := Plan{
		Broadcast: !s.known && s.broadcast == Waiting,
		Fence:     make(map[string][]string),
	}

	// The count decides whether silent nodes get a re-offer, and so when they are due.
	s.numOverdue = s.countOverdue(listedAt)

	queries := make(queryGroups)
	for _, n := range s.nodes {
		s.planNode(&p, queries, n, listedAt)
	}
	for _, q := range queries {
		p.Queries = append(p.Queries, *q)
	}

	// These come after the nodes' timeouts. A node that was just lost needs no lookup,
	// frees a slot, and counts as a failure. Closing comes last, because skipping a node
	// may leave its dispatch unused.
	s.planLookup(&p, listedAt)
	s.planOffers(&p)
	s.planClosing(&p)
	return p
}

// An action is what has to be done about a node if it stays silent.
type action int

const (
	actionNone    action = iota
	actionFence          // lock it out of the dispatch that offered it the job
	actionSuspect        // note that it has been silent for too long, and needs a query
	actionQuery          // send it a status query, or a kill
	actionGiveUp         // stop waiting for it
)

// nextAction returns what has to be done about a node next, and when. The zero time
// means at once. It does not change the set.
func (s *Set) nextAction(n *Node) (action, time.Time) {
	switch {
	case n.Phase == Offered:
		return s.nextOfferAction(n)
	case !n.isActive():
		return actionNone, time.Time{}
	case s.goal(n) == goalReplay:
		return s.nextReplayAction(n)
	case s.goal(n) == goalKill:
		return s.nextKillAction(n)
	case s.Config.QueryFor != 0:
		return s.nextQueryAction(n)
	}

	// The node cannot answer queries, so the run can only wait for it.
	if n.liveness.unreachable != nil {
		timeout := min(s.Config.LostTimeout, s.unreachableTimeout())
		return actionGiveUp, n.liveness.lastSeen.Add(timeout)
	}
	return actionGiveUp, n.liveness.lastSeen.Add(s.lostTimeout(n))
}

// lostTimeout returns how long an active node may be silent.
func (s *Set) lostTimeout(n *Node) time.Duration {
	return s.Config.LostTimeout + n.herdDelay()
}

// planNode takes the actions that are due for a node. An action that only changes the
// node's state may make another one due, so it is followed by a new decision.
func (s *Set) planNode(p *Plan, queries queryGroups, n *Node, listedAt time.Time) {
	for {
		next, dueAt := s.nextAction(n)
		if next == actionNone || listedAt.Before(dueAt) {
			return
		}

		switch next {
		case actionFence:
			isForReoffer := !s.willRetry(n) && s.willReoffer(n)
			if isForReoffer && !s.Config.CanName(n.Name) {
				// No re-offer could reach it, so this offer gets the whole ack timeout.
				n.launch.offer.isFinal = true
				continue
			}
			s.planFence(p.Fence, n)
			return

		case actionSuspect:
			s.suspectSilent(n, listedAt)

		case actionQuery:
			if !s.Config.CanQuery(n.Name) {
				// No query could reach it. Act as if the last one had gone out, so that
				// the node is lost no earlier than any other.
				n.query.attempts = 1
				n.query.nextAt = n.liveness.lastSeen.Add(s.Config.QueryFor)
				continue
			}
			queries.add(n)
			return

		case actionGiveUp:
			s.giveUpOnSilent(n, listedAt)
			return
		}
	}
}

// planFence adds a node with an offer to fences, under the offer's dispatch. A node that
// cannot be fenced could start the command at any time, so it is lost instead.
func (s *Set) planFence(fences map[string][]string, n *Node) {
	if n.launch.unfenceable {
		s.markLost(n, errCannotFence)
		return
	}

	dispatch := n.launch.offer.dispatch
	fences[dispatch] = append(fences[dispatch], n.Name)
}

// suspectSilent makes a silent node due for a status query, unless it has already sent
// an answer that lacks only the agent's exit key.
func (s *Set) suspectSilent(n *Node, listedAt time.Time) {
	if st, trailer := n.answerWithoutExit(); st != nil {
		s.acceptTrailer(n, st, *trailer, listedAt)
		return
	}

	silence := listedAt.Sub(n.lastHeard())
	n.suspect(fmt.Errorf("silent for %v", silence.Round(time.Millisecond)))
}

// giveUpOnSilent stops waiting for a silent node.
func (s *Set) giveUpOnSilent(n *Node, listedAt time.Time) {
	silence := listedAt.Sub(n.liveness.lastSeen)
	reason := fmt.Errorf("silent for %v", silence.Round(100*time.Millisecond))
	if n.liveness.unreachable != nil {
		reason = fmt.Errorf("%w, and %w", reason, n.liveness.unreachable)
	}
	s.giveUp(n, reason, listedAt)
}

// queryGroups holds the queries of one plan, keyed by size class. All nodes of a query
// resend their output from the same offset. Grouping them by powers of two keeps both
// the number of queries and the repeated output small.
type queryGroups map[int]*Query

// add adds a node to the query for its amount of output.
func (g queryGroups) add(n *Node) {
	const smallestClass = 64 << 10 // bytes; resending less is cheaper than another event

	received := n.Output.Bytes
	class := bits.Len64(uint64(received / smallestClass))

	q := g[class]
	if q == nil {
		q = &Query{From: received}
		g[class] = q
	}
	q.From = min(q.From, received)
	q.Nodes = append(q.Nodes, n)
}

// planOffers starts the next batch if it is due, and chooses the nodes that get the job
// now. If no further node may get it, it skips those that no event has gone out to.
func (s *Set) planOffers(p *Plan) {
	if s.count[Waiting]+s.count[Offered] == 0 {
		return
	}

	halt := s.haltReason()
	if halt != NotHalted || s.killing || s.ReachedMaxNodes() {
		for _, n := range s.nodes {
			if n.Phase == Waiting || n.hasQueuedOffer() {
				s.move(n, Skipped)
				s.halted = halt
			}
		}
		return
	}

	if !s.Config.Gated {
		if batch := s.nextBatch(); batch != nil {
			s.AdmitBatch(batch)
		}
	}

	slots := s.freeSlots()
	for _, n := range s.nodes {
		if s.mayGetOffer(n) && len(p.Offer) < slots {
			p.Offer = append(p.Offer, n.Name)
		}
	}
	if p.Offer != nil {
		s.reportBatch()
	}
}

// planClosing closes the dispatches from which no node has an open offer or query.
func (s *Set) planClosing(p *Plan) {
	// Kills stay open. They follow each other so quickly that a slow agent would
	// otherwise find none of their jobs.
	if len(s.openDispatches) == 0 || s.killing {
		return
	}

	inUse := make(map[string]bool)
	for _, n := range s.nodes {
		if n.Phase == Offered {
			inUse[n.launch.offer.dispatch] = true
		} else if n.isActive() && n.query.open {
			inUse[n.query.dispatch] = true
		}
	}

	for _, dispatch := range s.openDispatches {
		if !inUse[dispatch] {
			p.Close = append(p.Close, dispatch)
		}
	}
	s.openDispatches = slices.DeleteFunc(s.openDispatches, func(dispatch string) bool {
		return !inUse[dispatch]
	})
}

// later returns the later of two times.
func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}
