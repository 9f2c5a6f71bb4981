package linediff

// windowLines is how many lines of each text are searched at once. It bounds the memory of a search
// at a few megabytes, however many lines the texts have.
const windowLines = 1 << 16

// A matcher finds the changes between two texts, from their beginning to their end. Its searches
// compare hashes, and merely suggest where to align the texts. Only keepCommon decides that lines
// are unchanged, and it compares the bytes.
type matcher struct {
	old, new    Text
	windowLines int
	searcher    *searcher

	changes changeList
	done    pair // the offsets after the last lines that are known to be unchanged
}

// findChanges returns the changes that turn oldText into newText.
func findChanges(oldText, newText Text, windowLines int, s *searcher) changeList {
	m := matcher{old: oldText, new: newText, windowLines: windowLines, searcher: s}
	end := pair{x: oldText.Len(), y: newText.Len()}

	// The lines with which both texts begin or end need no search.
	m.keepCommon(pair{})
	m.matchUpTo(end.plus(-m.commonBefore(end)), anchorLengths)

	m.changes.push(change{start: m.done, end: end.plus(-m.commonBefore(end))})
	return m.changes
}

// matchUpTo matches the lines from m.done to the offsets end, window by window.
//
// If two windows have little in common, a change may be larger than a window. matchUpTo then splits
// the rest at anchors of the first of lengths. If lengths is empty, it continues with the windows,
// unless they are also too costly to search.
func (m *matcher) matchUpTo(end pair, lengths []anchorLength) {
	next := m.done
	if next.x >= end.x || next.y >= end.y {
		return
	}

	oldWindow := window{text: m.old.slice(0, end.x), maxLines: m.windowLines}
	newWindow := window{text: m.new.slice(0, end.y), maxLines: m.windowLines}
	isSameLength := m.old.slice(next.x, end.x).countLines() == m.new.slice(next.y, end.y).countLines()

	for next.x < end.x && next.y < end.y {
		oldWindow.moveTo(next.x)
		newWindow.moveTo(next.y)
		isLast := oldWindow.isLast() && newWindow.isLast()
		pairs, isLongest := m.searcher.commonLines(oldWindow.hashes, newWindow.hashes)

		// If lines repeat, there can be many longest subsequences. Prefer the one that pairs lines
		// at the same index, because it shows each change where it happened. If the texts continue
		// and differ in length, however, that choice could make an insertion look like a change.
		if isLast || isSameLength {
			pairs = preferInPlace(pairs, oldWindow.hashes, newWindow.hashes)
		}

		haveLittleInCommon := !isLast && len(pairs) < m.windowLines/2
		if haveLittleInCommon && len(lengths) > 0 {
			m.splitAtAnchors(end, lengths)
			return
		}

		next = m.keepTrusted(pairs, &oldWindow, &newWindow)
		if isLast || (haveLittleInCommon && !isLongest) {
			return
		}
	}
}

// keepTrusted keeps those pairs of lines that lie in the trusted parts of both windows. It returns
// the offsets at which the next windows begin. Unless both windows are the last, at least one of
// the offsets lies beyond the trusted part of its window.
func (m *matcher) keepTrusted(pairs []pair, oldWindow, newWindow *window) pair {
	trusted := pair{x: oldWindow.trustedLines(), y: newWindow.trustedLines()}
	passed := trusted // how many lines the next windows leave behind
	for _, p := range pairs {
		if p.x >= trusted.x || p.y >= trusted.y {
			passed = pair{x: min(p.x, trusted.x), y: min(p.y, trusted.y)}
			break
		}
		m.keepCommon(pair{x: oldWindow.starts[p.x], y: newWindow.starts[p.y]})
	}

	// The last window of a text retains its unpaired lines, because they may still occur in the rest
	// of the other text.
	if oldWindow.isLast() {
		passed.x = 0
	}
	if newWindow.isLast() {
		passed.y = 0
	}
	return pair{x: max(m.done.x, oldWindow.starts[passed.x]), y: max(m.done.y, newWindow.starts[passed.y])}
}

// splitAtAnchors is like matchUpTo, but aligns the texts at anchors of the first of lengths, and
// then matches the lines between the anchors.
func (m *matcher) splitAtAnchors(end pair, lengths []anchorLength) {
	start := m.done
	for _, p := range findAnchors(m.old.slice(start.x, end.x), m.new.slice(start.y, end.y), lengths[0]) {
		anchor := pair{x: start.x + p.x, y: start.y + p.y}
		m.matchUpTo(anchor, lengths[1:])
		m.keepCommon(anchor)
	}
	m.matchUpTo(end, lengths[1:])
}

// keepCommon aligns the texts at the offsets of two lines. The equal lines before and after the
// offsets count as unchanged, and any other lines since m.done as a change. keepCommon does nothing
// if m.done is already past one of the offsets.
func (m *matcher) keepCommon(at pair) {
	if at.x < m.done.x || at.y < m.done.y {
		return
	}

	after := commonPrefix(m.old.slice(at.x, m.old.Len()), m.new.slice(at.y, m.new.Len()))
	if after == 0 {
		return
	}
	m.changes.push(change{start: m.done, end: at.plus(-m.commonBefore(at))})
	m.done = at.plus(after)
}

// commonBefore returns the length of the equal lines that end at the offsets, and follow m.done.
func (m *matcher) commonBefore(at pair) int {
	return commonSuffix(m.old.slice(m.done.x, at.x), m.new.slice(m.done.y, at.y))
}
