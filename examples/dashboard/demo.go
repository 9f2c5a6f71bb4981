package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/examples/internal/demo"
	"github.com/consulexec/consulexec/exectest"
)

// This file adds the flag -demo. Leave it out when you copy the example.

func init() {
	demo.Register("twelve embedded nodes pretend to deploy one release after another", startDemoCluster)
}

// demoPause is long enough for the page to show each step of a rollout.
const demoPause = 5 * time.Second

// startDemoCluster starts a cluster with four finished runs, and a fifth run that waits for a node
// whose health is critical. It also starts one rollout after another in the background. The errors
// of the runs are ignored here, because the page shows how each run ended.
func startDemoCluster() *exectest.Server {
	var cluster atomic.Pointer[exectest.Server] // atomic because nodes read it from their goroutines
	pretends := exectest.Run(func(ctx context.Context, job *exectest.Job) int {
		return pretend(ctx, cluster.Load(), job)
	})

	var nodes []exectest.Option
	for i := range 12 {
		name := fmt.Sprintf("web-%02d", i+1)
		nodes = append(nodes, exectest.Node(name,
			exectest.WithService("web"), exectest.WithService("api"), pretends))
	}
	cluster.Store(exectest.NewServer(nodes...))
	client := consulexec.WithClient(cluster.Load().Client())

	ctx := context.Background()
	rollOut := func(id, command, reason string, options ...consulexec.Option) {
		consulexec.Run(ctx, command, append(options,
			client,
			consulexec.WithID(id, 24*time.Hour),
			consulexec.WithReason(reason),
			consulexec.WithService("web"),
			consulexec.WithBatches("1", "25%"),
		)...)
	}

	rollOut("certificates-12", "renew", "renew the TLS certificates")
	rollOut("kernel-6.12", "upgrade", "upgrade the kernel")

	stopsAfterTheCanary := func(ctx context.Context, _ []string, soFar *consulexec.Result) error {
		if len(soFar.Nodes) == 0 {
			return nil
		}
		_, err := consulexec.Stop(ctx, "cache-flush-7", client, consulexec.WithReason("wrong cluster"))
		return err
	}
	rollOut("cache-flush-7", "flush", "flush the page cache", consulexec.WithGate(stopsAfterTheCanary))

	// This rollout breaks its canary. The health deadline is short, so that waiting for the canary
	// does not delay the start of the demo.
	waitsForHealth := consulexec.WithMinHealthyTime(demoPause)
	rollOut("config-31", "reload", "reload the configuration", consulexec.WithDeployGroup("config"),
		waitsForHealth, consulexec.WithHealthyDeadline(time.Millisecond))
	cluster.Load().SetHealth("web-01", "web", api.HealthPassing)

	// The command of this rollout exits with status 0 on every node. However, it breaks the service
	// on web-03, so the rollout keeps waiting for health after its second batch.
	go consulexec.Run(ctx, "install",
		client,
		consulexec.WithID("api-2.4", 24*time.Hour),
		consulexec.WithReason("release 2.4 of the API"),
		consulexec.WithService("api"),
		consulexec.WithBatches("1", "25%", "33%"),
		consulexec.WithMinHealthyTime(time.Second),
		consulexec.WithHealthyDeadline(15*time.Minute),
	)

	go func() {
		for release := 57; ; release++ {
			id := fmt.Sprint("deploy-", release)
			reason := fmt.Sprint("release ", release)
			rollOut(id, "deploy", reason, waitsForHealth, consulexec.WithGate(waitBetweenBatches))
			time.Sleep(demoPause)
		}
	}()
	return cluster.Load()
}

// waitBetweenBatches stands in for a person who approves each batch after the canary.
func waitBetweenBatches(_ context.Context, _ []string, soFar *consulexec.Result) error {
	if len(soFar.Nodes) > 0 {
		time.Sleep(demoPause)
	}
	return nil
}

// pretend simulates the commands of the demo. Only "deploy" takes time, and only "upgrade" can exit
// with an error.
func pretend(ctx context.Context, cluster *exectest.Server, job *exectest.Job) int {
	switch {
	case job.Command == "upgrade" && job.Node == "web-03":
		return 100
	case job.Command == "reload":
		cluster.SetHealth(job.Node, "web", api.HealthCritical)
	case job.Command == "install" && job.Node == "web-03":
		cluster.SetHealth(job.Node, "api", api.HealthCritical)
	case job.Command == "deploy":
		select {
		case <-time.After(demoPause + rand.N(demoPause)):
		case <-ctx.Done():
		}
	}
	return 0
}
