package nodes

import "time"

// A node is unexpected if only its ack says that it belongs to the run. In a run that does not know
// its nodes, all of them are. Otherwise it may have just joined the cluster. But any agent can write
// an ack under any name, so the run reports such a node without trusting it:
//
//   - It gets no event unless the offer could reach it. Any agent can also replace the job of a query,
//     and would so run a command of its own there.
//   - It does not get into the record, whose nodes later calls query.
//   - All memory that it holds counts against the limit on output, because there may be any number
//     of invented nodes.

// IsUnexpected reports whether neither this call has selected the node, nor the record has it.
func (n *Node) IsUnexpected() bool {
	return !n.selected && !n.recorded
}

// OfferedToAll records that the event of an offer does not name its nodes. reaches reports whether
// a node with this name could get the job by it, if it has the right services.
func (s *Set) OfferedToAll(reaches func(name string) bool) {
	s.broadcastReaches = reaches
}

// WasOfferedToAll reports whether [Set.OfferedToAll] was called.
func (s *Set) WasOfferedToAll() bool {
	return s.broadcastReaches != nil
}

// mayGetEvents reports whether the run may send an event to the node.
func (s *Set) mayGetEvents(n *Node) bool {
	if !n.IsUnexpected() {
		return true
	}
	return s.WasOfferedToAll() && s.broadcastReaches(n.Name)
}

// limitMemory gives up on an unexpected node if what it has just written is too much.
func (s *Set) limitMemory(n *Node, now time.Time) {
	s.budget.recount(n)
	if n.IsUnexpected() && n.isActive() && s.budget.isOverfull() {
		s.giveUp(n, Because(TooManyNodes), now)
	}
}
