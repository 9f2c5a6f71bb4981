package nodes

import (
	"bytes"
	"time"
)

// A node is unexpected if only its ack says that it belongs to the run. In a run that does not know
// its nodes, all of them are. Otherwise it may have just joined the cluster. But any agent can write
// an ack under any name, so the run reports such a node without trusting it:
//
//   - It gets no event unless the offer could reach it. Any agent can also replace the job of a query,
//     and would so run a command of its own there.
//   - It does not get into the record, whose nodes later calls query.
//   - All memory that it holds counts against the limit on output, because there may be any number
//     of invented nodes.

const (
	// nodeOverhead is about how many bytes a node takes besides its output, with the longest name.
	nodeOverhead = 4 << 10

	// maxUnfinishedLine is how many bytes OnLine and the program hold back of a line without an end.
	maxUnfinishedLine = 64 << 10

	// maxUnexpectedBytes is how much all unexpected nodes may hold. Beyond maxKeptTotal, it has room for
	// 8,000 further nodes with minKeptPerNode each, which is more than Consul recommends for a datacenter.
	maxUnexpectedBytes = maxKeptTotal + 64<<20
)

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

// isOverfull reports whether unexpected nodes hold more memory than they may. No further one is added
// then. The run cannot succeed without them, because limitMemory has given up on a node.
func (s *Set) isOverfull() bool {
	return s.unexpectedBytes > maxUnexpectedBytes
}

// limitMemory gives up on an unexpected node if what it has just written is too much.
func (s *Set) limitMemory(n *Node, now time.Time) {
	s.countMemory(n)
	if n.IsUnexpected() && n.isActive() && s.isOverfull() {
		s.giveUp(n, Because(TooManyNodes), now)
	}
}

// countMemory updates the share of a node in Set.unexpectedBytes.
func (s *Set) countMemory(n *Node) {
	if !n.IsUnexpected() {
		return
	}

	o := &n.Output
	size := nodeOverhead + len(o.Head) + len(o.Stderr) + o.unfinishedLine + o.queuedBytes
	for _, st := range o.streams {
		size += len(st.filter.held)
	}

	s.unexpectedBytes += size - o.countedBytes
	o.countedBytes = size
}

// countUnfinishedLine updates unfinishedLine for the next bytes of the output.
func (o *Output) countUnfinishedLine(output []byte) {
	if i := bytes.LastIndexByte(output, '\n'); i >= 0 {
		o.unfinishedLine = 0
		output = output[i+1:]
	}
	o.unfinishedLine = min(o.unfinishedLine+len(output), maxUnfinishedLine)
}
