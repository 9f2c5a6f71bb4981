// Deploy runs a command once on every node that has a service. It retries until each of
// them has run the command, so nodes that are down get it when they are back. If the
// program is interrupted, start it again with the same ID.
//
// Try it on three embedded nodes on this machine, one of which comes back later:
//
//	go run ./examples/deploy -demo deploy-57 web 'echo deployed'
//
// Without -demo it runs on the cluster of the agent that CONSUL_HTTP_ADDR names.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
)

// idTTL is how long the deployment can be repeated. A week leaves time for repairs.
const idTTL = 7 * 24 * time.Hour

func main() {
	demo := flag.Bool("demo", false, "run on an embedded cluster, on this machine")
	timeout := flag.Duration("timeout", time.Hour, "give up after this time")
	flag.Parse()
	if flag.NArg() != 3 {
		log.Fatal("want an ID such as deploy-57, a service and a command")
	}

	d := deployment{
		id:         flag.Arg(0),
		service:    flag.Arg(1),
		command:    flag.Arg(2),
		timeout:    *timeout,
		retryDelay: time.Minute,
	}
	if err := run(*demo, d); err != nil {
		log.Fatal(err)
	}
}

func run(demo bool, d deployment) error {
	if demo {
		cluster := startDemoCluster()
		defer cluster.Close()
		d.retryDelay = 3 * time.Second
	}
	if os.Getenv("CONSUL_HTTP_ADDR") == "" {
		return errors.New("set CONSUL_HTTP_ADDR, for example to http://127.0.0.1:8500, or use -demo")
	}
	return d.deploy(context.Background())
}

// A deployment is a command that each node of a service has to run once.
type deployment struct {
	id      string
	service string
	command string

	timeout    time.Duration // for all calls together
	retryDelay time.Duration // between two calls
}

// deploy repeats the call for as long as that may reach more nodes.
func (d deployment) deploy(ctx context.Context) error {
	// A node may never come back, so the loop needs a deadline.
	ctx, cancel := context.WithTimeout(ctx, d.timeout)
	defer cancel()

	for {
		result, err := consulexec.Run(ctx, d.command,
			consulexec.WithID(d.id, idTTL),
			consulexec.WithService(d.service),
		)
		printNewExits(result)
		if !result.Retryable {
			return err
		}

		log.Printf("%v; retrying in %v", err, d.retryDelay)
		select {
		case <-time.After(d.retryDelay):
		case <-ctx.Done():
			return errors.Join(ctx.Err(), err)
		}
	}
}

// printNewExits prints the exit statuses that no earlier call has reported.
func printNewExits(result *consulexec.Result) {
	for _, node := range result.Nodes {
		if node.State == consulexec.StateExited && !node.Replayed {
			fmt.Printf("%s: exit status %d\n", node.Node, node.ExitCode)
		}
	}
}

// startDemoCluster starts three embedded nodes, and points the default client at them.
// One of them is down for the first two seconds.
func startDemoCluster() *exectest.Server {
	web := exectest.WithService("web")
	cluster := exectest.NewServer(
		exectest.Node("web-1", web),
		exectest.Node("web-2", web),
		exectest.Node("web-3", web, exectest.Down()),
	)
	time.AfterFunc(2*time.Second, func() { cluster.Start("web-3") })

	os.Setenv("CONSUL_HTTP_ADDR", cluster.URL)
	os.Setenv("CONSUL_HTTP_SSL", "false")
	fmt.Println("three embedded nodes, on this machine:")
	return cluster
}
