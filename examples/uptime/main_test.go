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

func TestDemoPrintsALineForEachNode(t *testing.T) {
	t.Parallel()
	testenv.RequireProgram(t, "uptime")

	result := exampletest.StartDemo(t, exampletest.Config{}).Wait()

	// The nodes may answer in any order.
	for _, node := range []string{"web-1", "web-2", "web-3"} {
		result.Check(t, 0, "on this machine", "\n"+node+" ", "load average")
	}
}

func TestDemoWorksOnAMachineWithoutUptime(t *testing.T) {
	t.Parallel()

	result := exampletest.StartDemo(t, exampletest.Config{Env: []string{"PATH=" + t.TempDir()}}).Wait()

	result.Check(t, 0, "\nweb-2 up ", "simulated")
}

func TestFailingNodeIsReportedAfterItsOutput(t *testing.T) {
	t.Parallel()

	cluster := exampletest.NewCluster(t, exectest.Node("db-1", exectest.Run(exectest.Answer("up\n", 3))))

	result := exampletest.Run(t, exampletest.Config{Cluster: cluster})

	result.CheckExact(t, 1, "db-1 up\nconsulexec: 1 of 1 nodes failed: db-1: exit status 3\n")
	if got := cluster.Executions("db-1"); got != 1 {
		t.Errorf("db-1 ran the command %d times, want once", got)
	}
}
