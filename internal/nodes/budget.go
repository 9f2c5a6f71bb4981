package nodes

import (
	"bytes"
	"crypto/sha256"

	"github.com/consulexec/consulexec/internal/utf8cut"
)

// Keep says how much of the nodes' output a set keeps in memory. Reports always carry all
// of it.
type Keep int

// The policies for keeping output.
const (
	KeepFirst Keep = iota // the beginning of each node's output, within the limits below
	KeepAll               // everything, but of unexpected nodes only up to maxKeptTotal
	KeepNone              // nothing but Output.Head
)

const (
	// KeepFirst keeps up to maxKeptPerNode bytes of each node. Once it holds maxKeptTotal
	// bytes, it keeps only minKeptPerNode, so that a large fleet cannot exhaust the memory
	// and each node's result still shows something.
	maxKeptPerNode = 1 << 20
	maxKeptTotal   = 256 << 20
	minKeptPerNode = 4 << 10

	// maxHead is the size of Output.Head with KeepNone: enough for an error message.
	maxHead = 512
)

// These limit the memory of unexpected nodes, whose names any agent can invent: see unexpected.go.
const (
	// nodeOverhead is about how many bytes a node takes besides its output, with the longest name.
	nodeOverhead = 4 << 10

	// maxUnfinishedLine is how many bytes OnLine and the program hold back of a line without an end.
	maxUnfinishedLine = 64 << 10

	// maxUnexpectedBytes is how much all unexpected nodes may hold. Beyond maxKeptTotal, it has room for
	// 8,000 further nodes with minKeptPerNode each, which is more than Consul recommends for a datacenter.
	maxUnexpectedBytes = maxKeptTotal + 64<<20
)

// An outputBudget decides how much output each node keeps, within the limits that all of them share.
type outputBudget struct {
	keep Keep

	// Together, these count against maxKeptTotal.
	keptBytes       int // the output that is kept of the expected nodes
	unexpectedBytes int // all that the other nodes hold
}

// store appends to a node's output. It keeps what the limits allow, and hashes the rest.
func (b *outputBudget) store(n *Node, output []byte) {
	o := &n.Output
	fits := b.bytesToKeep(n, len(output))
	kept, dropped := output[:fits], output[fits:]

	o.Bytes += int64(len(output))
	o.Head = append(o.Head, kept...)
	if len(dropped) > 0 {
		o.drop(dropped)
	}
	if b.keep != KeepNone {
		o.Kept = o.Head
	}
	if o.Bytes > int64(len(o.Kept)) {
		o.Truncated = true
	}

	if n.IsUnexpected() {
		o.countUnfinishedLine(output)
		b.recount(n)
	} else {
		b.keptBytes += len(kept)
	}
}

// storeStderr sets a node's standard error, as far as the limits allow.
func (b *outputBudget) storeStderr(n *Node, stderr []byte) {
	b.recount(n) // its stream no longer holds these bytes
	if room := b.roomInTotal(0); n.IsUnexpected() && len(stderr) > room {
		stderr = utf8cut.TrimEnd(stderr[:room])
		n.Output.Truncated = true
	}
	n.Output.Stderr = bytes.Clone(stderr)
	b.recount(n)
}

// bytesToKeep returns how many of the next length bytes of a node's output are kept.
func (b *outputBudget) bytesToKeep(n *Node, length int) int {
	numKept := len(n.Output.Head)
	switch {
	case n.Output.Bytes > int64(numKept):
		return 0 // there may be room again, but what is kept must have no gap
	case n.IsUnexpected() && b.isOverfull():
		return 0
	case b.keep == KeepNone:
		return min(length, maxHead-numKept)
	case b.keep == KeepFirst:
		return min(length, maxKeptPerNode-numKept, b.roomInTotal(numKept))
	case n.IsUnexpected():
		return min(length, b.roomInTotal(numKept)) // an invented node has no runner that limits it
	default:
		return length
	}
}

// roomInTotal returns how many more bytes maxKeptTotal allows a node that has numKept.
func (b *outputBudget) roomInTotal(numKept int) int {
	left := maxKeptTotal - b.keptBytes - b.unexpectedBytes
	guaranteed := minKeptPerNode - numKept
	return max(0, left, guaranteed)
}

// isOverfull reports whether unexpected nodes hold more memory than they may. Further ones are ignored
// then. That cannot pass for a success, because Set.limitMemory has given up on a node.
func (b *outputBudget) isOverfull() bool {
	return b.unexpectedBytes > maxUnexpectedBytes
}

// recount updates the share of a node in unexpectedBytes.
func (b *outputBudget) recount(n *Node) {
	if !n.IsUnexpected() {
		return
	}

	o := &n.Output
	size := nodeOverhead + len(o.Head) + len(o.Stderr) + o.unfinishedLine + o.queuedBytes
	for _, st := range o.streams {
		size += len(st.filter.held)
	}

	b.unexpectedBytes += size - o.countedBytes
	o.countedBytes = size
}

// drop hashes output that is beyond a limit.
func (o *Output) drop(output []byte) {
	// Hashing starts with the first byte that is dropped. Head has all before it, until it is trimmed.
	if o.hash == nil {
		o.hash = sha256.New()
		o.hash.Write(o.Head)
		o.Head = utf8cut.TrimEnd(o.Head)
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
