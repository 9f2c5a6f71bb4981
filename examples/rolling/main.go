// Rolling restarts a service on one node, the canary, then on a tenth of its nodes, and
// then on up to half of them at a time. It asks you before each batch, and stops if more
// than 5% of the restarts have failed.
//
// It talks to the agent at CONSUL_HTTP_ADDR. In a clone of consulexec, you can try it
// without Consul, on nodes that restart nothing:
//
//	go run ./examples/rolling -demo web
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"math"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"github.com/consulexec/consulexec"
)

// command restarts the service $1, and fails unless it answers at $2 within about ten
// seconds. Consul's own health checks are too slow for that: a service may be dead for
// ten seconds or more before its check fails.
const command = `sudo -n /usr/bin/systemctl restart "$1" &&
	curl -fsS -o /dev/null -m 5 --retry 10 --retry-delay 1 --retry-connrefused "$2"`

// commandTimeout limits the command on each node. By default, systemd gives a service
// 90 s to stop and 90 s to start. The run as a whole has no deadline, because it waits
// for a person.
const commandTimeout = 5 * time.Minute

// maxFailedPercent tolerates a few broken machines in a large fleet, but no failed canary.
const maxFailedPercent = 5

func main() {
	healthURL := flag.String("health", "http://localhost/", "the `URL` at which a healthy service answers")
	flag.Parse()
	if flag.NArg() != 1 || os.Getenv("CONSUL_HTTP_ADDR") == "" {
		fmt.Fprintln(os.Stderr, "usage: CONSUL_HTTP_ADDR=127.0.0.1:8500 rolling [flags] SERVICE")
		flag.PrintDefaults()
		os.Exit(2)
	}

	if err := run(flag.Arg(0), *healthURL); err != nil {
		log.Fatal(err)
	}
}

func run(service, healthURL string) error {
	// Otherwise the mistake would only show after the canary has been restarted.
	if !strings.HasPrefix(healthURL, "http://") && !strings.HasPrefix(healthURL, "https://") {
		return fmt.Errorf("-health=%s: want a URL that begins with http:// or https://", healthURL)
	}

	// After Ctrl-C no further node begins a restart. Those that have begun one finish it.
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()

	gate := func(ctx context.Context, next []string, soFar *consulexec.Result) error {
		if err := checkFailureRate(soFar); err != nil {
			return err
		}
		return confirm(ctx, service, next, soFar)
	}

	result, err := consulexec.Run(ctx, command,
		consulexec.WithArgs(service, healthURL),
		consulexec.WithService(service),
		consulexec.WithCommandTimeout(commandTimeout),
		consulexec.WithBatches("1", "10%", "50%"),
		consulexec.WithGate(gate),

		// By default the first failure stops a rollout, and the gate never sees it.
		consulexec.WithMaxFailures(math.MaxInt),

		// The output says why a restart has failed.
		consulexec.OnLine(func(node, line string) { fmt.Println(node, line) }),
	)
	if err != nil {
		return err
	}

	fmt.Printf("restarted %s on %d nodes\n", service, len(result.Nodes))
	return nil
}

// checkFailureRate returns an error if too many of the restarts so far have failed.
func checkFailureRate(soFar *consulexec.Result) error {
	var started, failed int
	for _, node := range soFar.Nodes {
		if node.State == consulexec.StateDown || node.State == consulexec.StateNoResponse {
			continue // it never got the job, and has restarted nothing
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
func confirm(ctx context.Context, service string, next []string, soFar *consulexec.Result) error {
	if err := soFar.Err(); err != nil {
		fmt.Println("so far:", err)
	}
	fmt.Printf("restart %s on %q? [y/N] ", service, next)

	// A read from the terminal cannot be cancelled, so it gets a goroutine of its own.
	approved := make(chan bool, 1)
	go func() {
		var answer string
		_, err := fmt.Scanln(&answer)
		approved <- err == nil && answer == "y"
	}()

	select {
	case <-ctx.Done():
		return ctx.Err()
	case yes := <-approved:
		if !yes {
			return errors.New("you did not say y")
		}
		return nil
	}
}
