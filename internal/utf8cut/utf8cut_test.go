package utf8cut

import (
	"bytes"
	"testing"
	"unicode/utf8"
)

func FuzzCutLosesOnlyTheCharacterThatItSplits(f *testing.F) {
	for _, seed := range []string{"", "abc", "aä€😀\ufffdz", "\x80\x80\x80\x80\x80", "\xf0\xf0\x9f\x98\xff"} {
		f.Add([]byte(seed))
	}

	f.Fuzz(func(t *testing.T, data []byte) {
		isText := utf8.Valid(data)
		for cut := range len(data) + 1 {
			head, tail := TrimEnd(data[:cut]), TrimStart(data[cut:])

			if !bytes.HasPrefix(data, head) || !bytes.HasSuffix(data, tail) {
				t.Fatalf("cut at %d: got %q and %q, want the two ends of %q", cut, head, tail, data)
			}
			if cut-len(head) > 3 || len(data)-cut-len(tail) > 3 {
				t.Errorf("cut at %d of %q: got %q and %q, want at most 3 bytes less", cut, data, head, tail)
			}
			if !isText {
				continue
			}

			lost := data[len(head) : len(data)-len(tail)]
			wantLost := 1
			if utf8.Valid(data[:cut]) {
				wantLost = 0
			}
			if !utf8.Valid(lost) || utf8.RuneCount(lost) != wantLost {
				t.Errorf("cut at %d of %q: lost %q, want %d whole characters", cut, data, lost, wantLost)
			}
		}
	})
}
