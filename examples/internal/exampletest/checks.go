package exampletest

import (
	"context"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/consulexec/consulexec/exectest"
)

// This file contains the checks that apply to every example.

// CheckMistakesRunNothing checks that the example prints its usage, and sends no request to Consul,
// if it is started incorrectly. The args must be valid arguments for the example.
func CheckMistakesRunNothing(t *testing.T, args ...string) {
	tests := []struct {
		name string
		args []string
		env  []string
		want []string
	}{
		{
			name: "no CONSUL_HTTP_ADDR",
			args: args,
			env:  []string{"CONSUL_HTTP_ADDR="},
			want: []string{"usage: CONSUL_HTTP_ADDR=", "-demo"},
		},
		{
			name: "one argument too many",
			args: slices.Concat(args, []string{"demo"}),
			want: []string{"usage: ", "-demo"},
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			cluster := NewCluster(t)

			result := Run(t, Config{Cluster: cluster, Args: test.args, Env: test.env})

			result.Check(t, 2, test.want...)
			CheckNoRequest(t, cluster)
		})
	}
}

// CheckNoRequest checks that no client has talked to the cluster.
func CheckNoRequest(t *testing.T, cluster *exectest.Server) {
	t.Helper()

	if requests := cluster.Requests(); len(requests) > 0 {
		t.Errorf("the cluster got %d requests, beginning with %s %s; want none",
			len(requests), requests[0].Method, requests[0].Path)
	}
}

// StartDemo starts the example with -demo. To test that the demo ignores the user's settings,
// StartDemo sets CONSUL_* variables that point at another cluster, and that would not work with the
// demo's cluster. When the test ends, StartDemo checks that the other cluster received no requests,
// and that the demo left no temporary files.
//
// config.Cluster must be nil.
func StartDemo(t *testing.T, config Config) *Process {
	t.Helper()

	tempDir := t.TempDir()
	config.Cluster = NewCluster(t)
	config.Args = slices.Concat([]string{"-demo"}, config.Args)
	config.Env = slices.Concat(config.Env, []string{
		"TMPDIR=" + tempDir,
		"CONSUL_HTTP_SSL=true",
		"CONSUL_HTTP_TOKEN_FILE=/no/such/token",
		"CONSUL_CACERT=/no/such/certificate",
		"CONSUL_NAMESPACE=production",
	})

	// Cleanups run in reverse order, so this one runs after the cleanup registered by Start has
	// ended the process.
	t.Cleanup(func() {
		CheckNoRequest(t, config.Cluster)

		files, err := os.ReadDir(tempDir)
		if err != nil || len(files) > 0 {
			t.Errorf("got the temporary files %v and the error %v, want neither", files, err)
		}
	})
	return Start(t, config)
}

// A HangingCluster consists of a Consul server and the node web-1, which has the service "web". A
// command on web-1 never exits.
type HangingCluster struct {
	Server *exectest.Server

	started chan struct{} // receives a value when the command starts
}

// NewHangingCluster starts a HangingCluster that is closed when the test ends.
func NewHangingCluster(t *testing.T) *HangingCluster {
	started := make(chan struct{}, 1)
	hang := func(ctx context.Context, job *exectest.Job) int {
		started <- struct{}{}
		return exectest.NeverExit(ctx, job)
	}

	server := NewCluster(t,
		exectest.Node("server", exectest.ConsulServer(), exectest.Run(exectest.Answer("", 0))),
		exectest.Node("web-1", exectest.WithService("web"), exectest.Run(hang)),
	)
	return &HangingCluster{Server: server, started: started}
}

// Interrupt interrupts the example once its command is running on web-1. It checks that the example
// destroyed its Consul sessions, which also deletes the job.
func (c *HangingCluster) Interrupt(t *testing.T, process *Process) Result {
	t.Helper()

	select {
	case <-c.started:
	case <-time.After(timeout):
		t.Fatalf("the command has not started on web-1; the output is:\n%s", process.Wait().Output)
	}

	result := process.Interrupt()
	if sessions := c.Server.Sessions(); len(sessions) > 0 {
		t.Errorf("got the sessions %q after Ctrl-C, want none", sessions)
	}
	return result
}

// CheckInterruptCleansUp checks that Ctrl-C ends the example's run with an error, and that
// the example cleans up in Consul. config.Cluster must be nil.
func CheckInterruptCleansUp(t *testing.T, config Config) {
	t.Helper()

	cluster := NewHangingCluster(t)
	config.Cluster = cluster.Server

	result := cluster.Interrupt(t, Start(t, config))
	result.Check(t, 1, "consulexec: ")
}
