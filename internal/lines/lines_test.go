package lines

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"testing"
)

// The limits of a splitter from newSmallSplitter.
const (
	smallMaxLen   = 1000
	smallMaxTotal = 2500
	smallMinLen   = 100
)

// newSmallSplitter returns a Splitter with low limits, and the lines that it has emitted for each node.
func newSmallSplitter() (*Splitter, map[string][]string) {
	lines := make(map[string][]string)
	s := NewSplitter(func(node string, line []byte) { lines[node] = append(lines[node], string(line)) })
	s.maxLen = smallMaxLen
	s.maxTotal = smallMaxTotal
	s.minLen = smallMinLen
	return s, lines
}

func TestSplitterFindsSameLinesForAnyChunkSize(t *testing.T) {
	full := strings.Repeat("x", smallMaxLen)
	chunkSizes := []int{1, 2, 3, 5, 7, 64, smallMaxLen - 1, smallMaxLen, smallMaxLen + 1, 4 * smallMaxLen}

	tests := []struct {
		name   string
		stream string
		want   []string
	}{
		{name: "empty stream", stream: "", want: nil},
		{name: "one line", stream: "a\n", want: []string{"a"}},
		{name: "two lines", stream: "a\nbc\n", want: []string{"a", "bc"}},
		{name: "no final newline", stream: "a\nbc", want: []string{"a", "bc"}},
		{name: "empty lines", stream: "\na\n\n\n", want: []string{"", "a", "", ""}},
		{name: "any bytes", stream: "caf\xc3\xa9\xff\x00\n\xc3", want: []string{"café\xff\x00", "\xc3"}},

		{name: "CRLF", stream: "a\r\n\r\nb\r\n", want: []string{"a", "", "b"}},
		{name: "CR within a line", stream: "1%\r2%\r\n", want: []string{"1%\r2%"}},
		{name: "CR before CRLF", stream: "a\r\r\n", want: []string{"a\r"}},
		{name: "CR at the end", stream: "a\r", want: []string{"a\r"}},
		{name: "CR after a newline", stream: "a\n\rb\n", want: []string{"a", "\rb"}},

		{name: "full line", stream: full + "\na\n", want: []string{full, "a"}},
		{name: "full line at the end", stream: full, want: []string{full}},
		{name: "full line and CRLF", stream: full + "\r\n\n", want: []string{full, ""}},
		{name: "CR of CRLF fills the line", stream: full[1:] + "\r\n", want: []string{full[1:]}},
		{name: "lone CR fills the line", stream: full[1:] + "\ra\n", want: []string{full[1:] + "\r", "a"}},
		{name: "full line and CR", stream: full + "\r", want: []string{full + "\r"}},
		{name: "full line, CR and text", stream: full + "\ra\n", want: []string{full, "\ra"}},
		{name: "full line, CR and CRLF", stream: full + "\r\r\n", want: []string{full, "\r"}},

		{name: "overlong line", stream: full + "abc\nd\n", want: []string{full, "abc", "d"}},
		{name: "two full pieces", stream: full + full + "\n", want: []string{full, full}},
		{name: "two full pieces and CRLF", stream: full + full + "\r\n", want: []string{full, full}},
		{name: "overlong line at the end", stream: full + full + "a", want: []string{full, full, "a"}},

		{name: "a character fills the piece", stream: full[2:] + "äb\n", want: []string{full[2:] + "ä", "b"}},
		{name: "a character crosses the limit", stream: full[3:] + "😀\n", want: []string{full[3:], "😀"}},
		{name: "such a character at the end", stream: full[1:] + "€", want: []string{full[1:], "€"}},
		{name: "half a character", stream: full[1:] + "\xe2b\n", want: []string{full[1:], "\xe2b"}},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			for _, size := range chunkSizes {
				got := splitInChunks(t, test.stream, size)
				if !slices.Equal(got, test.want) {
					t.Errorf("chunks of %d bytes: got %s, want %s", size, abridge(got), abridge(test.want))
				}
			}
		})
	}
}

func TestSplitterEmitsPiecesBeforeLineEnds(t *testing.T) {
	splitter, lines := newSmallSplitter()

	if cut := splitter.Add("a", make([]byte, smallMaxLen)); cut != NotCut {
		t.Errorf("got the cut %d at the limit, want none", cut)
	}
	if cut := splitter.Add("a", make([]byte, smallMaxLen+1)); cut != TooLong || len(lines["a"]) != 2 {
		t.Errorf("got the cut %d and %d pieces, want TooLong and 2", cut, len(lines["a"]))
	}
}

func TestUnfinishedLinesOfAllNodesShareALimit(t *testing.T) {
	long := strings.Repeat("€", 300) // the limit has room for two
	short := strings.Repeat("x", smallMinLen)
	splitter, lines := newSmallSplitter()
	add := func(node, chunk string, want Cut) {
		t.Helper()
		if got := splitter.Add(node, []byte(chunk)); got != want {
			t.Errorf("%s: got the cut %d, want %d", node, got, want)
		}
	}

	add("a", long, NotCut)
	add("b", long, NotCut)
	add("c", long+"\r", OverTotal)
	add("c", "\n", NotCut)
	for i := range 20 {
		add(fmt.Sprint("short-", i), short, NotCut)
	}
	for i := range 20 {
		splitter.Flush(fmt.Sprint("short-", i))
	}

	// A line that ends, and a node that ends, each make room for another line.
	add("a", "\n", NotCut)
	add("d", long, NotCut)
	splitter.Flush("b")
	add("e", long, NotCut)

	want := map[string][]string{"a": {long}, "b": {long}, "c": {long[3:], "€"}, "short-19": {short}}
	for node, want := range want {
		if !slices.Equal(lines[node], want) {
			t.Errorf("%s: got %s, want %s", node, abridge(lines[node]), abridge(want))
		}
	}
}

// splitInChunks feeds stream to a Splitter in chunks of this size, and returns the lines.
// It also checks that the Splitter neither changes nor keeps a chunk.
func splitInChunks(t *testing.T, stream string, size int) []string {
	t.Helper()

	splitter, lines := newSmallSplitter()
	for chunk := range slices.Chunk([]byte(stream), size) {
		original := slices.Clone(chunk)
		splitter.Add("a", chunk)
		if !bytes.Equal(chunk, original) {
			t.Fatalf("Add changed the chunk %.20q to %.20q", original, chunk)
		}
		clear(chunk) // spoils the lines if the Splitter has kept it
	}

	splitter.Flush("a")
	return lines["a"]
}

// abridge describes lines by their lengths and their beginnings.
func abridge(lines []string) string {
	var texts []string
	for _, line := range lines {
		texts = append(texts, fmt.Sprintf("%d bytes %.20q", len(line), line))
	}
	return "[" + strings.Join(texts, ", ") + "]"
}
