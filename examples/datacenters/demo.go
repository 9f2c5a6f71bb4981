package main

import (
	"github.com/consulexec/consulexec/examples/internal/demo"
	"github.com/consulexec/consulexec/exectest"
)

// This file adds the flag -demo. Leave it out when you copy the example.

func init() {
	demo.Register("three embedded datacenters run the command on this machine", startDemoCluster)
}

func startDemoCluster() *exectest.Server {
	server := exectest.Node("server", exectest.ConsulServer(), exectest.ExecDisabled())
	return exectest.NewServer(
		server,
		exectest.Node("web-1"),
		exectest.Datacenter("dc2", server, exectest.Node("web-2")),
		exectest.Datacenter("dc3", server, exectest.Node("web-3")),
	)
}
