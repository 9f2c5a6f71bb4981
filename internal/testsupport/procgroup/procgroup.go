// Package procgroup keeps the servers that a test starts from outliving the test. A test binary
// runs no cleanups after Ctrl-C, a timeout or SIGKILL. A Consul agent that was left behind would be
// a security risk, because any local user could make it run commands.
//
// Linux's parent-death signal does not solve this problem. Other systems lack it, and Linux clears
// the setting when a process changes its user or executes a program with file capabilities.
//
// On Windows, the package does nothing.
package procgroup

import (
	"os/exec"
	"testing"
)

// Isolate arranges for cmd to start in a new [Group], which is closed when the test ends.
func Isolate(tb testing.TB, cmd *exec.Cmd) {
	tb.Helper()

	group, err := New()
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(group.Close)
	group.Add(cmd)
}
