package nodes

import (
	"fmt"
	"math/bits"
	"slices"
	"time"
)

// A Plan is what a run has to do now.
type Plan struct {
	Broadcast bool                // offer the job to all nodes, because the run does not know them
	Offer     []string            // offer the job to these
	Fence     map[string][]string // fence these, by the dispatch that offered them the job
	Queries   []Query             // ask what became of the command
	LookUp    bool                // look up which agents have failed
	Silent    []string            // look up whether the catalog still has these
	Close     []string            // close these dispatches
}

// A Query goes to nodes that have sent about the same amount of output.
type Query struct {
	From  int64 // the first byte that is still missing from any of them
	Nodes []*Node
}

// A step is what has to be done about a node if nothing comes from it.
type step int

const (
	nothing step = iota
	fence        // lock it out of the dispatch that offered it the job
	doubt        // it was silent for too long: ask
	ask
	giveUp
)

// next returns what has to be done about a node next, and when.
func (s *Set) next(n *Node) (step, time.Time) {
	switch {
	case n.Phase == Offered:
		return s.nextOfOffer(n)
	case !n.active():
		return nothing, time.Time{}
	case n.replayed != nil:
		return s.nextOfPast(n)
	case s.killing:
		return s.nextOfEnd(n)
	case s.QueryFor == 0 && n.unreachable != nil:
		return giveUp, n.seen.Add(min(s.LostTimeout, s.agentWait()))
	case s.QueryFor == 0:
		return giveUp, n.seen.Add(s.lostTimeout(n))
	}
	end := n.seen.Add(max(s.QueryFor, s.lostTimeout(n)))
	switch q := &n.query; {
	case n.unreachable != nil:
		return giveUp, end
	case n.suspicion == nil:
		return doubt, later(n.seen, q.answered).Add(s.lostTimeout(n))
	case q.open && q.at.IsZero():
		return nothing, time.Time{} // its event waits for its turn
	case q.count == 0 || q.next.Before(n.seen.Add(s.QueryFor)):
		return ask, later(q.next, q.herd.busy().Add(askPause))
	case q.open:
		return giveUp, later(end, later(q.at, q.herd.busy()).Add(s.AckTimeout))
	}
	return giveUp, end
}

// lostTimeout returns for how long a node that has the job may be silent. If a crowd keeps
// Consul busy, each node waits for its next write until all others have made theirs. That
// takes longer than their acks, because the run now reads too.
func (s *Set) lostTimeout(n *Node) time.Duration { return s.LostTimeout + n.herdDelay() }

// herdDelay returns how much longer a node may take because a crowd keeps Consul busy.
func (n *Node) herdDelay() time.Duration {
	c, since := n.offer.herd, n.offer.at
	if n.query.herd != nil {
		c, since = n.query.herd, n.query.at
	}
	return 2 * max(0, c.busy().Sub(since))
}

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

// Plan decides what to do after a listing of all that nodes have written. It has all that
// they wrote before listed, which may be long ago. Only a listing shows that a node is silent.
func (s *Set) Plan(listed time.Time) Plan {
	p := Plan{Broadcast: !s.known && s.unknown == Waiting, Fence: make(map[string][]string)}
	s.countOverdue(listed)
	questions := make(map[int]*Query)
	for _, n := range s.nodes {
		for s.decide(n, listed, &p, questions) {
		}
	}
	for _, q := range questions {
		p.Queries = append(p.Queries, *q)
	}
	s.planLookUp(&p, listed)
	s.planOffers(&p)
	s.planClosing(&p)
	return p
}

// decide takes the next step of a node if it is due. It returns true if another step
// may be due too.
func (s *Set) decide(n *Node, listed time.Time, p *Plan, questions map[int]*Query) bool {
	next, at := s.next(n)
	if next == nothing || listed.Before(at) {
		return false
	}
	switch next {
	case fence:
		if !s.retries(&n.offer) && s.repeats(n) && !s.CanName(n.Name) {
			n.offer.last = true
			return true
		}
		if n.unfenceable {
			s.lose(n, errUnfenced, listed)
		} else {
			p.Fence[n.offer.dispatch] = append(p.Fence[n.offer.dispatch], n.Name)
		}
	case doubt:
		if s.confirmAnswer(n, listed) {
			return true
		}
		n.suspect(fmt.Errorf("silent for %v", listed.Sub(later(n.seen, n.query.answered)).Round(time.Millisecond)))
		return true
	case ask:
		if !s.CanQuery(n.Name) {
			n.query.count, n.query.next = 1, n.seen.Add(s.QueryFor) // no event can carry its name, so it is only given up later
			return true
		}
		const unit = 1 << 16
		size := bits.Len64(uint64(n.Bytes / unit))
		q := questions[size]
		if q == nil {
			q = &Query{From: n.Bytes}
			questions[size] = q
		}
		q.From, q.Nodes = min(q.From, n.Bytes), append(q.Nodes, n)
	case giveUp:
		reason := fmt.Errorf("silent for %v", listed.Sub(n.seen).Round(100*time.Millisecond))
		if n.unreachable != nil {
			reason = fmt.Errorf("%w, and %w", reason, n.unreachable)
		}
		s.lose(n, reason, listed)
	}
	return false
}

