package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"os"
	"strconv"
	"sync"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/examples/internal/demo"
	"github.com/consulexec/consulexec/exectest"
)

// This file adds the flag -demo. Leave it out when you copy the example.
//
// This demo does not use demo.Register, which runs the program once, because it needs to run two
// pipelines. The demo nodes start no processes and write no files, so an interrupted demo leaves
// nothing behind.

func init() {
	flag.BoolFunc("demo", "show a good and a bad release on an embedded cluster", func(value string) error {
		enabled, err := strconv.ParseBool(value)
		if err != nil || !enabled {
			return err
		}

		if err := runDemo(context.Background()); err != nil {
			log.Fatal(err)
		}
		os.Exit(0)
		return nil
	})
}

// badRelease is the release with which the service does not start.
const badRelease = "v3"

var demoNodes = []string{"web-1", "web-2", "web-3", "web-4"}

func runDemo(ctx context.Context) error {
	if err := demo.UnsetConsulVariables(); err != nil {
		return err
	}
	cluster := newDemoCluster()
	defer cluster.server.Close()

	fmt.Println("demo: four embedded nodes have v1, and only pretend to run the script")
	fmt.Println("\ndemo: a good release")
	if err := cluster.pipeline("1", "v2", "v1").deploy(ctx); err != nil {
		return err
	}
	cluster.printReleases()

	fmt.Println("\ndemo: a bad release")
	err := cluster.pipeline("2", badRelease, "v2").deploy(ctx)
	fmt.Println(err) // this deploy is meant to fail
	cluster.printReleases()
	return nil
}

// A demoCluster is a cluster whose nodes install nothing. They merely record which release they
// were told to install.
type demoCluster struct {
	mu       sync.Mutex // needed because the nodes run in their own goroutines
	server   *exectest.Server
	releases map[string]string // keyed by node name
}

func newDemoCluster() *demoCluster {
	c := &demoCluster{releases: make(map[string]string)}

	options := []exectest.Option{exectest.WithoutURL()}
	for _, node := range demoNodes {
		c.releases[node] = "v1"
		options = append(options, exectest.Node(node, exectest.WithService("web"), exectest.Run(c.install)))
	}
	c.server = exectest.NewServer(options...)

	for _, node := range demoNodes {
		c.server.SetHealth(node, "web", api.HealthPassing) // gives the service a check
	}
	return c
}

func (c *demoCluster) pipeline(run, newRelease, oldRelease string) pipeline {
	return pipeline{
		run:        run,
		attempt:    "1",
		newRelease: newRelease,
		oldRelease: oldRelease,
		healthTime: time.Second,
		connection: []consulexec.Option{consulexec.WithClient(c.server.Client())},
	}
}

// install stands in for the script.
func (c *demoCluster) install(_ context.Context, job *exectest.Job) int {
	c.mu.Lock()
	defer c.mu.Unlock()

	release := job.Args[0]
	c.releases[job.Node] = release

	if release == badRelease {
		c.server.SetHealth(job.Node, "web", api.HealthCritical)
		fmt.Fprintln(job.Output, release, "does not start")
		return 1
	}
	c.server.SetHealth(job.Node, "web", api.HealthPassing)
	fmt.Fprintln(job.Output, release, "is serving")
	return 0
}

func (c *demoCluster) printReleases() {
	c.mu.Lock()
	defer c.mu.Unlock()

	for _, node := range demoNodes {
		fmt.Println("demo:", node, "has", c.releases[node])
	}
}
