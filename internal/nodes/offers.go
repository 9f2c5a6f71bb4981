package nodes

import (
	"errors"
	"time"
)

// An offer is what is known of the event that gives a node the job.
type offer struct {
	dispatch string
	at       time.Time // when the event went out, or zero
	retry    time.Time // when to repeat the event if it may not have gone out, or zero
	round    int       // how many parts of the ack timeout earlier offers have used
	last     bool      // no event can carry its name, so it is not offered again
	herd     *herd     // of its event, or nil
}

const (
	// A silent node is offered the job again after one fifth and after two fifths of the
	// ack timeout, unless the timeout is under minRepeatTimeout.
	rounds           = 2
	parts            = 5
	minRepeatTimeout = 2 * time.Second

	// If more than maxRepeats nodes are silent, none gets the job again. Gossip does not
	// miss so many: they ignore the job, or are still reading it.
	maxRepeats = 150

	// All agents read the job before the first ack is written. readTime is about what
	// that costs a busy server for each thousand.
	readTime = 100 * time.Millisecond

	// herdSize is how many nodes of one event have to take the job within one part of
	// the ack timeout to keep the others from being silent.
	herdSize = 100
)

// A herd is the nodes of a large event. They answer as fast as Consul takes their writes.
// While many of them do, none of the others is silent.
type herd struct {
	reads time.Duration // how long they may read the job: after the event, and after the first answer
	since time.Time     // when answers began to be counted
	count int           // since then
	last  time.Time     // when the last of many answers came, or zero
}

// busy returns when the last of many answers came, or zero.
func (c *herd) busy() time.Time {
	if c == nil {
		return time.Time{}
	}
	return c.last
}

// countReply counts an answer from a crowd, if there is one. The count begins again after each part
// of the ack timeout.
func (s *Set) countReply(c *herd, now time.Time) {
	if c == nil {
		return
	}
	if c.since.IsZero() && c.reads > 0 {
		c.last = later(c.last, now.Add(c.reads))
	}
	if now.Sub(c.since) > s.AckTimeout/parts {
		c.since, c.count = now, 0
	}
	if c.count++; c.count >= herdSize {
		c.last = later(c.last, now)
	}
}

var (
	errUnfenced = errors.New("its ack can't be locked, or another program has locked it")
	errTooSoon  = errors.New("the run ended before the node had answered")
)

// Offer records that a dispatch has a job for nodes, and that its event is about to go
// out. Without names the job is for all nodes, because they are not known.
func (s *Set) Offer(dispatch string, names []string) {
	s.unknown = Offered
	for _, name := range names {
		n := s.byName[name]
		if s.move(n, Offered) { // unless another program's event has started it
			n.offer = offer{dispatch: dispatch, round: n.offer.round}
		}
	}
	if names != nil {
		s.open = append(s.open, dispatch)
	}
}

// Pending returns those of an event's nodes that still need it.
func (s *Set) Pending(dispatch string, names []string) (wanted []string) {
	for _, name := range names {
		n := s.byName[name]
		offers := n.Phase == Offered && n.offer.dispatch == dispatch && n.offer.at.IsZero()
		asks := n.active() && n.query.dispatch == dispatch && n.query.open && n.query.at.IsZero()
		if offers || asks {
			wanted = append(wanted, name)
		}
	}
	return wanted
}

// Fired records that the event of a dispatch went out to nodes that need it. If failed
// is not nil, it says why the event may not have gone out. If retry is not zero, the
// nodes that can get the job again are offered it at that time.
func (s *Set) Fired(dispatch string, names []string, at time.Time, failed error, retry time.Time) {
	s.lastNews, s.unknown = at, Running
	var all *herd
	if len(names) >= herdSize {
		all = &herd{reads: time.Duration(len(names)/1000) * readTime}
		all.last = at.Add(all.reads)
	}
	for _, name := range names {
		if n := s.byName[name]; n.Phase == Offered {
			n.offer.herd = all
			if n.offer.at, n.Reason = at, failed; !retry.IsZero() && !n.unfenceable && s.CanName(name) {
				n.offer.retry = retry
			}
		} else {
			n.asked(at)
			if all != nil {
				n.query.herd = all
			}
		}
	}
}

// nextOfOffer is next for a node that may take the job.
func (s *Set) nextOfOffer(n *Node) (step, time.Time) {
	o, part := &n.offer, s.AckTimeout/parts
	silent := later(o.at, o.herd.busy()) // since when the node is silent
	switch {
	case o.at.IsZero():
		return nothing, time.Time{} // its event waits for its turn
	case s.retries(o):
		return fence, o.retry
	case s.repeats(n):
		return fence, silent.Add(part)
	default:
		return fence, silent.Add(s.AckTimeout - part*time.Duration(o.round))
	}
}

// retries reports whether the job is offered again because the event may not have gone out.
func (s *Set) retries(o *offer) bool { return !o.retry.IsZero() && !s.over && !s.stopped() }

// repeats reports whether the job is offered again to a silent node.
func (s *Set) repeats(n *Node) bool {
	return n.offer.round < rounds && s.overdue <= maxRepeats && !n.unfenceable && !n.offer.last && s.AckTimeout >= minRepeatTimeout && !s.over && !s.stopped()
}

// countOverdue counts the silent nodes that get the job again, or would by now.
func (s *Set) countOverdue(listed time.Time) {
	s.overdue = 0
	for _, n := range s.nodes {
		o := &n.offer
		if n.Phase == Offered && (o.round > 0 || !o.at.IsZero() && listed.Sub(later(o.at, o.herd.busy())) >= s.AckTimeout/parts) {
			s.overdue++
		}
	}
}

// Unexplained returns the nodes that have not responded, and for which there is no reason.
func (s *Set) Unexplained() (silent []string) {
	for _, n := range s.nodes {
		if n.Phase == NoResponse && n.Reason == nil {
			silent = append(silent, n.Name)
		}
	}
	return silent
}

// Fenced records that nodes can no longer take the job from the dispatch that offered
// it. They wait for another offer, or end as NoResponse. The nodes in foreign are lost:
// their acks can't be locked, so they may have taken it.
func (s *Set) Fenced(fenced, foreign []string, now time.Time) {
	for _, name := range fenced {
		n := s.byName[name]
		switch {
		case s.retries(&n.offer):
			s.move(n, Waiting)
		case s.repeats(n):
			if n.offer.round++; n.offer.herd != nil { // reading a crowd takes time, which counts
				passed := int(now.Sub(n.offer.herd.last) / (s.AckTimeout / parts))
				n.offer.round = max(n.offer.round, min(passed, rounds+1))
			}
			s.move(n, Waiting)
		default:
			if s.move(n, NoResponse); s.over {
				n.Reason = errTooSoon
			}
			s.report(Ended, n, nil)
		}
	}
	for _, name := range foreign {
		s.lose(s.byName[name], errUnfenced, now)
	}
}
