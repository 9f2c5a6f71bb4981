// Package lines cuts a stream of output, which arrives in chunks of any size, into
// lines. Its only type is [Splitter].
package lines

import (
	"bytes"

	"github.com/consulexec/consulexec/internal/utf8cut"
)

// MaxLen is the length in bytes of the longest line that a [Splitter] emits in one piece. A line
// stays in memory until its end arrives, so without a limit an endless line would exhaust the
// memory. The value is the default limit of bufio.Scanner.
const MaxLen = 64 << 10

// spareBytes is how much spare capacity a [Splitter] may always keep for its next line.
const spareBytes = 1 << 10

// A Splitter cuts one stream into lines. A line ends with "\n" or "\r\n", and is emitted without
// that ending. A line that is longer than [MaxLen] is emitted in pieces of that length. A piece may
// be up to three bytes shorter, so that no UTF-8 character is split. The result does not depend on
// how the stream was cut into chunks.
//
// The zero Splitter is ready for use.
type Splitter struct {
	partial []byte // the part of the current line that has not been emitted
}

// Add processes the next chunk of the stream, and calls emit with each line or piece that the chunk
// completes. The argument of emit is valid only until emit returns. Add neither modifies nor
// retains chunk.
func (s *Splitter) Add(chunk []byte, emit func(line []byte)) {
	for {
		text, rest, isComplete := bytes.Cut(chunk, []byte("\n"))
		s.partial = append(s.partial, text...)
		if !isComplete {
			break
		}
		s.emitLine(emit)
		chunk = rest
	}

	// A final "\r" does not count towards the length, because the next chunk may begin with "\n"
	// and turn it into a line ending.
	for len(trimCR(s.partial)) > MaxLen {
		s.emitPiece(emit)
	}

	// Release the buffer of a long line. There is a Splitter for each node, so large
	// buffers would add up.
	if cap(s.partial) > 2*len(s.partial)+spareBytes {
		s.partial = bytes.Clone(s.partial)
	}
}

// Flush calls emit with the last line, if the stream has ended without a newline.
func (s *Splitter) Flush(emit func(line []byte)) {
	for len(s.partial) > MaxLen {
		s.emitPiece(emit)
	}
	if len(s.partial) > 0 {
		emit(s.partial)
	}
	s.partial = nil
}

// emitLine emits the current line, whose "\n" has just arrived.
func (s *Splitter) emitLine(emit func(line []byte)) {
	s.partial = trimCR(s.partial)
	for len(s.partial) > MaxLen {
		s.emitPiece(emit)
	}

	emit(s.partial)
	s.partial = s.partial[:0]
}

// emitPiece emits as many characters of the current line as fit into MaxLen bytes.
func (s *Splitter) emitPiece(emit func(line []byte)) {
	piece := utf8cut.TrimEnd(s.partial[:MaxLen])
	emit(piece)
	s.partial = append(s.partial[:0], s.partial[len(piece):]...)
}

func trimCR(line []byte) []byte {
	return bytes.TrimSuffix(line, []byte("\r"))
}
