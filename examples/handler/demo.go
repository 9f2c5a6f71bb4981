package main

import (
	"os"

	"github.com/consulexec/consulexec/examples/internal/demo"
	"github.com/consulexec/consulexec/exectest"
)

// This file adds the flag -demo. Leave it out when you copy the example.

func init() {
	demo.Register(`four embedded nodes pretend to deploy the service web; the token is "demo"`,
		startDemoCluster)
}

func startDemoCluster() *exectest.Server {
	// A well-known token does no harm here, because the demo nodes run no commands.
	os.Setenv("DEPLOY_TOKEN", "demo")

	web := exectest.WithService("web")
	succeeds := exectest.Run(exectest.Answer("deployed\n", 0))
	return exectest.NewServer(
		exectest.Node("web-1", web, succeeds),
		exectest.Node("web-2", web, succeeds),
		exectest.Node("web-3", web, succeeds),
		exectest.Node("web-4", web, succeeds),
	)
}
