// With the race detector, a sync.Pool drops buffers at random, so package json allocates new ones.

//go:build !race

package format

import (
	"io"
	"runtime"
	"strings"
	"testing"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/screen"
)

func TestJSONWriterDoesNotCopyTheOutput(t *testing.T) {
	const size = 16 << 20

	for _, unit := range []string{"a line\n", "\x00\xffä"} {
		node := consulexec.NodeResult{Output: []byte(strings.Repeat(unit, size/len(unit)))}
		w := newJSONWriter(&screen.Screen{Stdout: io.Discard})

		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		w.writeNode(node)
		runtime.ReadMemStats(&after)

		if allocated := after.TotalAlloc - before.TotalAlloc; allocated > size/4 {
			t.Errorf("allocated %d bytes for %d bytes of %q, want at most a quarter", allocated, size, unit)
		}
	}
}
