package logging

import (
	"bytes"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// A blockedWriter collects what is written to it, but only once unblock is closed.
type blockedWriter struct {
	unblock chan struct{}
	written bytes.Buffer
}

func (w *blockedWriter) Write(p []byte) (int, error) {
	<-w.unblock
	return w.written.Write(p)
}

func TestBlockedLogDelaysOnceAndKeepsOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const numKept, numDropped = 1 + maxQueuedRecords, 5
		writer := &blockedWriter{unblock: make(chan struct{})}
		log := Unblocked(slog.New(slog.NewTextHandler(writer, nil)))

		start := time.Now()
		for i := range numKept + numDropped {
			log.Info("record", "n", i)
		}
		if took := time.Since(start); took != logTimeout {
			t.Errorf("logging took %v, want %v", took, logTimeout)
		}

		close(writer.unblock)
		synctest.Wait()

		// The loss is reported as soon as the blocked record has been written.
		want := []string{"n=0", fmt.Sprint("dropped=", numDropped)}
		for i := 1; i < numKept; i++ {
			want = append(want, fmt.Sprint("n=", i))
		}
		lines := strings.Split(strings.TrimSpace(writer.written.String()), "\n")
		if len(lines) != len(want) {
			t.Fatalf("%d lines were written, want %d", len(lines), len(want))
		}
		for i, line := range lines {
			if !strings.HasSuffix(line, want[i]) {
				t.Fatalf("line %d is %q, want it to end in %q", i, line, want[i])
			}
		}
	})
}
