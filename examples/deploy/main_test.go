package main

import (
	"testing"

	"github.com/consulexec/consulexec/examples/internal/exampletest"
	"github.com/consulexec/consulexec/exectest"
)

func TestMain(m *testing.M) {
	exampletest.Main(m, main)
}

func TestMistakesRunNothing(t *testing.T) {
	exampletest.CheckMistakesRunNothing(t, "deploy-57", "web", "true")
}

func TestInterruptCleansUp(t *testing.T) {
	exampletest.CheckInterruptCleansUp(t, exampletest.Config{Args: []string{"deploy-57", "web", "true"}})
}

func TestEmptyArgumentRunsNothing(t *testing.T) {
	tests := []struct {
		name string
		args []string
		want string
	}{
		{name: "ID", args: []string{"", "web", "true"}, want: `WithID(""): is empty`},
		{name: "service", args: []string{"deploy-57", "", "true"}, want: `WithService(""): is empty`},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			cluster := exampletest.NewCluster(t)

			result := exampletest.Run(t, exampletest.Config{Cluster: cluster, Args: test.args})

			result.Check(t, 1, test.want)
			exampletest.CheckNoRequest(t, cluster)
		})
	}
}

func TestLogsEachErrorAndGivesUpAtTheDeadline(t *testing.T) {
	t.Parallel() // it waits for the deadline

	cluster := exampletest.NewCluster(t,
		exectest.Node("server"),
		exectest.Node("web-1", exectest.WithService("web"), exectest.Down()),
	)

	// The calls are 2 s and 4 s apart, so the deadline falls between the second and the third.
	args := []string{"-timeout=4s", "deploy-57", "web", "true"}
	result := exampletest.Run(t, exampletest.Config{Cluster: cluster, Args: args})

	result.Check(t, 1,
		"is down", "retrying in 2s",
		"is down", "retrying in 4s",
		"context deadline exceeded", "is down",
	)
}
