// Tested lists the nodes of a Consul cluster that need a reboot, which Debian and Ubuntu
// record in a file. The example is here for its test: main_test.go shows how to test a
// program of your own without Consul.
//
// It fails if a node does not respond. So on a production cluster, add WithoutServers and
// WithoutNodes for the agents that ignore commands, such as the one that it talks to.
//
// It talks to the agent at CONSUL_HTTP_ADDR. In a clone of consulexec, you can try it
// without Consul:
//
//	go run ./examples/tested -demo
package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/consulexec/consulexec"
)

// command prints "yes" if the node needs a reboot, and succeeds either way.
const command = "if test -e /run/reboot-required; then echo yes; fi"

func main() {
	flag.Parse()
	if flag.NArg() > 0 || os.Getenv("CONSUL_HTTP_ADDR") == "" {
		fmt.Fprintln(os.Stderr, "usage: CONSUL_HTTP_ADDR=127.0.0.1:8500 tested")
		flag.PrintDefaults()
		os.Exit(2)
	}

	if err := run(); err != nil {
		log.Fatal(err)
	}
}

func run() error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()

	nodes, err := nodesToReboot(ctx)
	fmt.Println("waiting for a reboot:", nodes)
	return err
}

// nodesToReboot returns the names of the nodes that need a reboot. If other nodes have
// failed or have not responded, it also returns an error that says so.
//
// The options let a test pass the client of a fake cluster.
func nodesToReboot(ctx context.Context, options ...consulexec.Option) ([]string, error) {
	result, err := consulexec.Run(ctx, command, options...)

	var names []string
	for _, node := range result.Nodes {
		if string(node.Output) == "yes\n" {
			names = append(names, node.Node)
		}
	}
	return names, err
}
