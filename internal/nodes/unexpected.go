package nodes

import "time"

// A node is unexpected if its ack is the only evidence that it belongs to the run. If the run does
// not know its nodes, all nodes are unexpected. Otherwise an unexpected node may be one that has
// just joined the cluster. But any agent can write an ack under any name, so the run reports such a
// node without trusting it:
//
//   - The run sends the node no event unless the offer could have reached it. Any agent can also
//     replace the job of a query. Without this rule, an agent that forged a node's ack could run a
//     command of its own on that node.
//   - The node is not added to the record, because later calls query the nodes in the record.
//   - All memory that the node holds counts against the limit on output, because there may be any
//     number of invented nodes.

// IsUnexpected reports whether the node is neither selected by this call nor listed in the record.
func (n *Node) IsUnexpected() bool {
	return !n.selected && !n.recorded
}

// OfferedToAll records that the event of an offer goes to all nodes instead of naming them. reaches
// reports whether a node with the given name could receive the job through that event, assuming
// that the node has the right services.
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

// limitMemory is called after a node has written something. It gives up on that node if it is
// unexpected, and the unexpected nodes together now hold too much memory.
func (s *Set) limitMemory(n *Node, now time.Time) {
	s.budget.recount(n)
	if n.IsUnexpected() && n.isActive() && s.budget.isOverfull() {
		s.giveUp(n, Because(TooManyNodes), now)
	}
}
