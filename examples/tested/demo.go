package main

import (
	"github.com/consulexec/consulexec/examples/internal/demo"
	"github.com/consulexec/consulexec/exectest"
)

// This file adds the flag -demo. Leave it out when you copy the example.

func init() {
	demo.Register("one of two embedded nodes pretends to need a reboot", startDemoCluster)
}

func startDemoCluster() *exectest.Server {
	return exectest.NewServer(
		exectest.Node("web-1", exectest.Run(exectest.Answer("yes\n", 0))),
		exectest.Node("web-2", exectest.Run(exectest.Answer("", 0))),
	)
}
