// With the race detector, a sync.Pool drops buffers at random, so package json allocates new ones.

//go:build !race

package jsonbuilder_test

import (
	"encoding/json"
	"math/rand/v2"
	"runtime"
	"testing"

	"github.com/consulexec/consulexec"
)

// The test measures allocations, so it is not parallel.
func TestLargeBinaryOutputIsCopiedFewTimes(t *testing.T) {
	// The pieces and their concatenation, and then the buffer and the result of json.Marshal.
	const copies = 4

	random := make([]byte, 4<<20)
	rand.NewChaCha8([32]byte{}).Read(random)

	for name, output := range map[string][]byte{"random bytes": random, "NULs": make([]byte, 4<<20)} {
		result := consulexec.Result{Nodes: []consulexec.NodeResult{{Node: "a", Output: output}}}

		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		text, err := json.Marshal(result)
		runtime.ReadMemStats(&after)
		if err != nil {
			t.Fatal(err)
		}

		if got := float64(after.TotalAlloc-before.TotalAlloc) / float64(len(text)); got > copies+1 {
			t.Errorf("%s: allocated %.1f times the size of the JSON, want about %d", name, got, copies)
		}
	}
}
