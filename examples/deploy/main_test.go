package main

import (
	"context"
	"errors"
	"log"
	"strings"
	"testing"
	"time"

	"github.com/consulexec/consulexec/exectest"
)

func newDeployment() deployment {
	return deployment{id: "deploy-57", service: "web", command: "echo deployed", timeout: time.Minute}
}

func TestDemoReachesTheNodeThatComesBack(t *testing.T) {
	// The demo sets these. Setenv restores them after the test.
	t.Setenv("CONSUL_HTTP_ADDR", "")
	t.Setenv("CONSUL_HTTP_SSL", "")

	if err := run(true, newDeployment()); err != nil {
		t.Errorf("got the error %v, want none", err)
	}
}

func TestRunNeedsAnAddressOrTheDemo(t *testing.T) {
	t.Setenv("CONSUL_HTTP_ADDR", "")

	err := run(false, newDeployment())
	if err == nil || !strings.Contains(err.Error(), "set CONSUL_HTTP_ADDR") {
		t.Errorf("got the error %v, want the advice to set CONSUL_HTTP_ADDR", err)
	}
}

func TestDeployLogsEachErrorAndGivesUpAtTheDeadline(t *testing.T) {
	web := exectest.WithService("web")
	cluster := exectest.NewServer(exectest.Node("web-1", web, exectest.Down()))
	defer cluster.Close()
	t.Setenv("CONSUL_HTTP_ADDR", cluster.URL)

	var logged strings.Builder
	defer log.SetOutput(log.Writer())
	log.SetOutput(&logged)

	d := newDeployment()
	d.timeout = 5 * time.Second
	d.retryDelay = time.Hour
	err := run(false, d)

	if !errors.Is(err, context.DeadlineExceeded) || !strings.Contains(err.Error(), "is down") {
		t.Errorf("got the error %v, want the deadline and the error of the last call", err)
	}
	if !strings.Contains(logged.String(), "is down") {
		t.Errorf("the log has %q, want the error of the first call", logged.String())
	}
}
