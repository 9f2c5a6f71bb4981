// Package procgroup keeps the servers that a test starts from outliving it. A test binary runs no cleanups
// after Ctrl-C, a timeout or SIGKILL, and an agent that stays runs the commands of every local user.
//
// Linux's parent-death signal is not enough for that. Other systems lack it, and Linux clears it when a
// process changes its user or executes a program with file capabilities.
//
// On Windows, the package does nothing.
package procgroup

import (
	"os/exec"
	"testing"
)

// Isolate makes cmd start in a new [Group], which is closed when the test ends.
func Isolate(tb testing.TB, cmd *exec.Cmd) {
	tb.Helper()

	group, err := New()
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(group.Close)
	group.Add(cmd)
}
