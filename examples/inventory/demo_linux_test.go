package main

import (
	"regexp"
	"testing"

	"github.com/consulexec/consulexec/examples/internal/exampletest"
)

// The demo really runs the command, under the runner, which needs Linux.
func TestDemoPrintsTheFactsOfThisMachine(t *testing.T) {
	t.Parallel()

	result := exampletest.StartDemo(t, exampletest.Config{}).Wait()

	result.Check(t, 0, "NODE", "KERNEL", "FREE")
	completeRow := regexp.MustCompile(`(?m)^web-\d +\d\S* +\d\S*$`)
	if got := len(completeRow.FindAllString(result.Output, -1)); got != 3 {
		t.Errorf("got %d complete rows, want 3:\n%s", got, result.Output)
	}
}
