package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/internal/testsupport/devcluster"
)

// An idleWorkload is a repeated call with an ID whose command has succeeded on all nodes.
type idleWorkload struct {
	name        string
	outputBytes int  // of each node
	replays     bool // false for WithoutReplay
}

var idleWorkloads = []idleWorkload{
	{name: "100 B", outputBytes: 100, replays: true},
	{name: "100 B, `WithoutReplay`", outputBytes: 100},
	{name: "1 MB", outputBytes: 1e6, replays: true},
	{name: "1 MB, `WithoutReplay`", outputBytes: 1e6},
}

// An idleCost is what one call has taken.
type idleCost struct {
	requests      float64
	receivedBytes float64
	raftWrites    float64 // including those of the nodes
	seconds       float64
}

// printIdle prints what a call costs that has nothing left to do.
func printIdle(ctx context.Context, repetitions int) (err error) {
	cluster, err := devcluster.New(ctx, devcluster.Config{Nodes: devcluster.Nodes(1, numRealNodes-1)})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, cluster.Close()) }()

	fmt.Println("| output of each node | requests | received | Raft writes | time |")
	fmt.Println("|---|---:|---:|---:|---:|")
	for _, w := range idleWorkloads {
		cost, err := w.measure(ctx, cluster, repetitions)
		if err != nil {
			return fmt.Errorf("%s: %w", w.name, err)
		}
		fmt.Printf("| %s | %.0f | %.3f MB | %.0f | %.0f ms |\n",
			w.name, cost.requests, cost.receivedBytes/1e6, cost.raftWrites, cost.seconds*1000)
	}
	return nil
}

// measure runs the command with a new ID, and returns the medians of several further calls.
func (w idleWorkload) measure(
	ctx context.Context, cluster *devcluster.Cluster, repetitions int,
) (idleCost, error) {
	id := rand.Text()
	if _, err := w.call(ctx, endpointAt(cluster, cluster.Address(serverName)), id); err != nil {
		return idleCost{}, fmt.Errorf("make the first call: %w", err)
	}

	var requests, receivedBytes, raftWrites, seconds []float64
	for range repetitions {
		time.Sleep(warmUpTime) // gossip is still spreading the events of the last call

		cost, err := w.measureCall(ctx, cluster, id)
		if err != nil {
			return idleCost{}, err
		}
		requests = append(requests, cost.requests)
		receivedBytes = append(receivedBytes, cost.receivedBytes)
		raftWrites = append(raftWrites, cost.raftWrites)
		seconds = append(seconds, cost.seconds)
	}

	return idleCost{
		requests:      median(requests),
		receivedBytes: median(receivedBytes),
		raftWrites:    median(raftWrites),
		seconds:       median(seconds),
	}, nil
}

// measureCall repeats the call once.
func (w idleWorkload) measureCall(
	ctx context.Context, cluster *devcluster.Cluster, id string,
) (idleCost, error) {
	proxy := newCountingProxy(cluster.Address(serverName), func(string, []byte) {})
	defer proxy.close()

	indexBefore, err := lastRaftIndex(cluster.Client(serverName))
	if err != nil {
		return idleCost{}, err
	}

	began := time.Now()
	result, err := w.call(ctx, endpointAt(cluster, proxy.server.URL), id)
	took := time.Since(began)
	if err != nil {
		return idleCost{}, err
	}
	if err := w.checkIdle(result); err != nil {
		return idleCost{}, err
	}

	indexAfter, err := lastRaftIndex(cluster.Client(serverName))
	if err != nil {
		return idleCost{}, err
	}
	return idleCost{
		requests:      float64(proxy.requests.Load()),
		receivedBytes: float64(proxy.receivedBytes.Load()),
		raftWrites:    float64(indexAfter - indexBefore),
		seconds:       took.Seconds(),
	}, nil
}

// call makes one call through an agent.
func (w idleWorkload) call(ctx context.Context, agent endpoint, id string) (*consulexec.Result, error) {
	config := agent.config()
	defer config.Transport.CloseIdleConnections()

	client, err := api.NewClient(config)
	if err != nil {
		return nil, err
	}

	options := []consulexec.Option{consulexec.WithClient(client), consulexec.WithID(id, time.Hour)}
	if !w.replays {
		options = append(options, consulexec.WithoutReplay())
	}
	return consulexec.Run(ctx, fmt.Sprintf("printf %%%ds", w.outputBytes), options...)
}

// checkIdle returns an error if a call had new results, or lacks the output that it asked for.
func (w idleWorkload) checkIdle(result *consulexec.Result) error {
	if !result.Replayed {
		return errors.New("the repeated call had new results")
	}
	for _, node := range result.Nodes {
		if w.replays && len(node.Output) != w.outputBytes {
			return fmt.Errorf("%s has replayed %d bytes, want %d", node.Node, len(node.Output), w.outputBytes)
		}
	}
	return nil
}

// lastRaftIndex returns the index of the last entry in a server's Raft log.
func lastRaftIndex(server *api.Client) (int, error) {
	var self struct{ Stats map[string]map[string]string }
	if _, err := server.Raw().Query("/v1/agent/self", &self, nil); err != nil {
		return 0, fmt.Errorf("read the Raft index: %w", err)
	}
	return strconv.Atoi(self.Stats["raft"]["last_log_index"])
}
