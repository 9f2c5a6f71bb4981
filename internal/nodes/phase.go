package nodes

import "slices"

// A Phase is a node's position in the life cycle of the command.
type Phase int

// The phases. A node in one of the first four has not ended yet.
const (
	Waiting    Phase = iota // the node has no open offer
	Offered                 // an event offers it the job, or is queued to do so
	InDoubt                 // it may have started the command; only a query can tell
	Running                 // it has acknowledged the job
	Exited                  // the command has exited
	Lost                    // it ran the command, or may have, and reported no exit
	NoResponse              // it has not acknowledged the job, and never will
	Skipped                 // it was never offered the job
	Down                    // its agent was down or unknown before it could get the job
	Killed                  // its command was killed

	numPhases = iota
)

// transitions lists the phases that may follow each phase.
//
// A node can run the command without an offer from this run: an earlier call with the
// same ID may have offered it the job, or another program may have sent the event. A
// node leaves Lost only so that its command can be killed. See also reopen.
var transitions = [numPhases][]Phase{
	Waiting:    {Offered, InDoubt, Running, Lost, NoResponse, Skipped, Down},
	Offered:    {Waiting, Running, InDoubt, NoResponse, Lost, Skipped},
	InDoubt:    {Waiting, Running, Lost, NoResponse, Skipped},
	Running:    {Exited, Lost, Killed},
	Lost:       {InDoubt},
	Skipped:    {Running},
	NoResponse: {Down},
}

// move changes a node's phase; only reopen does so too. If the transition
// is not allowed, it changes nothing and returns false.
func (s *Set) move(n *Node, to Phase) bool {
	if !slices.Contains(transitions[n.Phase], to) {
		return false
	}
	if n.Phase == Lost && !s.killing {
		return false
	}

	s.setPhase(n, to)
	return true
}

func (s *Set) setPhase(n *Node, to Phase) {
	s.count[n.Phase]--
	s.count[to]++
	n.Phase = to
}

// isActive reports whether the node has the job, or may have it, and has not ended.
func (n *Node) isActive() bool {
	return n.Phase == InDoubt || n.Phase == Running
}

// Count returns the number of nodes in a phase.
func (s *Set) Count(p Phase) int {
	return s.count[p]
}

// NumAcked returns the number of nodes that have acknowledged the job, or may have.
func (s *Set) NumAcked() int {
	return s.count[InDoubt] + s.count[Running] + s.count[Exited] + s.count[Lost] + s.count[Killed]
}

// numInFlight returns the number of nodes that have an offer or are active.
func (s *Set) numInFlight() int {
	return s.count[Offered] + s.count[InDoubt] + s.count[Running]
}
