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
	// unfinishedDelay is how long a line must stay unfinished before it is shown. If an agent
	// merely split the line in two, the delay gives the next chunk time to complete it.
	unfinishedDelay = 500 * time.Millisecond

	// unfinishedInterval is the minimum time between copies of an unfinished line on a terminal
	// that cannot erase lines.
	unfinishedInterval = 10 * time.Second

	// unfinishedMark distinguishes a copy of an unfinished line from real output. The mark is
	// needed even on rows that will be erased, because such a row stays on the screen if the user
	// presses Enter.
	unfinishedMark = " [unfinished]"

	// ellipsis replaces the middle of a row that is too long.
	ellipsis = "..."
)

// partialSequencePattern matches what may be an incomplete colour sequence at the end of a text.
var partialSequencePattern = regexp.MustCompile(`\x1b(\(B?|\[[0-9;:]{0,64})?$`)

// maxPartialSequence is the length of the longest text that partialSequencePattern matches.
const maxPartialSequence = len("\x1b[") + 64

// An unfinishedLine is the end of a node's output that has no newline yet, such as a prompt or
// a progress bar.
type unfinishedLine struct {
	node  string
	raw   string
	since time.Time

	visible string // caches the result of the text method

	// The last copy that was printed, and when. These fields are used only if the terminal cannot
	// erase lines.
	printed   string
	printedAt time.Time
}

// SetUnfinished records the unfinished line of a node, for [Screen.ShowUnfinished] to show. An
// empty string removes the line. The caller must remove the unfinished line before printing the
// finished one.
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

// ShowUnfinished shows the lines that have been unfinished for at least unfinishedDelay. It must be
// called several times a second. The lines appear above the progress line, and are erased with it.
// If the terminal cannot erase lines, ShowUnfinished instead prints a marked copy of each line from
// time to time.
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
			s.printLocked([]byte(NodeName.Sprint(line.label()) + " " + text + unfinishedMark + "\n"))
		}
	}
}

// overdueLinesLocked returns the lines that have been unfinished for at least unfinishedDelay,
// oldest first.
func (s *Screen) overdueLinesLocked() []*unfinishedLine {
	var lines []*unfinishedLine
	for _, line := range s.unfinished {
		if time.Since(line.since) >= unfinishedDelay {
			lines = append(lines, line)
		}
	}
	return lines
}

// unfinishedRows formats lines as at most maxRows rows, each at most width columns wide. If the
// lines do not all fit, the last row says how many nodes were left out.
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

// PartialSequenceLength returns how many bytes at the end of output may be the start of an
// incomplete colour sequence.
func PartialSequenceLength(output []byte) int {
	end := output[max(0, len(output)-maxPartialSequence):]
	return len(partialSequencePattern.Find(end))
}

// fit shortens row, which must already be escaped, to at most width columns. It omits the middle,
// because both ends of a prompt or a progress bar matter.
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

// countFitting returns how many characters at the start of chars are certain to fit in width
// columns.
func countFitting(chars []rune, width int) int {
	for i, r := range chars {
		width -= maxColumns(r)
		if width < 0 {
			return i
		}
	}
	return len(chars)
}

// maxColumns returns the maximum number of columns that r can occupy on a terminal.
func maxColumns(r rune) int {
	const firstWide = '\u1100' // the first wide character, according to Unicode's East Asian Width

	isBoxOrBlock := r >= '─' && r <= '▟' // narrow characters that progress bars use
	if r < firstWide || isBoxOrBlock {
		return 1
	}
	return 2
}
