package linediff

import "encoding/binary"

// A pair holds two indexes or offsets: x for the old text, and y for the new text.
type pair struct{ x, y int }

// plus returns p moved by n in both texts.
func (p pair) plus(n int) pair {
	return pair{x: p.x + n, y: p.y + n}
}

// A change replaces the lines between two offsets of the old text with those of the new text.
type change struct{ start, end pair }

// A changeList is a queue of changes, in the order of the texts. Two large texts can differ in
// millions of places, so the list stores a change in a few bytes. A copy of the list can be read
// without affecting the original.
type changeList struct {
	// encoded has three varints for each change: how many bytes are unchanged since the previous
	// change, how many are removed, and how many are added.
	encoded []byte

	pushed pair // the end of the last change that was pushed
	popped pair // the end of the last change that was popped
}

func (l *changeList) isEmpty() bool {
	return len(l.encoded) == 0
}

// push appends c, unless c neither removes nor adds anything.
func (l *changeList) push(c change) {
	if c.start == c.end {
		return
	}
	l.encoded = binary.AppendUvarint(l.encoded, uint64(c.start.x-l.pushed.x))
	l.encoded = binary.AppendUvarint(l.encoded, uint64(c.end.x-c.start.x))
	l.encoded = binary.AppendUvarint(l.encoded, uint64(c.end.y-c.start.y))
	l.pushed = c.end
}

// pop removes and returns the first change. The list must not be empty.
func (l *changeList) pop() change {
	unchanged := l.popLength()
	removed := l.popLength()
	added := l.popLength()

	start := l.popped.plus(unchanged)
	l.popped = pair{x: start.x + removed, y: start.y + added}
	return change{start: start, end: l.popped}
}

func (l *changeList) popLength() int {
	length, size := binary.Uvarint(l.encoded)
	l.encoded = l.encoded[size:]
	return int(length)
}
