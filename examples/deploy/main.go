// Deploy runs a command once on every node that has a service, and goes on until each of them has
// run it: those that are down get it when they are back. If it is stopped, start it again with the
// same order. Try it on three embedded nodes, on this machine, of which one comes back later:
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

func main() {
	demo := flag.Bool("demo", false, "run on an embedded cluster, on this machine")
	flag.Parse()
	if flag.NArg() != 3 {
		log.Fatal("want a name for the order, such as deploy-57, a service and a command")
	} else if err := run(*demo, flag.Arg(0), flag.Arg(1), flag.Arg(2)); err != nil {
		log.Fatal(err)
	}
}

// pause is the time between two calls.
var pause = time.Minute

func run(demo bool, order, service, command string) error {
	if demo {
		web := exectest.WithService("web")
		srv := exectest.NewServer(exectest.Node("web-1", web), exectest.Node("web-2", web), exectest.Node("web-3", web, exectest.Down()))
		defer srv.Close()
		os.Setenv("CONSUL_HTTP_ADDR", srv.URL)
		os.Setenv("CONSUL_HTTP_SSL", "false")
		fmt.Println("three embedded nodes, on this machine:")
		time.AfterFunc(2*time.Second, func() { srv.Start("web-3") })
		pause = 3 * time.Second
	} else if os.Getenv("CONSUL_HTTP_ADDR") == "" {
		return errors.New("set CONSUL_HTTP_ADDR, for example to http://127.0.0.1:8500, or use -demo")
	}
	for {
		result, err := consulexec.Run(context.Background(), command,
			consulexec.WithID(order, 7*24*time.Hour), // after a week, this ends
			consulexec.WithService(service),
		)
		for _, node := range result.Nodes {
			if !node.Replayed && node.State == consulexec.StateExited {
				fmt.Printf("%s: exit status %d\n", node.Node, node.ExitCode)
			}
		}
		if !result.Retryable {
			return err
		}
		fmt.Printf("%v\ncalling again in %v\n", err, pause)
		time.Sleep(pause)
	}
}
