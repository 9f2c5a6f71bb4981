package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"github.com/consulexec/consulexec/examples/internal/demo"
	"github.com/consulexec/consulexec/exectest"
)

// This file adds the flag -demo. Leave it out when you copy the example.

func init() {
	demo.Register("six embedded nodes pretend to run vmstat; two fail, one is lost and one is down",
		startDemoCluster)
}

func startDemoCluster() *exectest.Server {
	var cluster atomic.Pointer[exectest.Server] // atomic because nodes read it from their goroutines

	// The agent crashes in the middle of the command, and restarts later.
	crashes := func(ctx context.Context, job *exectest.Job) int {
		printStatistics(ctx, job, 3)
		job.KillAgent()
		time.AfterFunc(crashDuration, func() { cluster.Load().StartAgent(job.Node) })
		return 0
	}

	cluster.Store(exectest.NewServer(
		exectest.Node("web-1", exectest.Run(succeeds)),
		exectest.Node("web-2", exectest.Run(succeeds), exectest.AckAfter(time.Second)),
		exectest.Node("web-3", exectest.Run(failsHalfway)),
		exectest.Node("web-4", exectest.Run(exectest.Answer("sh: 1: vmstat: not found\n", 127))),
		exectest.Node("web-5", exectest.Run(crashes)),
		exectest.Node("web-6", exectest.Down()),
	))
	return cluster.Load()
}

// crashDuration is how long the crashed agent stays down. It exceeds the 15 s of silence after
// which a run reports a node as lost.
const crashDuration = 20 * time.Second

func succeeds(ctx context.Context, job *exectest.Job) int {
	printStatistics(ctx, job, 10)
	return 0
}

func failsHalfway(ctx context.Context, job *exectest.Job) int {
	printStatistics(ctx, job, 5)
	fmt.Fprintln(job.Stderr, "vmstat: Unable to read system stat information")
	return 1
}

// printStatistics prints a header and then a line every second, as vmstat does.
func printStatistics(ctx context.Context, job *exectest.Job, numLines int) {
	fmt.Fprintln(job.Output, " r  b    free   cache   bi   bo   in   cs us sy id")

	for range numLines {
		user := 5 + rand.N(40)
		system := 1 + rand.N(10)
		fmt.Fprintf(job.Output, "%2d  0 %7d %7d %4d %4d %4d %4d %2d %2d %2d\n",
			rand.N(4), 810000+rand.N(9000), 2400000+rand.N(9000), rand.N(20), rand.N(300),
			400+rand.N(900), 900+rand.N(2000), user, system, 100-user-system)

		select {
		case <-time.After(time.Second):
		case <-ctx.Done():
			return
		}
	}
}
