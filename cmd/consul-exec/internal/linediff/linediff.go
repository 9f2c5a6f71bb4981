// Package linediff compares two texts line by line.
package linediff

import (
	"slices"
	"strconv"
	"strings"

	"github.com/rogpeppe/go-internal/diff"
)

// headerLines is the number of lines that package diff prints before the first hunk.
const headerLines = 3

// Hunks returns a unified diff of oldText and newText, without the header lines that name the
// texts. It returns "" if the texts are equal.
//
// The diff normally marks as few lines as possible. Finding such a diff can take too long if many
// hundreds of lines have moved, or were replaced by lines that both texts contain. In that case,
// Hunks returns an anchored diff, which aligns the texts only at lines that are unique in both.
// That diff is still correct, but may mark repeated lines that did not change.
func Hunks(oldText, newText string) string {
	if oldText == newText {
		return ""
	}
	oldLines := slices.Collect(strings.Lines(oldText))
	newLines := slices.Collect(strings.Lines(newText))

	// Package diff aligns the texts only at lines that are unique in both. Given two changes in a
	// series of identical lines, it would mark every line between the changes. To avoid that, make
	// each pair of common lines unique by prefixing both lines with the same numeric label.
	oldLabels := make([]int, len(oldLines))
	newLabels := make([]int, len(newLines))
	for i, common := range commonLines(oldLines, newLines) {
		oldLabels[common.x] = i + 1
		newLabels[common.y] = i + 1
	}

	labelled := diff.Diff("", addLabels(oldLines, oldLabels), "", addLabels(newLines, newLabels))
	diffLines := slices.Collect(strings.Lines(string(labelled)))
	return removeLabels(diffLines[headerLines:])
}

func addLabels(lines []string, labels []int) []byte {
	var text []byte
	for i, line := range lines {
		text = strconv.AppendInt(text, int64(labels[i]), 10)
		text = append(text, ':')
		text = append(text, line...)
	}
	return text
}

func removeLabels(diffLines []string) string {
	var hunks strings.Builder
	for _, line := range diffLines {
		switch marker := line[0]; marker {
		case ' ', '-', '+':
			_, text, _ := strings.Cut(line, ":")
			hunks.WriteByte(marker)
			hunks.WriteString(text)
		default:
			hunks.WriteString(line)
		}
	}
	return hunks.String()
}
