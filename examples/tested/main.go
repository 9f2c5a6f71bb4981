// Tested lists the nodes of a Consul cluster that need a reboot, which Debian and Ubuntu indicate
// by creating a file. The point of this example is its test: main_test.go shows how to test your
// own program without Consul.
//
// The program fails if a node does not respond. In a production cluster, some agents ignore
// commands, such as the Consul servers and the agent that this program talks to. Add the options
// WithoutServers and WithoutNodes to exclude those agents.
//
// By default, a client agent that is shut down cleanly leaves Consul's catalog, so the program can
// succeed without that node. To detect a missing node, add WithNodes or WithMinNodes.
//
// The program talks to the Consul agent at CONSUL_HTTP_ADDR. In a clone of the consulexec
// repository, you can try the example without Consul:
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

// nodesToReboot returns the names of the nodes that need a reboot. If any node failed or did not
// respond, nodesToReboot also returns an error that says so.
//
// The options parameter lets a test pass in the client of a fake cluster.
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
