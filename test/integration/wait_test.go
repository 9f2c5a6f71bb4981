package integration

import (
	"context"
	"testing"
	"time"
)

const (
	// waitTimeout is how long a test waits for something that has to happen. It is long
	// enough for a machine under load.
	waitTimeout = 2 * time.Minute

	// pollInterval keeps the polling of many parallel tests cheap.
	pollInterval = 50 * time.Millisecond
)

// waitUntil polls until condition returns true, and fails the test after waitTimeout.
// The description completes the sentence "timed out waiting until".
func waitUntil(t *testing.T, description string, condition func() bool) {
	t.Helper()
	deadline := time.Now().Add(waitTimeout)
	for !condition() {
		if time.Now().After(deadline) {
			t.Fatalf("timed out after %v waiting until %s", waitTimeout, description)
		}
		sleep(t.Context(), pollInterval)
	}
}

// waitUntilClosed is like waitUntil, for an event that closes a channel.
func waitUntilClosed(t *testing.T, description string, event <-chan struct{}) {
	t.Helper()
	select {
	case <-event:
	case <-time.After(waitTimeout):
		t.Fatalf("timed out after %v waiting until %s", waitTimeout, description)
	}
}

// sleep waits until d has passed or ctx has ended.
func sleep(ctx context.Context, d time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
}