// planOffers chooses the nodes that get the job now. If enough nodes have it, or too
// many have failed, it skips the others.
func (s *Set) planOffers(p *Plan) {
	if s.count[Waiting]+s.count[Offered] == 0 {
		return
	}
	failed := s.stopped()
	if batch := s.nextBatch(); batch >= 0 && !s.killing {
		if failed = failed || s.fruitless(); !failed && !s.Gated {
			s.begun = batch + 1
		}
	}
	skip, room := s.ReachedMaxNodes() || failed || s.killing, s.room()
	for _, n := range s.nodes {
		switch {
		case skip && (n.Phase == Waiting || n.Phase == Offered && n.offer.at.IsZero()):
			s.move(n, Skipped)
			s.halted = s.halted || failed
		case n.Phase == Waiting && n.Batch < s.begun && len(p.Offer) < room:
			p.Offer = append(p.Offer, n.Name)
		}
	}
}

// planClosing finds the dispatches to close: no node has an open offer or question from
// them. Questions that end commands stay open: they follow each other so soon that a slow
// agent would find none of them.
func (s *Set) planClosing(p *Plan) {
	if len(s.open) == 0 || s.killing {
		return
	}
	used := make(map[string]bool)
	for _, n := range s.nodes {
		if n.Phase == Offered {
			used[n.offer.dispatch] = true
		} else if n.active() && n.query.open {
			used[n.query.dispatch] = true
		}
	}
	for _, dispatch := range s.open {
		if !used[dispatch] {
			p.Close = append(p.Close, dispatch)
		}
	}
	s.open = slices.DeleteFunc(s.open, func(dispatch string) bool { return !used[dispatch] })
}

// Done reports whether a run had come to its end at the time of a listing. With the
// zero time, it reports whether the outcome is complete without another listing.
func (s *Set) Done(listed time.Time) bool {
	switch {
	case s.busy():
		return false
	case s.killing:
		return s.known || !listed.Before(s.silentAt())
	case (s.count[Exited] >= s.MinNodes || s.halted) && (s.known || s.MinNodes > 0):
		return true
	case !s.Submitted():
		return true // nothing will come
	}
	return !listed.Before(s.silentAt())
}

// busy reports whether any node has not ended yet.
func (s *Set) busy() bool {
	if !s.known && s.unknown != Running {
		return true
	}
	if s.killing {
		return slices.ContainsFunc(s.nodes, func(n *Node) bool { return n.Phase == Waiting || n.Phase == Offered || n.active() && !n.undecided })
	}
	return s.count[Waiting]+s.count[Offered]+s.count[InDoubt]+s.count[Running] > 0
}

// silentAt returns when silence ends a run in which no node is busy. If too few nodes
// have exited for MinNodes, others may still acknowledge, so the run waits for the ack
// timeout. To end commands, nodes that are not known have as long as the others.
func (s *Set) silentAt() time.Time {
	if s.killing {
		return s.lastNews.Add(max(s.Heartbeat, endTries*endPause))
	}
	if !s.known && s.MinNodes == 0 {
		return s.lastNews.Add(s.Heartbeat)
	}
	return s.lastNews.Add(s.AckTimeout)
}

// NextDeadline returns when to look at the nodes again if nothing comes, or zero if that depends
// on an event that has not gone out.
func (s *Set) NextDeadline() (at time.Time) {
	earlier := func(due time.Time) {
		if at.IsZero() || due.Before(at) {
			at = due
		}
	}
	if !s.busy() {
		if s.Submitted() {
			earlier(s.silentAt())
		}
		return at
	}
	for _, n := range s.nodes {
		if next, due := s.next(n); next != nothing {
			earlier(due)
		}
		if n.active() && s.mayLookUp() {
			earlier(s.lookUpAt(n))
		}
	}
	return at
}

// Abort records that the run ends early. Nodes that were not offered the job do not get
// it now, and those that are unsure are lost. It returns the nodes that may still take
// the job, by dispatch, for Fenced and Settle.
func (s *Set) Abort(now time.Time) (silent map[string][]string) {
	s.over, silent = true, make(map[string][]string)
	for _, n := range s.nodes {
		switch {
		case n.Phase == Waiting, n.Phase == Offered && n.offer.at.IsZero():
			s.move(n, Skipped)
		case n.Phase == Offered && n.unfenceable:
			s.lose(n, errUnfenced, now)
		case n.Phase == Offered:
			silent[n.offer.dispatch] = append(silent[n.offer.dispatch], n.Name)
		case n.Phase == InDoubt:
			s.lose(n, errNotAsked, now)
		case n.Phase == Running && n.replayed != nil:
			s.endPast(n, now)
		case n.Phase == Running:
			s.endOutput(n, -1)
		}
	}
	return silent
}

// ResolveSilent decides about the nodes that Stop returned and that are not fenced. They have
// taken the job, unless failed says why that is not known.
func (s *Set) ResolveSilent(failed error, now time.Time) {
	for _, n := range s.nodes {
		switch {
		case n.Phase != Offered:
		case failed != nil:
			s.lose(n, failed, now)
		default:
			s.take(n, now)
		}
	}
}
