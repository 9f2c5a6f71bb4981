package nodes

import "slices"

// A Phase is how far a node has got.
type Phase int

const (
	Waiting    Phase = iota // it has not got the job yet
	Offered                 // an event offers it the job, or is about to
	InDoubt                 // the session went before the node had answered its offer
	Running                 // it has taken the job
	Exited                  // the command has ended
	Lost                    // it took the job, or may have, and did not say how the command ended
	NoResponse              // it has not taken the job and never will
	Skipped                 // it was not offered the job
	Down                    // its agent was down, or is unknown, before it could take the job
	Killed                  // its command was ended

	phases = iota
)

// moves has the phases that may follow each phase. A node can run the command without
// an offer: an earlier call with the ID has offered it the job, or another program has sent
// the event. A lost node is asked again only to end its command.
var moves = [phases][]Phase{
	Waiting:    {Offered, InDoubt, Running, Lost, NoResponse, Skipped, Down},
	Offered:    {Waiting, Running, InDoubt, NoResponse, Lost, Skipped},
	InDoubt:    {Waiting, Running, Lost, NoResponse, Skipped},
	Running:    {Exited, Lost, Killed},
	Lost:       {InDoubt},
	Skipped:    {Running},
	NoResponse: {Down},
}

// move changes a node's phase. Nothing else does. If moves does not allow the change,
// it changes nothing and returns false.
func (s *Set) move(n *Node, to Phase) bool {
	if !slices.Contains(moves[n.Phase], to) || n.Phase == Lost && !s.killing {
		return false
	}
	s.count[n.Phase]--
	s.count[to]++
	n.Phase = to
	return true
}

// active reports whether the node has the job, or may have it, and has not ended.
func (n *Node) active() bool { return n.Phase == InDoubt || n.Phase == Running }

// NumAcked returns how many nodes have taken the job or may have.
func (s *Set) NumAcked() int {
	return s.count[InDoubt] + s.count[Running] + s.count[Exited] + s.count[Lost] + s.count[Killed]
}

// ReachedMaxNodes reports whether as many nodes have taken the job as MaxNodes allows.
func (s *Set) ReachedMaxNodes() bool {
	return s.MaxNodes > 0 && s.NumAcked()-s.count[InDoubt] >= s.MaxNodes
}

// stopped reports whether so many nodes have failed that no other node gets the job.
// With MaxNodes a silent node is no failure, because the next one takes its place.
func (s *Set) stopped() bool {
	failures := s.failed + s.count[Lost]
	if s.MaxNodes == 0 {
		failures += s.count[NoResponse]
	}
	return s.MaxFailures > 0 && failures >= s.MaxFailures
}

// room returns how many nodes may be offered the job now.
func (s *Set) room() int {
	room := s.count[Waiting]
	if s.Concurrency > 0 {
		room = min(room, s.Concurrency-s.count[Offered]-s.count[InDoubt]-s.count[Running])
	}
	if s.MaxNodes > 0 {
		room = min(room, s.MaxNodes-s.count[Offered]-s.NumAcked())
	}
	return max(room, 0)
}
