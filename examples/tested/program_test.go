package main

import (
	"testing"

	"github.com/consulexec/consulexec/examples/internal/exampletest"
)

// This file has the checks that all examples share. The test to copy is in main_test.go.

func TestMain(m *testing.M) {
	exampletest.Main(m, main)
}

func TestMistakesRunNothing(t *testing.T) {
	t.Parallel()
	exampletest.CheckMistakesRunNothing(t)
}

func TestInterruptCleansUp(t *testing.T) {
	t.Parallel()
	exampletest.CheckInterruptCleansUp(t, exampletest.Config{})
}

func TestDemoListsTheNodeThatNeedsAReboot(t *testing.T) {
	t.Parallel()

	result := exampletest.StartDemo(t, exampletest.Config{}).Wait()

	result.Check(t, 0, "two embedded nodes", "waiting for a reboot: [web-1]\n")
}
