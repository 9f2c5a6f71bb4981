package main

import (
	"fmt"

	"github.com/consulexec/consulexec/examples/internal/demo"
	"github.com/consulexec/consulexec/exectest"
)

// This file adds the flag -demo. Leave it out when you copy the example.

func init() {
	demo.Register("twelve embedded nodes pretend to restart the service web", startDemoCluster)
}

func startDemoCluster() *exectest.Server {
	web := exectest.WithService("web")
	succeeds := exectest.Run(exectest.Answer("", 0))

	// With twelve nodes, the batches have 1, 2, 6 and 3.
	var nodes []exectest.Option
	for i := range 12 {
		nodes = append(nodes, exectest.Node(fmt.Sprintf("web-%02d", i+1), web, succeeds))
	}
	return exectest.NewServer(nodes...)
}
