package nodes

import (
	"errors"
	"time"
)

// A query is what is known of the job that asks a node what became of the command.
type query struct {
	dispatch string
	open     bool      // the node has not answered it
	at       time.Time // when its event went out, or zero
	count    int       // how often the node was asked since its last sign of life
	next     time.Time // when it may be asked again
	answered time.Time // when the node last took a question
	herd     *herd     // of its event, or nil
}

// A node that does not answer is asked again after askPause. Each further pause is
// longer by askPause, up to maxAskPause.
const (
	askPause    = 5 * time.Second
	maxAskPause = 15 * time.Second
)

var (
	errCameBack = errors.New("its agent came back")
	errNotAsked = errors.New("the session was lost, and the node could not be queried")
)

// markAlive records a sign of life. It settles any doubt.
func (s *Set) markAlive(n *Node, now time.Time) {
	s.lastNews, n.seen = now, now
	n.suspicion, n.unreachable, n.wasUnreachable = nil, nil, false
	n.query.open, n.query.count, n.query.next = false, 0, time.Time{}
}

// suspect records why a node has to be asked.
func (n *Node) suspect(reason error) {
	if n.suspicion == nil {
		n.suspicion = reason
	}
}

// Suspicion returns why a node is asked.
func (n *Node) Suspicion() error { return n.suspicion }

// Queried records that a dispatch has a question for nodes: their output from a byte on.
// Its event is about to go out. A new question ends the one before.
func (s *Set) Queried(dispatch string, from int64, nodes []*Node) {
	for _, n := range nodes {
		n.query.dispatch, n.query.open, n.query.at = dispatch, true, time.Time{}
		n.streams = append(n.streams, s.newStream(dispatch, from, true))
	}
	s.open = append(s.open, dispatch)
	s.asking[dispatch] = true
}

// Bystanders returns the nodes that have to be locked out of a dispatch if its question goes to all
// nodes of the run. They would send their output again, never start the command, or end what it
// has left running. few is false if they are most of the nodes, or if one can't be locked out.
func (s *Set) Bystanders(dispatch string) (names []string, few bool) {
	for _, n := range s.nodes {
		if n.active() && n.query.dispatch == dispatch {
			continue
		}
		if names = append(names, n.Name); n.unfenceable {
			return nil, false
		}
	}
	return names, s.known && 2*len(names) < len(s.nodes)
}

// WasQueried reports whether the node has not answered an earlier question.
func (n *Node) WasQueried() bool { return n.query.count > 0 }

// asked records that the event of a question went out.
func (n *Node) asked(at time.Time) {
	q := &n.query
	q.count++
	q.at, q.next = at, at.Add(min(askPause*time.Duration(q.count), maxAskPause))
}

// takeQuestion records that a node has taken a question. Only the answer's text shows
// that the command is alive. Otherwise a node that never says anything would be asked
// for ever.
func (s *Set) takeQuestion(n *Node, dispatch string, now time.Time) (news bool) {
	s.lastNews, n.query.answered = now, now
	n.suspicion, n.unreachable = nil, nil
	if n.query.dispatch == dispatch {
		n.query.open = false
		s.countReply(n.query.herd, now)
	}
	return true
}

// SessionLost records that the session has ended and a new one has been opened. Under the
// old one no node can take the job any more. Those that may have taken it are asked.
func (s *Set) SessionLost(reason error, now time.Time) {
	for _, n := range s.nodes {
		switch {
		case n.Phase == Offered && n.offer.at.IsZero():
			s.move(n, Waiting)
			continue
		case n.Phase == Offered:
			s.move(n, InDoubt)
			n.seen = now
		case !n.active():
			continue
		case n.suspicion == nil && n.unreachable == nil:
			n.seen = now // it could not write without the session
		}
		n.suspicion, n.streams = reason, nil
		n.query = query{answered: n.query.answered}
	}
	s.open, s.looks.underWay = nil, false
	clear(s.asking)
}
