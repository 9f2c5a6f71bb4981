package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/consulexec/consulexec/examples/internal/exampletest"
)

// This demo really runs a command of the user's choice, so its tests also hold the promises
// of package demo. The command runs under the runner, which needs Linux.

func startDemo(t *testing.T, command string) *exampletest.Process {
	t.Helper()
	return exampletest.StartDemo(t, exampletest.Config{Args: []string{"deploy-57", "web", command}})
}

func TestDemoReachesTheNodeThatComesBackAndHidesConsulsVariables(t *testing.T) {
	t.Parallel() // it waits for a retry

	result := startDemo(t, `echo "$(env | grep -c ^CONSUL_) variables"`).Wait()

	result.Check(t, 0, "web-1: 0 variables", "web-2: 0 variables", "is down", "web-3: 0 variables")
	if got := strings.Count(result.Output, "exit status 0"); got != 3 {
		t.Errorf("got %d exit statuses, want one for each of 3 nodes:\n%s", got, result.Output)
	}
}

func TestInterruptedDemoKillsItsCommands(t *testing.T) {
	t.Parallel()

	pidFile := filepath.Join(t.TempDir(), "pids")
	process := startDemo(t, fmt.Sprintf("echo $$ >>'%s'; exec sleep 600", pidFile))
	pids := waitForWords(t, pidFile, 2) // of web-1 and web-2

	process.Interrupt().Check(t, 1, "consulexec: ")

	// A process that has exited has no command line, even before it is reaped.
	for _, pid := range pids {
		commandLine, _ := os.ReadFile("/proc/" + pid + "/cmdline")
		if len(commandLine) > 0 {
			t.Errorf("process %s is still running %q, want it killed", pid, commandLine)
		}
	}
}

// waitForWords waits until a file has n words, and returns them.
func waitForWords(t *testing.T, path string, n int) []string {
	t.Helper()

	deadline := time.Now().Add(time.Minute)
	for {
		content, _ := os.ReadFile(path) // it does not exist at first
		words := strings.Fields(string(content))
		if len(words) >= n {
			return words
		}

		if time.Now().After(deadline) {
			t.Fatalf("got %q in %s, want %d words", content, path, n)
		}
		time.Sleep(20 * time.Millisecond)
	}
}
