package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/internal/testsupport/devcluster"
)

// The configurations of the agents that are compared.
const (
	defaultGossip = ""
	fastGossip    = `gossip_lan { gossip_interval = "20ms" }`
)

// gossipTimes has the median seconds that `true` takes on all nodes of a cluster.
type gossipTimes struct {
	interval string // as the server reports it
	atOnce   float64
	oneByOne float64
}

// printGossip prints how the duration of a small run depends on gossip's interval.
func printGossip(ctx context.Context, repetitions int) error {
	fmt.Println("| `gossip_interval` | five nodes at once | five batches of one |")
	fmt.Println("|---|---:|---:|")
	for _, config := range []string{defaultGossip, fastGossip} {
		times, err := measureGossip(ctx, devcluster.Nodes(1, 4), config, repetitions)
		if err != nil {
			return err
		}
		fmt.Printf("| `%s` | %.2f s | %.2f s |\n", times.interval, times.atOnce, times.oneByOne)
	}
	return nil
}

// measureGossip gives all nodes a configuration, starts them, and times runs on them.
func measureGossip(
	ctx context.Context, nodes []devcluster.Node, config string, repetitions int,
) (_ gossipTimes, err error) {
	for i := range nodes {
		nodes[i].Config = config
	}
	cluster, err := devcluster.New(ctx, devcluster.Config{Nodes: nodes})
	if err != nil {
		return gossipTimes{}, err
	}
	defer func() { err = errors.Join(err, cluster.Close()) }()

	client := cluster.Client(serverName)
	interval, err := gossipInterval(client)
	if err != nil {
		return gossipTimes{}, err
	}

	atOnce, err := timeRuns(ctx, repetitions, consulexec.WithClient(client))
	if err != nil {
		return gossipTimes{}, err
	}
	oneByOne, err := timeRuns(ctx, repetitions, consulexec.WithClient(client), consulexec.WithBatches("1"))
	if err != nil {
		return gossipTimes{}, err
	}
	return gossipTimes{interval: interval, atOnce: atOnce, oneByOne: oneByOne}, nil
}

// timeRuns returns the median seconds of several runs of `true`.
func timeRuns(ctx context.Context, repetitions int, options ...consulexec.Option) (float64, error) {
	var seconds []float64
	for range repetitions {
		// A run ends just after a round of gossip, so a fixed pause would start all runs at the same
		// point between two rounds.
		time.Sleep(warmUpTime + rand.N(maxGossipDelay))

		began := time.Now()
		if _, err := consulexec.Run(ctx, "true", options...); err != nil {
			return 0, err
		}
		seconds = append(seconds, time.Since(began).Seconds())
	}
	return median(seconds), nil
}

// gossipInterval returns the interval that an agent uses on the LAN.
func gossipInterval(agent *api.Client) (string, error) {
	var self struct {
		DebugConfig struct{ GossipLANGossipInterval string }
	}
	if _, err := agent.Raw().Query("/v1/agent/self", &self, nil); err != nil {
		return "", fmt.Errorf("read gossip's interval: %w", err)
	}
	return self.DebugConfig.GossipLANGossipInterval, nil
}
