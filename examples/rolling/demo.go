package main

import (
	"context"
	"fmt"
	"sync/atomic"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec/examples/internal/demo"
	"github.com/consulexec/consulexec/exectest"
)

// This file adds the flag -demo. Leave it out when you copy the example.

func init() {
	demo.Register("twelve embedded nodes pretend to restart the service web or api", startDemoCluster)
}

func startDemoCluster() *exectest.Server {
	var cluster atomic.Pointer[exectest.Server] // atomic because nodes read it from their goroutines

	// Every restart exits with status 0, but the service api becomes critical after a restart.
	restart := func(_ context.Context, job *exectest.Job) int {
		service := job.Args[0]
		health := api.HealthPassing
		if service == "api" {
			health = api.HealthCritical
		}
		cluster.Load().SetHealth(job.Node, service, health)
		return 0
	}

	// With twelve nodes, the batch sizes are 1, 2, 6 and 3.
	var nodes []exectest.Option
	for i := range 12 {
		nodes = append(nodes, exectest.Node(fmt.Sprintf("web-%02d", i+1),
			exectest.WithService("web"), exectest.WithService("api"), exectest.Run(restart)))
	}
	cluster.Store(exectest.NewServer(nodes...))
	return cluster.Load()
}
