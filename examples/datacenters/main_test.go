package main

import (
	"testing"

	"github.com/consulexec/consulexec/examples/internal/exampletest"
	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/testsupport/testenv"
)

func TestMain(m *testing.M) {
	exampletest.Main(m, main)
}

func TestMistakesRunNothing(t *testing.T) {
	t.Parallel()
	exampletest.CheckMistakesRunNothing(t)
}

func TestInterruptCleansUp(t *testing.T) {
	t.Parallel()
	exampletest.CheckInterruptCleansUp(t, exampletest.Config{})
}

func TestDemoReachesEveryDatacenter(t *testing.T) {
	t.Parallel()
	testenv.RequireProgram(t, "uptime")

	result := exampletest.StartDemo(t, exampletest.Config{}).Wait()

	result.Check(t, 0, "dc1: web-1: ", "dc2: web-2: ", "dc3: web-3: ")
}

func TestFailureKeepsTheCommandFromLaterDatacenters(t *testing.T) {
	t.Parallel()

	server := exectest.Node("server", exectest.ConsulServer())
	succeeds := exectest.Run(exectest.Answer("up 3 days\n", 0))
	fails := exectest.Run(exectest.Answer("broken\n", 1))
	cluster := exampletest.NewCluster(t,
		server,
		exectest.Node("web-1", succeeds),
		exectest.Datacenter("dc2", server, exectest.Node("web-2", fails)),
		exectest.Datacenter("dc3", server, exectest.Node("web-3", succeeds)),
	)

	result := exampletest.Run(t, exampletest.Config{Cluster: cluster})

	result.CheckExact(t, 1, `dc1: web-1: up 3 days
dc2: web-2: broken
halted at datacenter 2 of 3, dc2: consulexec: 1 of 1 nodes failed: web-2: exit status 1
`)
	if got := cluster.Executions("web-3"); got != 0 {
		t.Errorf("web-3 in dc3 ran the command %d times, want 0", got)
	}
}
