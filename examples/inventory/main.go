// Inventory collects facts from every node of a Consul cluster, and prints them as a
// table. Each node prints its facts as JSON. Standard error is kept separate, so a
// warning on a node does not break the parsing.
//
// The program fails if a node does not respond. In a production cluster, some agents ignore
// commands, such as the Consul servers and the agent that this program talks to. Add the options
// WithoutServers and WithoutNodes to exclude those agents.
//
// By default, a client agent that is shut down cleanly leaves Consul's catalog, so the program can
// succeed without that node. To detect a missing node, add WithNodes or WithMinNodes.
//
// The program talks to the Consul agent at CONSUL_HTTP_ADDR. In a clone of the consulexec
// repository, you can try the example without Consul, provided that your machine runs Linux:
//
//	go run ./examples/inventory -demo
package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"log"
	"os"
	"os/signal"
	"syscall"
	"text/tabwriter"
	"time"

	"github.com/consulexec/consulexec"
)

// command prints the facts of a node as one JSON object.
const command = `kernel=$(uname -r)
	free=$(df -h / | awk 'END {print $4}')
	printf '{"kernel": "%s", "free": "%s"}' "$kernel" "$free"`

// facts is what command prints.
type facts struct {
	Kernel string `json:"kernel"` // the kernel release, such as "6.1.0"
	Free   string `json:"free"`   // free space on the root file system, such as "12G"
}

func main() {
	flag.Parse()
	if flag.NArg() > 0 || os.Getenv("CONSUL_HTTP_ADDR") == "" {
		fmt.Fprintln(os.Stderr, "usage: CONSUL_HTTP_ADDR=127.0.0.1:8500 inventory")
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

	result, runErr := consulexec.Run(ctx, command, consulexec.WithStderr())

	// Even if the run failed, the result contains the nodes that succeeded.
	tableErr := printTable(result)
	return errors.Join(runErr, tableErr)
}

// printTable prints a row for each node that succeeded, and logs the standard error of all nodes.
// The returned error names the nodes whose output could not be parsed.
func printTable(result *consulexec.Result) error {
	table := tabwriter.NewWriter(os.Stdout, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, "NODE\tKERNEL\tFREE")

	var errs []error
	for _, node := range result.Nodes {
		if len(node.Stderr) > 0 {
			log.Printf("%s: %s", node.Node, node.Stderr)
		}
		if node.Err != nil {
			continue // the run's error already reports this node
		}

		var f facts
		if err := json.Unmarshal(node.Output, &f); err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", node.Node, err))
			continue
		}
		fmt.Fprintf(table, "%s\t%s\t%s\n", node.Node, f.Kernel, f.Free)
	}

	errs = append(errs, table.Flush())
	return errors.Join(errs...)
}
