package screen

import (
	"slices"
	"strings"
	"testing"
)

func TestUnfinishedRowsFitTheTerminal(t *testing.T) {
	const (
		maxRows = 3
		width   = 50
	)
	tests := []struct {
		name  string
		lines []string
		want  []string
	}{
		{name: "last version", lines: []string{"\r1%\r2%\r"}, want: []string{"    a: 2%"}},
		{name: "controls", lines: []string{"\x1b[31mx\t\x1b[A"}, want: []string{`    a: x \x1b[A`}},
		{name: "half a colour", lines: []string{"1%\r\x1b[38;5"}, want: []string{"    a: 1%"}},
		{name: "nothing visible", lines: []string{"\r\x1b[m"}, want: nil},
		{
			name:  "long",
			lines: []string{"<" + strings.Repeat("█", 99) + ">"},
			want:  []string{"    a: <" + strings.Repeat("█", 15) + "..." + strings.Repeat("█", 22) + ">"},
		},
		{
			name:  "wide characters",
			lines: []string{strings.Repeat("語", 22)},
			want:  []string{"    a: " + strings.Repeat("語", 8) + "..." + strings.Repeat("語", 11)},
		},
		{
			name:  "all rows",
			lines: []string{"1", "2", "3"},
			want:  []string{"    a: 1", "    a: 2", "    a: 3"},
		},
		{
			name:  "too many",
			lines: []string{"1", "2", "3", "4"},
			want:  []string{"    a: 1", "    a: 2", "    ... and the unfinished lines of 2 more nodes"},
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			var lines []*unfinishedLine
			for _, raw := range test.lines {
				lines = append(lines, &unfinishedLine{node: "a", raw: raw})
			}

			var got []string
			for _, row := range unfinishedRows(lines, maxRows, width+len(unfinishedMark)) {
				row = strings.Replace(row, Faint.Sprint(unfinishedMark), "", 1)
				got = append(got, WithoutColors(strings.ReplaceAll(row, "\x1b[2m", "")))
			}
			if !slices.Equal(got, test.want) {
				t.Errorf("the rows are %q, want %q", got, test.want)
			}
		})
	}
}
