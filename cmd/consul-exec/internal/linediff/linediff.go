// Package linediff compares two texts line by line. It takes time in proportion to the size of the
// texts, and does not copy them.
//
// Start reading at [Comparer.Compare]. A matcher (match.go) finds the changes, by sliding a window over each
// text and searching the two windows for common lines (common.go). This file turns the changes into
// a unified diff.
package linediff

import (
	"fmt"
	"iter"
)

// contextLines is how many unchanged lines a hunk shows before and after its changes.
const contextLines = 3

var noNewlineNote = NewText("\\ No newline at end of file\n")

// A Diff holds the differences between two texts.
type Diff struct {
	old, new Text
	changes  changeList
}

// A Comparer compares texts. Its comparisons share a budget of time, so that thousands of difficult
// ones take hardly longer than a few. The zero value is ready to use.
type Comparer struct {
	searcher searcher
}

// Compare returns the differences between two texts.
//
// The diff normally marks as few lines as possible. It is always correct, but may mark lines that
// did not change in two cases:
//
//   - Hundreds of lines have moved, or were replaced by lines that both texts contain. If finding
//     the shortest diff takes too long, Compare aligns the texts only at lines that are unique in
//     both.
//   - The changes are spread over more than 65,536 lines. Compare looks at no more than that many
//     lines at once.
func (c *Comparer) Compare(oldText, newText Text) Diff {
	c.searcher.spent -= budgetPerDiff
	return Diff{old: oldText, new: newText, changes: findChanges(oldText, newText, windowLines, &c.searcher)}
}

// A Part is a series of lines in a unified diff.
type Part struct {
	// Marker precedes each line. It is " " for unchanged lines, "-" for removed lines and "+" for
	// added lines. It is empty for the header of a hunk, and for the note on a missing newline.
	Marker string

	// Text contains the lines. The last one may lack its newline.
	Text Text
}

// Parts yields a unified diff, without the header lines that name the texts. It yields nothing if
// the texts are equal.
func (d Diff) Parts() iter.Seq[Part] {
	return func(yield func(Part) bool) {
		var offset pair      // the start of the previous hunk
		var linesBefore pair // how many lines precede offset

		for rest := d.changes; !rest.isEmpty(); {
			h := d.popHunk(&rest)
			linesBefore.x += d.old.slice(offset.x, h.start.x).countLines()
			linesBefore.y += d.new.slice(offset.y, h.start.y).countLines()
			offset = h.start

			if !yield(d.header(h, linesBefore)) || !d.yieldLines(h, yield) {
				return
			}
		}
	}
}

// A hunk is a series of changes that are close together.
type hunk struct {
	start, end pair       // these offsets include the context
	changes    changeList // begins with the hunk's changes
	numChanges int
}

// popHunk removes the changes of the first hunk from a list that is not empty.
func (d Diff) popHunk(changes *changeList) hunk {
	h := hunk{changes: *changes, numChanges: 1}
	first := changes.pop()

	last := first
	for !changes.isEmpty() {
		rest := *changes
		next := rest.pop()

		// A new hunk begins if the unchanged lines suffice as context for both hunks.
		unchanged := d.old.slice(last.end.x, next.start.x)
		if unchanged.firstLines(2*contextLines-1).Len() < unchanged.Len() {
			break
		}
		*changes = rest
		last = next
		h.numChanges++
	}

	before := d.old.slice(0, first.start.x).lastLines(contextLines)
	after := d.old.slice(last.end.x, d.old.Len()).firstLines(contextLines)
	h.start = first.start.plus(-before.Len())
	h.end = last.end.plus(after.Len())
	return h
}

func (d Diff) header(h hunk, linesBefore pair) Part {
	oldRange := lineRange(linesBefore.x, d.old.slice(h.start.x, h.end.x).countLines())
	newRange := lineRange(linesBefore.y, d.new.slice(h.start.y, h.end.y).countLines())
	return Part{Text: NewText("@@ -" + oldRange + " +" + newRange + " @@\n")}
}

// lineRange formats a range for the header of a hunk. An empty range is named after the line that
// precedes it.
func lineRange(linesBefore, count int) string {
	if count == 0 {
		return fmt.Sprintf("%d,0", linesBefore)
	}
	return fmt.Sprintf("%d,%d", linesBefore+1, count)
}

// yieldLines yields the lines of a hunk. It returns false as soon as yield does.
func (d Diff) yieldLines(h hunk, yield func(Part) bool) bool {
	yieldPart := func(marker string, text Text) bool {
		if text.Len() == 0 {
			return true
		}
		if !yield(Part{Marker: marker, Text: text}) {
			return false
		}
		return !text.endsInsideLine() || yield(Part{Text: noNewlineNote})
	}

	done := h.start.x
	for range h.numChanges {
		c := h.changes.pop()
		wantsMore := yieldPart(" ", d.old.slice(done, c.start.x)) &&
			yieldPart("-", d.old.slice(c.start.x, c.end.x)) &&
			yieldPart("+", d.new.slice(c.start.y, c.end.y))
		if !wantsMore {
			return false
		}
		done = c.end.x
	}
	return yieldPart(" ", d.old.slice(done, h.end.x))
}
