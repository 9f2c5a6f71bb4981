package linediff

import (
	"fmt"
	"math/rand/v2"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/rogpeppe/go-internal/diff"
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
			name:    "binary, and like a header",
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
			got := hunks(new(Comparer).Compare(NewText(test.oldText), NewText(test.newText)))
			if got != test.want {
				t.Errorf("the diff of %q and %q is %q, want %q", test.oldText, test.newText, got, test.want)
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

	const maxSteps = baseSteps + stepsPerLine*6*moved
	if pairs, _ := longestCommon(hashesOf(oldLines), hashesOf(newLines), maxSteps); pairs != nil {
		t.Errorf("the search found %d lines, want it to give up", len(pairs))
	}
	if got := countAdded(t, oldLines, newLines); got != moved {
		t.Errorf("%d lines are marked as added, want %d", got, moved)
	}
}

// If all lines are unique and none has moved, there is only one shortest diff. Another
// implementation must then print the same hunks.
func TestHunksMatchThoseOfGo(t *testing.T) {
	const headerLines = 3

	random := rand.New(rand.NewPCG(3, 4))
	someLines := func() string {
		lines := slices.DeleteFunc(numberedLines(random.IntN(60), 60), func(string) bool {
			return random.IntN(10) == 0
		})
		text := strings.Join(lines, "")
		if random.IntN(4) == 0 {
			return strings.TrimSuffix(text, "\n")
		}
		return text
	}

	for range 2000 {
		oldText := someLines()
		newText := someLines()
		if oldText == newText {
			continue
		}

		theirs := string(diff.Diff("old", []byte(oldText), "new", []byte(newText)))
		want := strings.SplitN(theirs, "\n", headerLines+1)[headerLines]
		if got := hunks(new(Comparer).Compare(inBlocks(oldText, 7), inBlocks(newText, 5))); got != want {
			t.Fatalf("the diff of %q and %q is\n%s\nwant\n%s", oldText, newText, got, want)
		}
	}
}

// Tiny blocks and windows make short texts take every path that large ones take.
func FuzzHunksTurnOldTextIntoNew(f *testing.F) {
	random := rand.New(rand.NewPCG(5, 6))
	randomText := func() string {
		alphabet := "\nab\ncdefg"[:1+random.IntN(9)]
		text := make([]byte, random.IntN(300))
		for i := range text {
			text[i] = alphabet[random.IntN(len(alphabet))]
		}
		return string(text)
	}
	for range 300 {
		shared := randomText()
		f.Add(randomText()+shared, shared+randomText(), uint8(random.Uint32()), uint8(random.Uint32()))
	}

	f.Fuzz(func(t *testing.T, oldText, newText string, blockSize, windowLines uint8) {
		d := Diff{
			old: inBlocks(oldText, 1+int(blockSize%16)),
			new: inBlocks(newText, 1+int(blockSize/16)),
		}
		for _, spent := range []int{0, initialBudget} {
			d.changes = findChanges(d.old, d.new, 2+int(windowLines%32), &searcher{spent: spent})
			checkDiff(t, d)
		}
	})
}

func TestTextsLargerThanAWindowGetAShortDiff(t *testing.T) {
	const (
		smallWindow = 256
		numLines    = 20 * smallWindow
		large       = 3 * smallWindow // lines in a change that no window can span
	)

	random := rand.New(rand.NewPCG(7, 8))
	unique := numberedLines(numLines, numLines)
	equal := numberedLines(numLines, 1)
	repeated := make([]string, numLines)
	for i := range repeated {
		repeated[i] = unique[random.IntN(5)]
	}

	// Each edit changes both ends too, so that the common prefix and suffix do not solve the case.
	insert := func(lines []string, n int) []string {
		return slices.Concat([]string{"first\n"}, lines[:1000], slices.Repeat([]string{"new\n"}, n),
			lines[1000:], []string{"last\n"})
	}
	replaceEvery := func(n int, lines []string) []string {
		lines = slices.Clone(lines)
		for i := 0; i < len(lines); i += n {
			lines[i] = "changed\n"
		}
		return lines
	}

	tests := []struct {
		name               string
		oldLines, newLines []string
		extra              int // how many more lines than necessary may be marked as added
	}{
		{name: "unique lines, replacements", oldLines: unique, newLines: replaceEvery(3, unique)},
		{name: "unique lines, large insertion", oldLines: unique, newLines: insert(unique, large)},
		{name: "both", oldLines: unique, newLines: insert(replaceEvery(10, unique), large)},
		{name: "moved block", oldLines: unique, newLines: slices.Concat(unique[large:], unique[:large])},
		{name: "repeated lines, replacements", oldLines: repeated, newLines: replaceEvery(50, repeated)},
		{name: "repeated lines, large insertion", oldLines: repeated, newLines: insert(repeated, large)},
		{name: "equal lines, replacements", oldLines: equal, newLines: replaceEvery(50, equal)},
		{name: "equal lines, small insertion", oldLines: equal, newLines: insert(equal, 10)},
		{name: "excerpt", oldLines: unique, newLines: []string{unique[2000], unique[4000]}},
		{
			name:     "one line moved past equal lines",
			oldLines: slices.Insert(slices.Clone(equal), 100, "moved\n"),
			newLines: slices.Insert(slices.Clone(equal), 5000, "moved\n"),
			extra:    1, // no window contains both places, so each looks like a replacement
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			oldText := textOf(test.oldLines)
			newText := textOf(test.newLines)
			common, _ := longestCommon(hashesOf(test.oldLines), hashesOf(test.newLines), initialBudget)

			check := func(from, to Text) {
				d := Diff{old: from, new: to, changes: findChanges(from, to, smallWindow, &searcher{})}
				want := to.countLines() - len(common) + test.extra
				if got := checkDiff(t, d); got > want {
					t.Errorf("%d lines are marked as added, want at most %d", got, want)
				}
			}
			check(oldText, newText)
			check(newText, oldText)
		})
	}
}

