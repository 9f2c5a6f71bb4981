package runner

import (
	"strings"
	"testing"
)

func TestAlignStderrSplitsNoCharacter(t *testing.T) {
	const half = 32 << 10 // of a run that kept only the short file
	euros := strings.Repeat("€", half/3)

	tests := []struct {
		name string
		sent string
		want string
	}{
		{
			name: "both ends",
			sent: euros + "€"[:2] + "\n... omitting 5 bytes ...\n" + "€"[1:] + euros,
			want: euros + "\n... omitting 9 bytes ...\n" + euros,
		},
		{name: "only the beginning", sent: euros + euros + "€" + "€"[:1], want: euros + euros + "€"},
		{name: "a number in the middle", sent: "12", want: "12"},
	}
	for _, test := range tests {
		if got := string(AlignStderr([]byte(test.sent))); got != test.want {
			t.Errorf("%s: got %d bytes, want %d", test.name, len(got), len(test.want))
		}
	}
}
