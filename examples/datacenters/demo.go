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
	uptime := exectest.Run(demo.Uptime)
	server := exectest.Node("server", exectest.ConsulServer(), exectest.ExecDisabled())
	return exectest.NewServer(
		server,
		exectest.Node("web-1", uptime),
		exectest.Datacenter("dc2", server, exectest.Node("web-2", uptime)),
		exectest.Datacenter("dc3", server, exectest.Node("web-3", uptime)),
	)
}
