package nodes

import (
	"bytes"
	"crypto/sha256"

	"github.com/consulexec/consulexec/internal/utf8cut"
)

// Keep says how much of the nodes' output a set keeps in memory. It does not affect reports: each
// [Report] carries its output in full.
type Keep int

// The policies for keeping output. Under each of them, MaxKeptTotal limits standard error.
const (
	KeepWithinTotal Keep = iota // everything, up to MaxKeptTotal
	KeepAll                     // everything, except that MaxKeptTotal still limits unexpected nodes
	KeepNone                    // nothing but Output.Head
)

const (
	// MaxKeptTotal limits the bytes of output and standard error that the set holds. Beyond it, a node
	// keeps more only until it has minKeptPerNode of each. This way a large fleet cannot exhaust the
	// memory, and each node's result still shows some output.
	MaxKeptTotal   = 256 << 20
	minKeptPerNode = 4 << 10

	// maxHead is the size of Output.Head with KeepNone: enough for an error message.
	maxHead = 512
)

// These constants limit the memory that unexpected nodes use. Any agent can invent such nodes, so
// there may be any number of them. See unexpected.go.
const (
	// nodeOverhead is about how many bytes a node with the longest possible name uses, not
	// counting its output.
	nodeOverhead = 4 << 10

	// maxUnfinishedLine is how many bytes OnLine and consul-exec can buffer for each node while they
	// wait for the end of a line. Longer lines share a limit of their own; see package lines.
	maxUnfinishedLine = 64 << 10

	// maxUnexpectedBytes is how much memory all unexpected nodes together may hold. The part beyond
	// MaxKeptTotal has room for 8,000 further nodes with minKeptPerNode bytes of output each. That
	// is more nodes than Consul recommends for a datacenter. It has room for only about 900 nodes that
	// each hold maxUnfinishedLine bytes, which a run without discovery can reach without an attack.
	maxUnexpectedBytes = MaxKeptTotal + 64<<20
)

// An outputBudget decides how much output each node keeps, within the limits that all of them share.
type outputBudget struct {
	keep Keep

	// Together, these count against MaxKeptTotal. See recount.
	keptBytes       int // the output and standard error that expected nodes hold
	unexpectedBytes int // all memory that unexpected nodes hold
}

// store appends to a node's output. It keeps what the limits allow, and hashes the rest.
func (b *outputBudget) store(n *Node, output []byte) {
	o := &n.Output
	fits := b.bytesToKeep(n, len(output))
	kept, dropped := output[:fits], output[fits:]

	o.Bytes += int64(len(output))
	o.head.write(kept)
	o.isOnlyHead = b.keep == KeepNone
	if len(dropped) > 0 {
		o.drop(dropped)
		o.isCut = !o.isOnlyHead
	}
	if o.isOnlyHead || len(dropped) > 0 {
		o.Truncated = true
	}

	if n.IsUnexpected() {
		o.countUnfinishedLine(output)
	}
	b.recount(n)
}

// fitStderr returns as much of a node's standard error as the limits allow. The result is to replace
// any standard error that the node already has.
func (b *outputBudget) fitStderr(n *Node, stderr []byte) []byte {
	b.recount(n) // the node's stream released stderr, which must not count twice

	room := max(b.bytesLeft()+len(n.Output.Stderr), minKeptPerNode)
	if len(stderr) > room {
		return utf8cut.TrimEnd(stderr[:room])
	}
	return stderr
}

// limitHeldStderr makes a stream discard the rest of the standard error that it is receiving, if
// that would not fit anyway. Otherwise each node of a fleet could hold runner.MaxStderr bytes.
func (b *outputBudget) limitHeldStderr(n *Node, st *stream) {
	b.recount(n)
	if b.bytesLeft() < 0 && len(st.filter.heldStderr()) > minKeptPerNode {
		st.filter.discardRestOfStderr()
	}
}

// bytesToKeep returns how many bytes to keep out of the next length bytes of a node's output.
func (b *outputBudget) bytesToKeep(n *Node, length int) int {
	numKept := n.Output.head.size
	switch {
	case n.Output.Bytes > int64(numKept):
		return 0 // earlier bytes were dropped, so keeping these would leave a gap
	case n.IsUnexpected() && b.isOverfull():
		return 0
	case b.keep == KeepNone:
		return min(length, maxHead-numKept)
	case b.keep == KeepAll && !n.IsUnexpected(): // no runner limits an invented node's output
		return length
	default:
		guaranteed := minKeptPerNode - numKept
		return min(length, max(0, b.bytesLeft(), guaranteed))
	}
}

// bytesLeft returns how much of MaxKeptTotal is unused. The result may be negative.
func (b *outputBudget) bytesLeft() int {
	return MaxKeptTotal - b.keptBytes - b.unexpectedBytes
}

// isOverfull reports whether unexpected nodes hold more than maxUnexpectedBytes. While they do, the
// set ignores acks from new nodes. Ignoring them cannot make the run look successful, because
// Set.limitMemory has already given up on a node by then.
func (b *outputBudget) isOverfull() bool {
	return b.unexpectedBytes > maxUnexpectedBytes
}

// recount recomputes how much memory a node holds, and adjusts keptBytes and unexpectedBytes.
func (b *outputBudget) recount(n *Node) {
	o := &n.Output
	b.keptBytes -= o.countedKept
	b.unexpectedBytes -= o.countedUnexpected

	o.countedKept = 0
	o.countedUnexpected = 0
	if n.IsUnexpected() {
		o.countedUnexpected = o.allBytesHeld()
	} else {
		o.countedKept = o.bytesKept(b.keep)
	}

	b.keptBytes += o.countedKept
	b.unexpectedBytes += o.countedUnexpected
}

// bytesKept returns how many bytes of an expected node count against MaxKeptTotal.
func (o *Output) bytesKept(keep Keep) int {
	size := len(o.Stderr)
	for _, st := range o.streams {
		size += len(st.filter.heldStderr())
	}
	if keep == KeepWithinTotal {
		size += o.head.size
	}
	return size
}

// allBytesHeld returns about how much memory the node holds, in the set and in the receivers of its
// reports.
func (o *Output) allBytesHeld() int {
	size := nodeOverhead + o.head.size + len(o.Stderr) + o.unfinishedLine + o.queuedBytes
	for _, st := range o.streams {
		size += len(st.filter.held) + len(st.filter.stderrHead)
	}
	return size
}

// drop adds output that is not kept to the hash that [Output.Sum] returns.
func (o *Output) drop(output []byte) {
	// The hash is created when the first byte is dropped, and must also cover the earlier bytes.
	// The head contains all of them, so hash it before trimming a split character from its end.
	if o.hash == nil {
		head := o.head.bytes()
		o.hash = sha256.New()
		o.hash.Write(head)
		o.head.truncate(len(utf8cut.TrimEnd(head)))
	}
	o.hash.Write(output)
}

// countUnfinishedLine updates unfinishedLine for the next bytes of the output.
func (o *Output) countUnfinishedLine(output []byte) {
	if i := bytes.LastIndexByte(output, '\n'); i >= 0 {
		o.unfinishedLine = 0
		output = output[i+1:]
	}
	o.unfinishedLine = min(o.unfinishedLine+len(output), maxUnfinishedLine)
}
