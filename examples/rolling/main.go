// Rolling restarts a service on one node, then on a tenth of all nodes, and then on up to
// half of them at a time. It asks you before each batch, and stops if more than 5 % of
// the restarts have failed.
//
// Try it on three embedded nodes on this machine, which restart nothing:
//
//	go run ./examples/rolling -demo web
//
// Without -demo it runs on the cluster of the agent that CONSUL_HTTP_ADDR names.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"math"
	"os"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
)

// command restarts the service $1, and fails unless it answers at $2 within about ten
// seconds. Consul's own health checks are too slow for that: a service may be dead for
// ten seconds or more before its check fails.
const command = `sudo -n /usr/bin/systemctl restart "$1" &&
	curl -fsS -o /dev/null -m 5 --retry 10 --retry-delay 1 --retry-connrefused "$2"`

// maxFailedPercent tolerates a few broken machines in a large fleet, but no failed canary.
const maxFailedPercent = 5

func main() {
	demo := flag.Bool("demo", false, "run on an embedded cluster, on this machine")
	healthURL := flag.String("health", "http://localhost/", "the URL at which a healthy service answers")
	flag.Parse()
	if flag.NArg() != 1 {
		log.Fatal("name the service to restart")
	}

	if err := run(*demo, flag.Arg(0), *healthURL); err != nil {
		log.Fatal(err)
	}
}

func run(demo bool, service, healthURL string) error {
	if demo {
		cluster := startDemoCluster()
		defer cluster.Close()
	}
	if os.Getenv("CONSUL_HTTP_ADDR") == "" {
		return errors.New("set CONSUL_HTTP_ADDR, for example to http://127.0.0.1:8500, or use -demo")
	}

	gate := func(_ context.Context, next []string, soFar *consulexec.Result) error {
		if err := checkFailureRate(soFar); err != nil {
			return err
		}
		return confirm(service, next, soFar)
	}

	_, err := consulexec.Run(context.Background(), command,
		consulexec.WithArgs(service, healthURL),
		consulexec.WithService(service),
		consulexec.WithBatches("1", "10%", "50%"),
		consulexec.WithGate(gate),

		// By default the first failure stops a rollout, and the gate never sees it.
		consulexec.WithMaxFailures(math.MaxInt),

		// The output says why a restart has failed.
		consulexec.OnLine(func(node, line string) { fmt.Println(node, line) }),
	)
	return err
}

// checkFailureRate returns an error if too many of the restarts so far have failed.
func checkFailureRate(soFar *consulexec.Result) error {
	var started, failed int
	for _, node := range soFar.Nodes {
		if node.State == consulexec.StateNoResponse {
			continue // it is down or silent, and has restarted nothing
		}

		started++
		if node.Err != nil {
			failed++
		}
	}

	if 100*failed > maxFailedPercent*started {
		return fmt.Errorf("more than %d%% failed", maxFailedPercent)
	}
	return nil
}

// confirm shows what has gone wrong so far, including nodes that are down. It returns an
// error unless the user approves the next batch.
func confirm(service string, next []string, soFar *consulexec.Result) error {
	if err := soFar.Err(); err != nil {
		fmt.Println("so far:", err)
	}
	fmt.Printf("restart %s on %q? [y/N] ", service, next)

	var answer string
	_, err := fmt.Scanln(&answer)
	if err != nil || answer != "y" {
		return errors.New("you did not say y")
	}
	return nil
}

// startDemoCluster starts three embedded nodes that only pretend to run commands, and
// points the default client at them.
func startDemoCluster() *exectest.Server {
	web := exectest.WithService("web")
	succeeds := exectest.Run(exectest.Answer("", 0))
	cluster := exectest.NewServer(
		exectest.Node("web-1", web, succeeds),
		exectest.Node("web-2", web, succeeds),
		exectest.Node("web-3", web, succeeds),
	)

	os.Setenv("CONSUL_HTTP_ADDR", cluster.URL)
	os.Setenv("CONSUL_HTTP_SSL", "false")
	fmt.Println("three embedded nodes, on this machine:")
	return cluster
}
