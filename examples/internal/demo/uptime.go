package demo

import (
	"context"
	"fmt"
	"os/exec"
	"time"

	"github.com/consulexec/consulexec/exectest"
)

// started is when the embedded nodes have come up.
var started = time.Now()

// Uptime is the handler of nodes whose command is uptime. It runs the command on this machine, or imitates it
// if there is no such program, as on Windows and in many containers.
func Uptime(ctx context.Context, job *exectest.Job) int {
	if _, err := exec.LookPath("uptime"); err == nil {
		return exectest.RunCommand(ctx, job)
	}

	uptime := time.Since(started).Round(time.Millisecond)
	fmt.Fprintf(job.Output, "up %v (simulated, because this machine has no uptime)\n", uptime)
	return 0
}
