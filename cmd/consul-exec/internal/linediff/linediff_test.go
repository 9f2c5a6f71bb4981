package linediff

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"
)

func TestHunks(t *testing.T) {
	const noNewline = "\\ No newline at end of file\n"

	tests := []struct {
		name    string
		oldText string
		newText string
		want    string
	}{
		{name: "equal", oldText: "a\n", newText: "a\n", want: ""},
		{name: "from nothing", newText: "a\n", want: "@@ -0,0 +1,1 @@\n+a\n"},
		{name: "to nothing", oldText: "a\n", want: "@@ -1,1 +0,0 @@\n-a\n"},
		{
			name:    "no final newline",
			oldText: "a\n",
			newText: "a",
			want:    "@@ -1,1 +1,1 @@\n-a\n+a\n" + noNewline,
		},
		{
			name:    "binary, and like a label",
			oldText: "1:\x00\n\xff\r\n",
			newText: "1:\x00\n@@ 0:\n",
			want:    "@@ -1,2 +1,2 @@\n 1:\x00\n-\xff\r\n+@@ 0:\n",
		},
		{
			name:    "changes among equal lines",
			oldText: "ok\nok\nok\nok\n",
			newText: "bad\nok\nok\nbad\n",
			want:    "@@ -1,4 +1,4 @@\n-ok\n+bad\n ok\n ok\n-ok\n+bad\n",
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			if got := Hunks(test.oldText, test.newText); got != test.want {
				t.Errorf("Hunks(%q, %q) = %q, want %q", test.oldText, test.newText, got, test.want)
			}
		})
	}
}

func TestEveryTenthLineChanged(t *testing.T) {
	tests := []struct {
		name     string
		lines    int
		distinct int
	}{
		{name: "unique lines", lines: 1000, distinct: 1000},
		{name: "each line twice", lines: 1000, distinct: 500},
		{name: "equal lines", lines: 1000, distinct: 1},
		{name: "long, few distinct lines", lines: 100_000, distinct: 7},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			oldLines := numberedLines(test.lines, test.distinct)
			newLines := slices.Clone(oldLines)
			for i := 9; i < len(newLines); i += 10 {
				newLines[i] = "x" + newLines[i]
			}

			if got, want := countAdded(t, oldLines, newLines), test.lines/10; got != want {
				t.Errorf("%d lines are marked as added, want %d", got, want)
			}
		})
	}
}

func TestRandomTextsGetAShortestDiff(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	randomLines := func() []string {
		lines := numberedLines(random.IntN(40), 1+random.IntN(8))
		random.Shuffle(len(lines), func(i, j int) { lines[i], lines[j] = lines[j], lines[i] })
		return lines
	}

	for range 1000 {
		oldLines := randomLines()
		newLines := randomLines()

		want := len(newLines) - commonLength(oldLines, newLines)
		if got := countAdded(t, oldLines, newLines); got != want {
			t.Fatalf("from %q to %q, %d lines are marked as added, want %d", oldLines, newLines, got, want)
		}
	}
}

func TestCostlySearchGivesWayToAnAnchoredDiff(t *testing.T) {
	const moved = 3000

	oldLines := numberedLines(3*moved, 3*moved)
	newLines := slices.Concat(oldLines[moved:], oldLines[:moved])

	if pairs := commonLines(oldLines, newLines); pairs != nil {
		t.Errorf("the search has found %d lines, want it to give up", len(pairs))
	}
	if got := countAdded(t, oldLines, newLines); got != moved {
		t.Errorf("%d lines are marked as added, want %d", got, moved)
	}
}

// numberedLines returns n lines, which repeat after the given number of distinct ones.
func numberedLines(n, distinct int) []string {
	lines := make([]string, n)
	for i := range lines {
		lines[i] = strconv.Itoa(i%distinct) + "\n"
	}
	return lines
}

// countAdded returns how many lines Hunks marks as added. It checks that the hunks turn the old
// lines into the new ones.
func countAdded(t *testing.T, oldLines, newLines []string) int {
	t.Helper()

	var patched []string
	added := 0
	next := 0 // the first of oldLines that has not been copied or removed
	for line := range strings.Lines(Hunks(strings.Join(oldLines, ""), strings.Join(newLines, ""))) {
		switch line[0] {
		case '@':
			var first int
			fmt.Sscanf(line, "@@ -%d", &first)
			start := max(first-1, 0)
			patched = append(patched, oldLines[next:start]...)
			next = start
		case ' ':
			patched = append(patched, line[1:])
			next++
		case '-':
			next++
		case '+':
			patched = append(patched, line[1:])
			added++
		}
	}

	patched = append(patched, oldLines[next:]...)
	if !slices.Equal(patched, newLines) {
		t.Fatalf("the patched text is %.200q, want %.200q",
			strings.Join(patched, ""), strings.Join(newLines, ""))
	}
	return added
}

// commonLength returns the length of a longest common subsequence, by dynamic programming.
func commonLength(a, b []string) int {
	row := make([]int, len(b)+1)
	for _, line := range a {
		above := slices.Clone(row)
		for j := range b {
			row[j+1] = max(row[j], above[j+1])
			if line == b[j] {
				row[j+1] = above[j] + 1
			}
		}
	}
	return row[len(b)]
}
