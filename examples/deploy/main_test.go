package main

import (
	"context"
	"errors"
	"log"
	"strings"
	"testing"
	"time"

	"github.com/consulexec/consulexec/examples/internal/exampletest"
	"github.com/consulexec/consulexec/exectest"
)

func TestMain(m *testing.M) {
	exampletest.Main(m, main)
}

func TestMistakesRunNothing(t *testing.T) {
	t.Parallel()
	exampletest.CheckMistakesRunNothing(t, "deploy-57", "web", "true")
}

func TestInterruptCleansUp(t *testing.T) {
	t.Parallel()
	exampletest.CheckInterruptCleansUp(t, exampletest.Config{Args: []string{"deploy-57", "web", "true"}})
}

func TestEmptyArgumentRunsNothing(t *testing.T) {
	t.Parallel()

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

func TestGivesUpAfterTheTimeout(t *testing.T) {
	t.Parallel()

	cluster := exampletest.NewHangingCluster(t)

	args := []string{"-timeout=200ms", "deploy-57", "web", "true"}
	result := exampletest.Run(t, exampletest.Config{Cluster: cluster.Server, Args: args})

	result.Check(t, 1, "context deadline exceeded")
}

func TestLogsTheErrorBeforeARetryAndReturnsItIfTheContextEnds(t *testing.T) {
	down := exectest.Node("web-1", exectest.WithService("web"), exectest.Down())
	t.Setenv("CONSUL_HTTP_ADDR", exampletest.NewCluster(t, down).URL)

	// The first line of the log ends the context, just before the wait for the retry.
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	logged := &cancellingLog{cancel: cancel}
	defer log.SetOutput(log.Writer())
	log.SetOutput(logged)

	d := deployment{id: "deploy-57", service: "web", command: "true"}
	err := d.deploy(ctx)

	if !errors.Is(err, context.Canceled) || !strings.Contains(err.Error(), "is down") {
		t.Errorf("got the error %v, want that of the context and that of the last call", err)
	}
	if !strings.Contains(logged.text, "is down") {
		t.Errorf("got the log %q, want the error of the first call", logged.text)
	}
}

// A cancellingLog records what is written to it, and then cancels a context.
type cancellingLog struct {
	text   string
	cancel context.CancelFunc
}

func (l *cancellingLog) Write(p []byte) (int, error) {
	l.text += string(p)
	l.cancel()
	return len(p), nil
}
