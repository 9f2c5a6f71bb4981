package format

import (
	"bufio"
	"slices"
	"strings"
	"testing"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/linediff"
)

func TestStoreReturnsAllOutput(t *testing.T) {
	output := []byte(strings.Repeat("0123456789\n", blockSize/3))

	for _, chunkSize := range []int{1000, blockSize, 2*blockSize + 1} {
		for _, exitsEarly := range []bool{false, true} {
			store := newOutputStore(0)
			for chunk := range slices.Chunk(output, chunkSize) {
				store.record(consulexec.Event{Type: consulexec.EventOutput, Node: "a", Output: chunk})
				if exitsEarly {
					store.record(consulexec.Event{Type: consulexec.EventExit, Node: "a"})
				}
			}

			if got := store.text("a").String(); got != string(output) {
				t.Errorf("chunks of %d, early exits %v: got %d bytes, want the %d recorded",
					chunkSize, exitsEarly, len(got), len(output))
			}
		}
	}
}

func TestLineThatSpansBlocksGetsOnePrefix(t *testing.T) {
	var got strings.Builder
	w := bufio.NewWriter(&got)
	writeWithPrefix(w, ">", linediff.NewText("abc", "d\n\n", "ef\n", "g"))
	w.Flush()

	if want := ">abcd\n>\n>ef\n>g\n"; got.String() != want {
		t.Errorf("got %q, want %q", got.String(), want)
	}
}
