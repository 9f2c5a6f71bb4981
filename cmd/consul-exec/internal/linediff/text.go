package linediff

import (
	"iter"
	"strings"
)

// A Text is an immutable text that is stored in blocks, so that a large text never has to be copied
// into one string. A line may span any number of blocks. The zero value is an empty text.
type Text struct {
	blocks     []string
	start, end int // the text's offsets in the concatenated blocks
}

// NewText returns the concatenation of blocks, without copying them. All blocks must have the same
// length, except that the last may be shorter.
func NewText(blocks ...string) Text {
	if len(blocks) == 0 {
		return Text{}
	}
	last := len(blocks) - 1
	return Text{blocks: blocks, end: last*len(blocks[0]) + len(blocks[last])}
}

// Len returns the length of t in bytes.
func (t Text) Len() int {
	return t.end - t.start
}

// Equal reports whether t and other consist of the same bytes.
func (t Text) Equal(other Text) bool {
	return t.Len() == other.Len() && t.HasPrefix(other)
}

// HasPrefix reports whether t begins with prefix.
func (t Text) HasPrefix(prefix Text) bool {
	return commonPrefixBytes(t, prefix) == prefix.Len()
}

// Pieces yields t in pieces that are not empty, and may end anywhere in a line.
func (t Text) Pieces() iter.Seq[string] {
	return func(yield func(string) bool) {
		for rest := t; rest.Len() > 0; {
			piece := rest.firstPiece()
			if !yield(piece) {
				return
			}
			rest.start += len(piece)
		}
	}
}

// Lines yields the lines of t without their newlines. It copies only the lines that span blocks.
func (t Text) Lines() iter.Seq[string] {
	return func(yield func(string) bool) {
		for rest := t; rest.Len() > 0; {
			line := rest.firstLines(1)
			if !yield(strings.TrimSuffix(line.String(), "\n")) {
				return
			}
			rest.start = line.end
		}
	}
}

// String returns t as one string.
func (t Text) String() string {
	if t.Len() == 0 {
		return ""
	}
	if piece := t.firstPiece(); len(piece) == t.Len() {
		return piece
	}

	var text strings.Builder
	text.Grow(t.Len())
	for piece := range t.Pieces() {
		text.WriteString(piece)
	}
	return text.String()
}

// slice is like t[from:to] for a string.
func (t Text) slice(from, to int) Text {
	return Text{blocks: t.blocks, start: t.start + from, end: t.start + to}
}

// firstPiece returns the part of t that lies in its first block. t must not be empty.
func (t Text) firstPiece() string {
	blockSize := len(t.blocks[0])
	piece := t.blocks[t.start/blockSize][t.start%blockSize:]
	return piece[:min(len(piece), t.Len())]
}

// lastPiece returns the part of t that lies in its last block. t must not be empty.
func (t Text) lastPiece() string {
	blockSize := len(t.blocks[0])
	last := t.end - 1
	piece := t.blocks[last/blockSize][:last%blockSize+1]
	return piece[max(0, len(piece)-t.Len()):]
}

// endsInsideLine reports whether t has a last line that lacks its newline.
func (t Text) endsInsideLine() bool {
	return t.Len() > 0 && !strings.HasSuffix(t.lastPiece(), "\n")
}

func (t Text) countLines() int {
	count := 0
	for piece := range t.Pieces() {
		count += strings.Count(piece, "\n")
	}
	if t.endsInsideLine() {
		count++
	}
	return count
}

// firstLines returns the first n lines of t, or all of t if it has fewer.
func (t Text) firstLines(n int) Text {
	rest := t
	for n > 0 && rest.Len() > 0 {
		piece := rest.firstPiece()
		if i := strings.IndexByte(piece, '\n'); i >= 0 {
			piece = piece[:i+1]
			n--
		}
		rest.start += len(piece)
	}
	return t.slice(0, t.Len()-rest.Len())
}

// lastLines returns the last n lines of t, or all of t if it has fewer.
func (t Text) lastLines(n int) Text {
	start := t.Len()
	for ; n > 0 && start > 0; n-- {
		start = t.lineStart(start - 1)
	}
	return t.slice(start, t.Len())
}

// lineStart returns the offset after the last newline that precedes offset, or 0 if there is none.
func (t Text) lineStart(offset int) int {
	for offset > 0 {
		piece := t.slice(0, offset).lastPiece()
		offset -= len(piece)
		if i := strings.LastIndexByte(piece, '\n'); i >= 0 {
			return offset + i + 1
		}
	}
	return 0
}

// commonPrefix returns the length in bytes of the lines with which both a and b begin.
func commonPrefix(a, b Text) int {
	n := commonPrefixBytes(a, b)
	if n == a.Len() && n == b.Len() {
		return n // the last line may lack its newline
	}
	return a.lineStart(n)
}

// commonSuffix returns the length in bytes of the lines with which both a and b end.
func commonSuffix(a, b Text) int {
	n := commonSuffixBytes(a, b)
	if a.slice(0, a.Len()-n).endsInsideLine() || b.slice(0, b.Len()-n).endsInsideLine() {
		return n - a.slice(a.Len()-n, a.Len()).firstLines(1).Len()
	}
	return n
}

func commonPrefixBytes(a, b Text) int {
	common := 0
	for a.Len() > 0 && b.Len() > 0 {
		pieceA := a.firstPiece()
		pieceB := b.firstPiece()
		n := min(len(pieceA), len(pieceB))

		if pieceA[:n] != pieceB[:n] {
			for i := 0; pieceA[i] == pieceB[i]; i++ {
				common++
			}
			break
		}
		common += n
		a.start += n
		b.start += n
	}
	return common
}

func commonSuffixBytes(a, b Text) int {
	common := 0
	for a.Len() > 0 && b.Len() > 0 {
		pieceA := a.lastPiece()
		pieceB := b.lastPiece()
		n := min(len(pieceA), len(pieceB))

		// Comparing the strings would begin at the wrong end, and so read up to a whole block to
		// find a difference in the last byte.
		for i := 1; i <= n; i++ {
			if pieceA[len(pieceA)-i] != pieceB[len(pieceB)-i] {
				return common + i - 1
			}
		}
		common += n
		a.end -= n
		b.end -= n
	}
	return common
}
