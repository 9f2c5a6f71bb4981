//go:build long

package scenarios

import (
	"bytes"
	"context"
	"runtime"
	"testing"
	"time"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

// A callback falls behind by the whole output of a command. The run must not read all
// of it into memory. This test measures the process's heap, so it is not parallel.
func TestSlowCallbackDoesNotMakeTheRunBufferOutput(t *testing.T) {
	const total = 48 << 20

	written := make(chan struct{})
	command := func(_ context.Context, j *exectest.Job) int {
		defer close(written)
		block := bytes.Repeat([]byte("x"), 1<<20)
		for range total / len(block) {
			j.Output.Write(block)
		}
		return 0
	}

	nodes := []exectest.Option{testutil.Node("a", command)}
	testutil.Bubble(t, nodes, func(t *testing.T, srv *exectest.Server) {
		var heapBefore, heapPeak int64
		var received, measuredAt int
		onOutput := func(_ string, output []byte) {
			if received == 0 {
				<-written
				time.Sleep(time.Second) // after such a pause, the reader must expect any amount
				heapBefore = liveHeap()
			}

			received += len(output)
			if received-measuredAt > total/12 {
				measuredAt = received
				heapPeak = max(heapPeak, liveHeap())
			}
		}

		client := consulexec.WithClient(srv.Client())
		_, err := consulexec.Run(t.Context(), "x", client,
			consulexec.OnOutput(onOutput),
			consulexec.WithoutOutput(),
		)

		checkNoError(t, err)
		if received != total {
			t.Fatalf("OnOutput got %d bytes, want %d", received, total)
		}
		if grown := heapPeak - heapBefore; grown > total/3 {
			t.Errorf("the heap grew by %d bytes for %d bytes of output, want at most a third", grown, total)
		}
	})
}

// liveHeap returns the bytes on the heap after a garbage collection.
func liveHeap() int64 {
	runtime.GC()
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return int64(stats.HeapAlloc)
}
