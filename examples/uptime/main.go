// Uptime runs `uptime` on every node of a Consul cluster, and prints each line of output with the
// name of the node that printed it.
//
// The program fails if the command fails on a node, or if a node does not respond. In a production
// cluster, some agents ignore commands, such as the Consul servers and the agent that this program
// talks to. Add the options WithoutServers and WithoutNodes to exclude those agents.
//
// By default, a client agent that is shut down cleanly leaves Consul's catalog, so the program can
// succeed without that node. To detect a missing node, add WithNodes or WithMinNodes.
//
// The program talks to the Consul agent at CONSUL_HTTP_ADDR. In a clone of the consulexec
// repository, you can try the example without Consul:
//
//	go run ./examples/uptime -demo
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

func main() {
	flag.Parse()
	if flag.NArg() > 0 || os.Getenv("CONSUL_HTTP_ADDR") == "" {
		fmt.Fprintln(os.Stderr, "usage: CONSUL_HTTP_ADDR=127.0.0.1:8500 uptime")
		flag.PrintDefaults()
		os.Exit(2)
	}

	if err := run(); err != nil {
		log.Fatal(err)
	}
}

func run() error {
	// After Ctrl-C or the deadline, Run cleans up in Consul and returns an error.
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()

	_, err := consulexec.Run(ctx, "uptime",
		consulexec.OnLine(func(node, line string) { fmt.Println(node, line) }),
		consulexec.WithoutOutput(), // the lines are printed, so the result need not keep them
	)
	return err
}
