package nodes

import (
	"fmt"
	"slices"
)

// A Phase is a node's position in the life cycle of the command.
type Phase int

// The phases. A node in one of the first four has not ended yet.
const (
	Waiting    Phase = iota // the node has no open offer
	Offered                 // an event that offers it the job has gone out, or is queued
	InDoubt                 // it may have started the command; only a query can tell
	Running                 // it has acknowledged the job
	Exited                  // the command has exited
	Lost                    // it ran the command, or may have, and reported no exit
	NoResponse              // it did not acknowledge the job, and never will
	Skipped                 // the run ended or reached a limit before the node got the job
	Down                    // it cannot get the job, for example because its agent is down
	Killed                  // its command was killed

	NumPhases = iota
)

// transitions lists the phases that may follow each phase.
//
// A node can become Running without an offer from this call, because an earlier call with the same
// ID may have offered it the job, or another program may have sent the event. The transition from
// Lost exists only so that the node's command can be killed. See also revive, which bypasses this
// table.
//
// If a node that has ended changes its phase, its result changes too. The engine's reporter.isFinal
// has to allow for each such transition.
var transitions = [NumPhases][]Phase{
	Waiting:    {Offered, InDoubt, Running, Skipped, Down},
	Offered:    {Waiting, Running, InDoubt, NoResponse, Lost, Skipped},
	InDoubt:    {Waiting, Running, Lost},
	Running:    {Exited, Lost, Killed},
	Lost:       {InDoubt},
	Skipped:    {Running},
	NoResponse: {Down},
}

// Strict causes a panic on any transition that the table does not allow. Such a transition is a bug
// in this package, so tests set Strict before they start. In production Strict is false, and the
// node simply keeps its phase.
var Strict bool

// MayBecome reports whether the table of transitions allows the node to enter the given phase.
func (n *Node) MayBecome(to Phase) bool {
	return slices.Contains(transitions[n.Phase], to)
}

// move changes a node's phase. The table must allow the transition; see Strict. Within a set, only
// revive changes a phase without calling move.
func (s *Set) move(n *Node, to Phase) {
	if n.MayBecome(to) {
		s.setPhase(n, to)
		return
	}
	if Strict {
		panic(fmt.Sprintf("nodes: %s cannot move from phase %d to phase %d", n.Name, n.Phase, to))
	}
}

func (s *Set) setPhase(n *Node, to Phase) {
	s.count[n.Phase]--
	s.count[to]++
	n.Phase = to
	s.markChanged(n)
}

func (n *Node) isWaiting() bool {
	return n.Phase == Waiting
}

// isActive reports whether the node has the job, or may have it, and has not ended.
func (n *Node) isActive() bool {
	return n.Phase == InDoubt || n.Phase == Running
}

// IsPassedOver reports whether the node has ended without getting the job.
func (n *Node) IsPassedOver() bool {
	return n.Phase == Down || n.Phase == NoResponse || n.Phase == Skipped
}

// Count returns the number of nodes in a phase.
func (s *Set) Count(p Phase) int {
	return s.count[p]
}

// NumAcked returns the number of nodes that have acknowledged the job, or may have.
func (s *Set) NumAcked() int {
	return s.count[InDoubt] + s.count[Running] + s.count[Exited] + s.count[Lost] + s.count[Killed]
}

// NumInFlight returns the number of nodes that are Offered, InDoubt or Running.
func (s *Set) NumInFlight() int {
	return s.count[Offered] + s.count[InDoubt] + s.count[Running]
}

// Waiting returns the names of the nodes that are waiting for an offer of the job.
func (s *Set) Waiting() []string {
	return s.namesOf((*Node).isWaiting)
}
