package screen

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/consulexec/consulexec/cmd/consul-exec/internal/nodeset"
)

const (
	// unfinishedDelay lets the next chunk complete a line that an agent has cut in two.
	unfinishedDelay = 500 * time.Millisecond

	// unfinishedInterval limits how often a line is printed on a terminal that can't erase it.
	unfinishedInterval = 10 * time.Second

	// unfinishedMark tells a copy of a line from the output itself. Even a row that is drawn to be erased
	// stays on the screen if the user presses Enter.
	unfinishedMark = " [unfinished]"

	// ellipsis stands for the middle of a row that is too long.
	ellipsis = "..."
)

// partialSequencePattern matches the end of a text if that may be the start of a colour.
var partialSequencePattern = regexp.MustCompile(`\x1b(\(B?|\[[0-9;:]{0,64})?$`)

// An unfinishedLine is the end of a node's output that has no newline yet, such as a prompt or
// a progress bar.
type unfinishedLine struct {
	node  string
	raw   string
	since time.Time

	visible string // the cache of text

	// Only for a terminal that can't erase a line.
	printed   string
	printedAt time.Time
}

// SetUnfinished notes the unfinished line of a node, for [Screen.ShowUnfinished]. An empty
// line removes it, which has to happen before the finished line is printed.
func (s *Screen) SetUnfinished(node, line string) {
	s.mu.Lock()
	defer s.mu.Unlock()

	i := slices.IndexFunc(s.unfinished, func(u *unfinishedLine) bool { return u.node == node })
	switch {
	case i >= 0 && line == "":
		s.unfinished = slices.Delete(s.unfinished, i, i+1)
	case i >= 0:
		s.unfinished[i].raw = line
		s.unfinished[i].visible = ""
	case line != "":
		s.unfinished = append(s.unfinished, &unfinishedLine{node: node, raw: line, since: time.Now()})
	}
}

// ShowUnfinished shows the lines that have been unfinished for a moment, and has to be called
// several times a second. They appear above the progress line, and are erased with it. A terminal
// that can't erase them gets a marked copy from time to time.
func (s *Screen) ShowUnfinished() {
	s.mu.Lock()
	defer s.mu.Unlock()

	if s.progressDisabled {
		return
	}
	if s.canErase {
		s.drawProgressLocked(s.progressLine)
		return
	}

	for _, line := range s.overdueLinesLocked() {
		if time.Since(line.printedAt) < unfinishedInterval {
			continue
		}
		if text := line.text(); text != line.printed {
			line.printed = text
			line.printedAt = time.Now()
			s.printLocked(NodeName.Sprint(line.label()) + " " + text + unfinishedMark + "\n")
		}
	}
}

// overdueLinesLocked returns the lines that have been unfinished for long enough, the oldest first.
func (s *Screen) overdueLinesLocked() []*unfinishedLine {
	var lines []*unfinishedLine
	for _, line := range s.unfinished {
		if time.Since(line.since) >= unfinishedDelay {
			lines = append(lines, line)
		}
	}
	return lines
}

// unfinishedRows returns at most maxRows rows of at most the given width. If the lines need more,
// the last row counts the remaining nodes.
func unfinishedRows(lines []*unfinishedLine, maxRows, width int) []string {
	var rows []string
	for i, line := range lines {
		if len(rows) == maxRows-1 && i < len(lines)-1 {
			omitted := fmt.Sprintf("    ... and the unfinished lines of %d more nodes", len(lines)-i)
			return append(rows, Faint.Sprint(fit(omitted, width)))
		}
		if line.text() == "" {
			continue
		}

		row := fit(line.label()+" "+line.text(), width-len(unfinishedMark))
		if rest, hasLabel := strings.CutPrefix(row, line.label()); hasLabel {
			row = NodeName.Sprint(line.label()) + rest
		}
		if width > len(unfinishedMark) {
			rows = append(rows, row+Faint.Sprint(unfinishedMark))
		}
	}
	return rows
}

func (u *unfinishedLine) label() string {
	return "    " + nodeset.Escape(u.node) + ":"
}

// text returns the current version of the line, escaped and without colours.
func (u *unfinishedLine) text() string {
	if u.visible == "" {
		complete := u.raw[:len(u.raw)-PartialSequenceLength([]byte(u.raw))]
		u.visible = Escape(WithoutColors(lastVersion(complete)))
	}
	return u.visible
}

// PartialSequenceLength returns how many bytes at the end of output may be the start of a colour.
func PartialSequenceLength(output []byte) int {
	return len(partialSequencePattern.Find(output))
}

// fit makes an escaped row at most width columns wide. It omits the middle, because both ends
// of a prompt or a progress bar matter.
func fit(row string, width int) string {
	row = strings.ReplaceAll(row, "\t", " ")
	chars := []rune(row)
	if countFitting(chars, width) == len(chars) {
		return row
	}

	half := (width - len(ellipsis)) / 2
	if half <= 0 {
		return ""
	}
	head := string(chars[:countFitting(chars, half)])

	slices.Reverse(chars)
	tail := chars[:countFitting(chars, half)]
	slices.Reverse(tail)
	return head + ellipsis + string(tail)
}

// countFitting returns how many of the first characters certainly fit into width columns.
func countFitting(chars []rune, width int) int {
	for i, r := range chars {
		width -= maxColumns(r)
		if width < 0 {
			return i
		}
	}
	return len(chars)
}

// maxColumns returns the most columns that a character takes.
func maxColumns(r rune) int {
	const firstWide = '\u1100' // in Unicode's East Asian Width

	isBoxOrBlock := r >= '─' && r <= '▟' // as in progress bars
	if r < firstWide || isBoxOrBlock {
		return 1
	}
	return 2
}
