package testutil

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/consulexec/consulexec/exectest"
)

// Bubble runs test in a synctest bubble, with a new exectest server that has the given nodes. The
// bubble has a fake clock, so hours pass in no time. A goroutine that never ends fails the test.
func Bubble(t *testing.T, nodes []exectest.Option, test func(t *testing.T, srv *exectest.Server)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		srv := exectest.NewServer(nodes...)
		defer srv.Close()
		test(t, srv)
	})
}

// Node returns an option that adds a node to an exectest server. The node calls command instead of
// executing a job's own command.
func Node(name string, command exectest.Handler, options ...exectest.NodeOption) exectest.Option {
	return exectest.Node(name, append(slices.Clip(options), exectest.Run(command))...)
}

// Up is a command that prints "up" and exits with 0.
var Up = exectest.Answer("up\n", 0)

// Sleeps returns a command that prints nothing. It exits with 0 after d, or as soon as it is killed.
func Sleeps(d time.Duration) exectest.Handler {
	return func(ctx context.Context, _ *exectest.Job) int {
		sleep(ctx, d)
		return 0
	}
}

// Counts returns a command that prints the numbers from 0 to n-1, one line every 0.3 s.
func Counts(n int) exectest.Handler {
	return func(ctx context.Context, j *exectest.Job) int {
		for i := range n {
			fmt.Fprintln(j.Output, i)
			sleep(ctx, 300*time.Millisecond)
		}
		return 0
	}
}

// Dies returns a command that prints "begun", waits for d, and then kills its own agent.
func Dies(d time.Duration) exectest.Handler {
	return func(ctx context.Context, j *exectest.Job) int {
		fmt.Fprintln(j.Output, "begun")
		sleep(ctx, d)
		j.KillAgent()
		return 0
	}
}

// sleep waits until d has passed or ctx has ended.
func sleep(ctx context.Context, d time.Duration) {
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}
}
