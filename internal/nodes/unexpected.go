package nodes

// A node is unexpected if only its ack says that it belongs to the run. In a run that does not know
// its nodes, all of them are. Otherwise it may have just joined the cluster. But any agent can write
// an ack under any name, so the run reports such a node without trusting it:
//
//   - It gets no event unless the offer could reach it. Any agent can also replace the job of a query,
//     and would so run a command of its own there.
//   - It does not get into the record, whose nodes later calls query.

// isUnexpected reports whether neither this call has selected the node, nor the record has it.
func (n *Node) isUnexpected() bool {
	return !n.selected && !n.recorded
}

// OfferedToAll records that the event of an offer does not name its nodes. reaches reports whether
// a node with this name could get the job by it, if it has the right services.
func (s *Set) OfferedToAll(reaches func(name string) bool) {
	s.broadcastReaches = reaches
}

// mayGetEvents reports whether the run may send an event to the node.
func (s *Set) mayGetEvents(n *Node) bool {
	if !n.isUnexpected() {
		return true
	}
	return s.broadcastReaches != nil && s.broadcastReaches(n.Name)
}
