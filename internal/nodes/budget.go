package nodes

import (
	"bytes"
	"crypto/sha256"

	"github.com/consulexec/consulexec/internal/utf8cut"
)

// Keep says how much of the nodes' output a set keeps in memory. It does not affect reports: each
// [Report] carries its output in full.
type Keep int

// The policies for keeping output.
const (
	KeepFirst Keep = iota // the beginning of each node's output, within the limits below
	KeepAll               // everything, except that maxKeptTotal still limits unexpected nodes
	KeepNone              // nothing but Output.Head
)

const (
	// KeepFirst keeps up to maxKeptPerNode bytes of each node's output. Once the set holds
	// maxKeptTotal bytes, a node keeps more only until it has minKeptPerNode. This way a large
	// fleet cannot exhaust the memory, and each node's result still shows some output.
	maxKeptPerNode = 1 << 20
	maxKeptTotal   = 256 << 20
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

	// maxUnfinishedLine is the most bytes that OnLine and consul-exec buffer for a node while they
	// wait for the end of a line.
	maxUnfinishedLine = 64 << 10

	// maxUnexpectedBytes is how much memory all unexpected nodes together may hold. The part beyond
	// maxKeptTotal has room for 8,000 further nodes with minKeptPerNode bytes of output each. That
	// is more nodes than Consul recommends for a datacenter.
	maxUnexpectedBytes = maxKeptTotal + 64<<20
)

// An outputBudget decides how much output each node keeps, within the limits that all of them share.
type outputBudget struct {
	keep Keep

	// Together, these count against maxKeptTotal.
	keptBytes       int // the output that is kept for expected nodes
	unexpectedBytes int // all memory that unexpected nodes hold; see recount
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
	b.recount(n) // the node's stream released stderr, which must not count twice
	if room := b.roomInTotal(0); n.IsUnexpected() && len(stderr) > room {
		stderr = utf8cut.TrimEnd(stderr[:room])
		n.Output.Truncated = true
	}
	n.Output.Stderr = bytes.Clone(stderr)
	b.recount(n)
}

// bytesToKeep returns how many bytes to keep out of the next length bytes of a node's output.
func (b *outputBudget) bytesToKeep(n *Node, length int) int {
	numKept := len(n.Output.Head)
	switch {
	case n.Output.Bytes > int64(numKept):
		return 0 // earlier bytes were dropped, so keeping these would leave a gap
	case n.IsUnexpected() && b.isOverfull():
		return 0
	case b.keep == KeepNone:
		return min(length, maxHead-numKept)
	case b.keep == KeepFirst:
		return min(length, maxKeptPerNode-numKept, b.roomInTotal(numKept))
	case n.IsUnexpected():
		return min(length, b.roomInTotal(numKept)) // no runner limits an invented node's output
	default:
		return length
	}
}

// roomInTotal returns how many more bytes a node may keep under maxKeptTotal, if it already keeps
// numKept bytes. The node may reach minKeptPerNode even if the total is used up.
func (b *outputBudget) roomInTotal(numKept int) int {
	left := maxKeptTotal - b.keptBytes - b.unexpectedBytes
	guaranteed := minKeptPerNode - numKept
	return max(0, left, guaranteed)
}

// isOverfull reports whether unexpected nodes hold more than maxUnexpectedBytes. While they do, the
// set ignores acks from new nodes. Ignoring them cannot make the run look successful, because
// Set.limitMemory has already given up on a node by then.
func (b *outputBudget) isOverfull() bool {
	return b.unexpectedBytes > maxUnexpectedBytes
}

// recount recomputes how much memory an unexpected node holds, and adjusts unexpectedBytes. It does
// nothing for an expected node.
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

// drop adds output that is not kept to the hash that [Output.Sum] returns.
func (o *Output) drop(output []byte) {
	// The hash is created when the first byte is dropped, and must also cover the earlier bytes.
	// Head contains all of them, so hash Head before trimming a split character from its end.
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
