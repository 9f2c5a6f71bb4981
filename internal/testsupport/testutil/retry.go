package testutil

import (
	"sync/atomic"
	"testing"
)

// maxRetries allows for a busy machine that is too slow once or twice.
const maxRetries = 2

// A RetryBudget allows a test and all its subtests two retries in total. If each subtest had its
// own retries, they would hide an intermittent bug. The zero value is ready to use, and a
// RetryBudget is safe for concurrent use.
type RetryBudget struct {
	used atomic.Int32
}

// Take uses up one retry and logs the reason. If no retry is left, it fails the test at once.
func (b *RetryBudget) Take(t *testing.T, reason string) {
	t.Helper()

	if b.used.Add(1) > maxRetries {
		t.Fatalf("the test has used its %d retries: %s", maxRetries, reason)
	}
	t.Logf("retrying: %s", reason)
}
