package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/internal/testsupport/devcluster"
)

// The polls that are measured, by their names in the table.
const (
	pollsNone  = "none: the server is idle"
	pollsFull  = "full"
	pollsBrief = "brief"
)

const (
	healthService = "web"

	// numWatched is the size of the batch that precedes the wait.
	numWatched = 20
)

// A healthWait is the wait after one batch, in a service whose virtual nodes all stay healthy.
type healthWait struct {
	nodes    int
	duration time.Duration
}

// A waitCost is what a wait has taken, or what the server and the proxy have counted so far.
type waitCost struct {
	serverSeconds float64 // of CPU time
	requests      float64
	receivedBytes float64
}

// printHealth prints what a wait for health costs.
func printHealth(ctx context.Context, repetitions int) error {
	wait := healthWait{nodes: 3000, duration: 30 * time.Second}

	fmt.Println("| polls | server CPU | requests | received |")
	fmt.Println("|---|---:|---:|---:|")
	for _, polls := range []string{pollsFull, pollsBrief, pollsNone} {
		var serverSeconds, requests, receivedBytes []float64
		for range repetitions {
			cost, err := wait.measure(ctx, polls)
			if err != nil {
				return fmt.Errorf("%s: %w", polls, err)
			}
			serverSeconds = append(serverSeconds, cost.serverSeconds)
			requests = append(requests, cost.requests)
			receivedBytes = append(receivedBytes, cost.receivedBytes)
		}

		fmt.Printf("| %s | %.2f s | %.0f | %.1f MB |\n",
			polls, median(serverSeconds), median(requests), median(receivedBytes)/1e6)
	}
	return nil
}

// measure returns the cost from the last node's exit to the end of the run. It starts a new cluster,
// because the leader removes the virtual nodes after a minute.
func (h healthWait) measure(ctx context.Context, polls string) (_ waitCost, err error) {
	w := workload{duration: time.Second, nodes: h.nodes, service: healthService}
	cluster, err := devcluster.New(ctx, devcluster.Config{Nodes: w.clusterNodes()})
	if err != nil {
		return waitCost{}, err
	}
	defer func() { err = errors.Join(err, cluster.Close()) }()

	fleet := newVirtualFleet(w, cluster.Client(serverName))
	defer fleet.close()
	if err := fleet.register(); err != nil {
		return waitCost{}, err
	}

	proxy := newCountingProxy(cluster.Address(serverName), fleet.handleEvent)
	defer proxy.close()
	if polls == pollsFull {
		proxy.blockedPath = "/v1/catalog/services" // a brief poll needs its index
	}
	time.Sleep(warmUpTime)

	before := costSoFar(cluster, proxy)
	if polls == pollsNone {
		time.Sleep(h.duration)
	} else {
		onLastExit := func() { before = costSoFar(cluster, proxy) }
		agent := endpointAt(cluster, proxy.server.URL)
		if err := h.run(ctx, agent, fleet.names[:numWatched], onLastExit); err != nil {
			return waitCost{}, err
		}
	}
	after := costSoFar(cluster, proxy)

	return waitCost{
		serverSeconds: after.serverSeconds - before.serverSeconds,
		requests:      after.requests - before.requests,
		receivedBytes: after.receivedBytes - before.receivedBytes,
	}, nil
}

// run runs one batch through an agent, and waits for its health.
func (h healthWait) run(ctx context.Context, agent endpoint, batch []string, onLastExit func()) error {
	config := agent.config()
	defer config.Transport.CloseIdleConnections()

	client, err := api.NewClient(config)
	if err != nil {
		return err
	}

	numExits := 0
	countExits := func(e consulexec.Event) {
		if e.Type != consulexec.EventExit {
			return
		}
		numExits++
		if numExits == len(batch) {
			onLastExit()
		}
	}

	_, err = consulexec.Run(ctx, "deploy",
		consulexec.WithClient(client),
		consulexec.WithService(healthService),
		consulexec.WithNodes(batch...),
		consulexec.WithBatches("100%"),
		consulexec.WithMinHealthyTime(h.duration),
		consulexec.WithHealthyDeadline(time.Minute),
		consulexec.OnEvent(countExits),
	)
	return err
}

func costSoFar(cluster *devcluster.Cluster, proxy *countingProxy) waitCost {
	return waitCost{
		serverSeconds: serverCPUTime(cluster).Seconds(),
		requests:      float64(proxy.requests.Load()),
		receivedBytes: float64(proxy.receivedBytes.Load()),
	}
}
