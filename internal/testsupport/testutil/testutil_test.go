package testutil

import (
	"slices"
	"strings"
	"testing"
)

// If it found none, the check for leaked goroutines would always pass.
func TestModuleGoroutinesFindsALeak(t *testing.T) {
	started := make(chan struct{})
	go leak(started, t.Context().Done())
	<-started

	stacks := moduleGoroutines()

	isLeak := func(stack string) bool { return strings.Contains(stack, "testutil.leak(") }
	if !slices.ContainsFunc(stacks, isLeak) {
		t.Errorf("got these stacks, want also that of leak:\n%s", strings.Join(stacks, "\n\n"))
	}
}

func leak(started chan<- struct{}, done <-chan struct{}) {
	close(started)
	<-done
}
