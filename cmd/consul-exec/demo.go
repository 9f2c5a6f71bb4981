package main

import "github.com/consulexec/consulexec/exectest"

// newDemoCluster starts the cluster of -demo. It has no port, so no other user of this
// machine can run commands through it.
func newDemoCluster() *exectest.Server {
	web := exectest.WithService("web")
	return exectest.NewServer(
		exectest.WithoutURL(),
		exectest.Node("web-1", web),
		exectest.Node("web-2", web),
		exectest.Node("web-3", web),
	)
}
