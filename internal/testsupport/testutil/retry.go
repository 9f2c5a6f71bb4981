package testutil

import (
	"sync/atomic"
	"testing"
)

// maxRetries allows for a slow moment or two on a busy machine.
const maxRetries = 2

// A RetryBudget allows two retries to a test and all its subtests together. If each had its own, they would
// hide a bug that strikes only now and then. The zero value is ready, and safe for concurrent use.
type RetryBudget struct {
	used atomic.Int32
}

// Take takes a retry for this reason, or fails the test at once if none is left.
func (b *RetryBudget) Take(t *testing.T, reason string) {
	t.Helper()

	if b.used.Add(1) > maxRetries {
		t.Fatalf("the test has used its %d retries: %s", maxRetries, reason)
	}
	t.Logf("retrying: %s", reason)
}