func TestSampledAnchorsSpanALargeInsertion(t *testing.T) {
	const inserted = windowLines + 1000

	lines := numberedLines(4*sampleSize+inserted, 4*sampleSize+inserted)
	oldLines := lines[inserted:]
	newLines := append(slices.Clone(lines), "last\n")

	if got, want := countAdded(t, oldLines, newLines), inserted+1; got != want {
		t.Errorf("%d lines are marked as added, want %d", got, want)
	}
}

func TestComparisonsShareABudget(t *testing.T) {
	// No line is unique, so a search that gives up finds nothing.
	var c Comparer
	swapHalves := func(half int) (added int) {
		a := strings.Repeat("a\n", half)
		b := strings.Repeat("b\n", half)
		return checkDiff(t, c.Compare(NewText(a+b), NewText(b+a)))
	}

	c.searcher.spent = initialBudget - 1_500_000
	if got := swapHalves(1000); got != 1000 {
		t.Errorf("the first diff adds %d lines, want 1000", got)
	}
	if got := swapHalves(1000); got != 2000 {
		t.Errorf("the second diff adds %d lines, want it to give up and add 2000", got)
	}
	if got := swapHalves(100); got != 100 {
		t.Errorf("a small diff after that adds %d lines, want 100", got)
	}
}

func TestLongLinesAreNotCopied(t *testing.T) {
	const size = 4 << 20
	oldText := inBlocks(strings.Repeat("a", size), 1000)
	newText := inBlocks(strings.Repeat("b", size), 1000)

	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	printed := 0
	for part := range new(Comparer).Compare(oldText, newText).Parts() {
		printed += part.Text.Len()
	}
	runtime.ReadMemStats(&after)

	if allocated := after.TotalAlloc - before.TotalAlloc; allocated > size/10 || printed < 2*size {
		t.Errorf("a diff of %d bytes allocated %d, want both texts and at most %d",
			printed, allocated, size/10)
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

func hashesOf(lines []string) []uint64 {
	var hashes []uint64
	for hash := range hashLines(textOf(lines)) {
		hashes = append(hashes, hash)
	}
	return hashes
}

func textOf(lines []string) Text {
	return inBlocks(strings.Join(lines, ""), 1000)
}

func inBlocks(text string, blockSize int) Text {
	var blocks []string
	for block := range slices.Chunk([]byte(text), blockSize) {
		blocks = append(blocks, string(block))
	}
	return NewText(blocks...)
}

// hunks returns d as a unified diff.
func hunks(d Diff) string {
	var text strings.Builder
	for part := range d.Parts() {
		for line := range part.Text.Lines() {
			text.WriteString(part.Marker)
			text.WriteString(line)
			text.WriteByte('\n')
		}
	}
	return text.String()
}

// countAdded returns how many lines Compare marks as added, and checks the diff.
func countAdded(t *testing.T, oldLines, newLines []string) int {
	t.Helper()
	return checkDiff(t, new(Comparer).Compare(textOf(oldLines), textOf(newLines)))
}

// checkDiff checks that the hunks of d turn its old text into its new one, and that their headers
// are right. It returns how many lines are marked as added.
func checkDiff(t *testing.T, d Diff) (added int) {
	t.Helper()

	oldLines := slices.Collect(strings.Lines(d.old.String()))
	var patched []string
	next := 0 // the first of oldLines that has not been copied or removed
	for _, h := range parseHunks(hunks(d)) {
		start := max(h.oldFirst-1, 0)
		patched = append(patched, oldLines[next:start]...)
		next = start + h.oldCount

		if !slices.Equal(h.oldLines, oldLines[start:next]) {
			t.Fatalf("%q has the old lines %.20q, want %.20q", h.header, h.oldLines, oldLines[start:next])
		}
		if max(h.newFirst-1, 0) != len(patched) || h.newCount != len(h.newLines) {
			t.Fatalf("%q has %d new lines, after %d others", h.header, len(h.newLines), len(patched))
		}
		patched = append(patched, h.newLines...)
		added += h.added
	}

	patched = append(patched, oldLines[next:]...)
	if got, want := strings.Join(patched, ""), d.new.String(); got != want {
		t.Fatalf("the patched text is %.200q, want %.200q", got, want)
	}
	return added
}

type parsedHunk struct {
	header             string
	oldFirst, oldCount int
	newFirst, newCount int
	oldLines, newLines []string
	added              int
}

func parseHunks(text string) []*parsedHunk {
	var parsed []*parsedHunk
	var h *parsedHunk

	lines := slices.Collect(strings.Lines(text))
	for i, line := range lines {
		if i+1 < len(lines) && strings.HasPrefix(lines[i+1], `\ No newline`) {
			line = strings.TrimSuffix(line, "\n")
		}

		switch line[0] {
		case '@':
			h = &parsedHunk{header: line}
			fmt.Sscanf(line, "@@ -%d,%d +%d,%d @@", &h.oldFirst, &h.oldCount, &h.newFirst, &h.newCount)
			parsed = append(parsed, h)
		case ' ':
			h.oldLines = append(h.oldLines, line[1:])
			h.newLines = append(h.newLines, line[1:])
		case '-':
			h.oldLines = append(h.oldLines, line[1:])
		case '+':
			h.newLines = append(h.newLines, line[1:])
			h.added++
		}
	}
	return parsed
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
