package screen

import (
	"slices"
	"strings"
	"testing"
)

func TestPiecesAreAsLargeAsAPipeKeepsTogether(t *testing.T) {
	tests := map[string]struct{ lines, want []int }{
		"nothing":           {},
		"exactly the limit": {lines: []int{4000, 96, 1}, want: []int{4096, 1}},
		"one byte more":     {lines: []int{4000, 97, 1}, want: []int{4000, 98}},
		"long lines":        {lines: []int{4097, 5000, 1, 1, 5000}, want: []int{4097, 5000, 2, 5000}},
	}
	for name, test := range tests {
		var text string
		for _, length := range test.lines {
			text += strings.Repeat("x", length-1) + "\n"
		}

		var written string
		var got []int
		writeInPieces([]byte(text), func(piece []byte) {
			written += string(piece)
			got = append(got, len(piece))
		})

		if !slices.Equal(got, test.want) {
			t.Errorf("%s: got pieces of %v bytes, want %v", name, got, test.want)
		}
		if written != text {
			t.Errorf("%s: the pieces do not add up to the text", name)
		}
	}
}
