// Package lines cuts the output of nodes, which arrives in chunks of any size, into lines. Start
// reading at [Splitter].
package lines

import (
	"bytes"

	"github.com/consulexec/consulexec/internal/utf8cut"
)

// A line stays in memory until its end arrives, so without these limits, endless lines would exhaust
// the memory.
const (
	// MaxLen is the length in bytes of the longest line that a [Splitter] emits in one piece.
	MaxLen = 16 << 20

	// MaxTotal limits the unfinished lines of all nodes together. Beyond that limit, each node can
	// still hold minLen bytes, so that ordinary lines stay whole whatever other nodes print.
	MaxTotal = 256 << 20
	minLen   = 64 << 10
)

// spareBytes is how much spare capacity a [Splitter] may always keep for a node's next line.
const spareBytes = 1 << 10

// A Cut says why a line is emitted in pieces.
type Cut int

// The reasons.
const (
	NotCut    Cut = iota
	TooLong       // the line is longer than MaxLen
	OverTotal     // the unfinished lines of all nodes exceed MaxTotal
)

// A Splitter cuts each node's output into lines. A line ends with "\n" or "\r\n", and is emitted
// without that ending. If a line exceeds a limit, it is emitted in pieces, which split no UTF-8
// character. Within MaxTotal, the result does not depend on how the output was cut into chunks.
type Splitter struct {
	emit    func(node string, line []byte)
	partial map[string][]byte // for each node, the part of its current line that has not been emitted
	total   int               // the sum of their lengths

	// The limits. Tests lower them.
	maxLen   int
	maxTotal int
	minLen   int
}

// NewSplitter returns a Splitter that calls emit with each line or piece. The line is valid only
// until emit returns, and must not be modified.
func NewSplitter(emit func(node string, line []byte)) *Splitter {
	return &Splitter{
		emit:     emit,
		partial:  make(map[string][]byte),
		maxLen:   MaxLen,
		maxTotal: MaxTotal,
		minLen:   minLen,
	}
}

// Add processes the next chunk of a node's output, and emits each line or piece that the chunk
// completes. It reports whether, and why, it had to cut a line. Add neither modifies nor retains chunk.
func (s *Splitter) Add(node string, chunk []byte) Cut {
	cut := NotCut
	partial := s.partial[node]
	othersTotal := s.total - len(partial)

	for {
		text, rest, isComplete := bytes.Cut(chunk, []byte("\n"))
		partial = append(s.grow(partial, len(text)), text...)

		// A final "\r" does not count towards the length, because it is, or may become, a part of the
		// line's ending.
		for len(trimCR(partial)) > s.maxLen {
			partial = s.emitPiece(node, partial, s.maxLen)
			cut = TooLong
		}
		if !isComplete {
			break
		}

		s.emit(node, trimCR(partial))
		partial = partial[:0]
		chunk = rest
	}

	if length := len(trimCR(partial)); length > s.minLen && othersTotal+length > s.maxTotal {
		// Keep a byte, or a newline in the next chunk would add an empty line.
		partial = s.emitPiece(node, partial, length-1)
		cut = OverTotal
	}

	// Release the buffer of a long line, because the buffers of many nodes would add up.
	if cap(partial) > 2*len(partial)+spareBytes {
		partial = bytes.Clone(partial)
	}
	s.partial[node] = partial
	s.total = othersTotal + len(partial)
	return cut
}

// grow returns partial with room for n more bytes. It doubles the buffer, because append would copy a
// long line about five times.
func (s *Splitter) grow(partial []byte, n int) []byte {
	if len(partial)+n <= cap(partial) {
		return partial
	}
	return append(make([]byte, 0, min(2*len(partial), s.maxLen)+n), partial...)
}

// Flush emits the last line of a node whose output has ended without a newline, and forgets the node.
func (s *Splitter) Flush(node string) {
	partial := s.partial[node]
	delete(s.partial, node)
	s.total -= len(partial)

	if len(partial) > 0 {
		s.emit(node, partial)
	}
}

// emitPiece emits as many characters of partial as fit into maxLen bytes, and returns the rest.
func (s *Splitter) emitPiece(node string, partial []byte, maxLen int) []byte {
	piece := utf8cut.TrimEnd(partial[:maxLen])
	s.emit(node, piece)
	return append(partial[:0], partial[len(piece):]...)
}

func trimCR(line []byte) []byte {
	return bytes.TrimSuffix(line, []byte("\r"))
}
