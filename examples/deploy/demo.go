package main

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/consulexec/consulexec/examples/internal/demo"
	"github.com/consulexec/consulexec/exectest"
)

// This file adds the flag -demo. Leave it out when you copy the example.

func init() {
	demo.Register(
		"three embedded nodes of the service web run the command on this machine; web-3 is down at first",
		startDemoCluster)
}

func startDemoCluster() *exectest.Server {
	var cluster atomic.Pointer[exectest.Server] // the nodes use it from their own goroutines

	// web-3 comes back between the first call and the first retry.
	runAndStartWeb3 := func(ctx context.Context, job *exectest.Job) int {
		status := exectest.RunCommand(ctx, job)
		time.AfterFunc(minRetryDelay/2, func() { cluster.Load().StartAgent("web-3") })
		return status
	}

	web := exectest.WithService("web")
	cluster.Store(exectest.NewServer(
		exectest.Node("web-1", web, exectest.Run(runAndStartWeb3)),
		exectest.Node("web-2", web),
		exectest.Node("web-3", web, exectest.Down()),
	))
	return cluster.Load()
}
