package demo

import (
	"context"
	"fmt"
	"os/exec"
	"time"

	"github.com/consulexec/consulexec/exectest"
)

// started is the time from which the simulated uptime is counted.
var started = time.Now()

// Uptime is an exectest handler for nodes that receive the command uptime. It runs the command on
// this machine. If the machine has no uptime program, as on Windows and in many containers, Uptime
// simulates the output instead.
func Uptime(ctx context.Context, job *exectest.Job) int {
	if _, err := exec.LookPath("uptime"); err == nil {
		return exectest.RunCommand(ctx, job)
	}

	uptime := time.Since(started).Round(time.Millisecond)
	fmt.Fprintf(job.Output, "up %v (simulated, because this machine has no uptime)\n", uptime)
	return 0
}
