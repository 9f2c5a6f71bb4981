package main

import (
	"context"
	"encoding/json"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/examples/internal/exampletest"
	"github.com/consulexec/consulexec/exectest"
)

func TestMain(m *testing.M) {
	exampletest.Main(m, main)
}

func TestMistakesRunNothing(t *testing.T) {
	t.Parallel()
	exampletest.CheckMistakesRunNothing(t)
}

func TestRefusesToStartWithoutAToken(t *testing.T) {
	t.Parallel()

	result := exampletest.Run(t, exampletest.Config{
		Cluster: exampletest.NewCluster(t),
		Args:    []string{anyPort},
		Env:     []string{"RESTART_TOKEN="},
	})

	result.Check(t, 1, "set RESTART_TOKEN")
}

func TestBadRequestRunsNothing(t *testing.T) {
	t.Parallel()

	tests := []struct {
		name       string
		request    request
		wantStatus int
	}{
		{
			name:       "no token",
			request:    request{key: "1", service: "web"},
			wantStatus: http.StatusUnauthorized,
		},
		{
			name:       "the token of the demo",
			request:    request{token: "demo", key: "1", service: "web"},
			wantStatus: http.StatusUnauthorized,
		},
		{
			name:       "no key",
			request:    request{token: token, service: "web"},
			wantStatus: http.StatusBadRequest,
		},
		{
			name:       "a key that is too long for an ID",
			request:    request{token: token, key: strings.Repeat("k", 500), service: "web"},
			wantStatus: http.StatusBadRequest,
		},
		{
			name:       "no service",
			request:    request{token: token, key: "1"},
			wantStatus: http.StatusBadRequest,
		},
		{
			name:       "a service that -services does not name",
			request:    request{token: token, key: "1", service: "consul"},
			wantStatus: http.StatusForbidden,
		},
	}

	cluster := exampletest.NewCluster(t)
	_, url := startProgram(t, cluster)
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			status, body := test.request.send(t, url)

			if status != test.wantStatus {
				t.Errorf("got the status %d with %q, want %d", status, body, test.wantStatus)
			}
			exampletest.CheckNoRequest(t, cluster)
		})
	}
}

func TestEachKeyRestartsOneServiceOnce(t *testing.T) {
	t.Parallel()

	restarts := exectest.Run(func(_ context.Context, job *exectest.Job) int {
		if want := []string{"web"}; !slices.Equal(job.Args, want) {
			t.Errorf("%s got the arguments %q, want %q", job.Node, job.Args, want)
		}
		return 0
	})
	cluster := exampletest.NewCluster(t,
		exectest.Node("server", exectest.ConsulServer()),
		exectest.Node("web-1", exectest.WithService("web"), restarts),
		exectest.Node("other", restarts),
	)
	_, url := startProgram(t, cluster)

	// Each step depends on those before it.
	steps := []struct {
		name       string
		request    request
		wantStatus int
		wantNodes  []string
	}{
		{
			name:       "first request",
			request:    request{token: token, key: "1", service: "web"},
			wantStatus: http.StatusOK,
			wantNodes:  []string{"web-1"},
		},
		{
			name:       "the same request again",
			request:    request{token: token, key: "1", service: "web"},
			wantStatus: http.StatusOK,
			wantNodes:  []string{"web-1"},
		},
		{
			name:       "the same key for another service",
			request:    request{token: token, key: "1", service: "db"},
			wantStatus: http.StatusUnprocessableEntity,
		},
		{
			name:       "a service that no node has",
			request:    request{token: token, key: "2", service: "db"},
			wantStatus: http.StatusNotFound,
		},
	}
	for _, step := range steps {
		status, body := step.request.send(t, url)

		if status != step.wantStatus {
			t.Errorf("%s: got the status %d with %s, want %d", step.name, status, body, step.wantStatus)
		}
		if got := nodeNames(t, body); !slices.Equal(got, step.wantNodes) {
			t.Errorf("%s: got the nodes %q, want %q", step.name, got, step.wantNodes)
		}
	}

	for node, want := range map[string]int{"web-1": 1, "other": 0} {
		if got := cluster.Executions(node); got != want {
			t.Errorf("%s restarted the service %d times, want %d", node, got, want)
		}
	}
}

func TestFailedRestartStopsTheRunAndIsInTheResult(t *testing.T) {
	t.Parallel()

	web := exectest.WithService("web")
	fails := exectest.Run(exectest.Answer("", 1))
	cluster := exampletest.NewCluster(t,
		exectest.Node("web-1", web, fails),
		exectest.Node("web-2", web, fails),
	)
	_, url := startProgram(t, cluster)

	status, body := request{token: token, key: "1", service: "web"}.send(t, url)

	if status != http.StatusBadGateway || decodeResult(t, body).Err() == nil {
		t.Errorf("got the status %d with %s, want 502 with an error", status, body)
	}
	if got := cluster.Executions("web-2"); got != 0 {
		t.Errorf("web-2 restarted the service %d times, want 0", got)
	}
}

func TestOnlyOutcomesThatARetryCanChangeGet503(t *testing.T) {
	const id = "restart-1"
	web := exectest.WithService("web")
	succeeds := exectest.Run(exectest.Answer("", 0))

	tests := []struct {
		name       string
		before     func(ctx context.Context, cluster *exectest.Server) // after a first request
		wantStatus int
	}{
		{
			name:       "a node is still down",
			before:     func(context.Context, *exectest.Server) {},
			wantStatus: http.StatusServiceUnavailable,
		},
		{
			name:       "the node is back",
			before:     func(_ context.Context, cluster *exectest.Server) { cluster.StartAgent("web-2") },
			wantStatus: http.StatusOK,
		},
		{
			name: "Consul is down",
			before: func(_ context.Context, cluster *exectest.Server) {
				cluster.Fault(exectest.Fault{Do: exectest.RefuseConnection})
			},
			wantStatus: http.StatusServiceUnavailable,
		},
		{
			name: "the token lacks a permission",
			before: func(_ context.Context, cluster *exectest.Server) {
				cluster.Fault(exectest.Fault{Do: exectest.Deny})
			},
			wantStatus: http.StatusInternalServerError,
		},
		{
			name: "the key is stopped",
			before: func(ctx context.Context, cluster *exectest.Server) {
				consulexec.Stop(ctx, id, consulexec.WithClient(cluster.Client()))
			},
			wantStatus: http.StatusConflict,
		},
		{
			name:       "the key has expired",
			before:     func(context.Context, *exectest.Server) { time.Sleep(idTTL + time.Minute) },
			wantStatus: http.StatusGone,
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := exectest.NewServer(
					exectest.Node("web-1", web, succeeds),
					exectest.Node("web-2", web, succeeds, exectest.Down()),
				)
				defer cluster.Close()
				call := func() (*consulexec.Result, error) {
					return consulexec.Run(t.Context(), "restart", consulexec.WithClient(cluster.Client()),
						consulexec.WithService("web"), consulexec.WithID(id, idTTL))
				}
				call()
				test.before(t.Context(), cluster)

				result, err := call()

				if got := httpStatus(result, err); got != test.wantStatus {
					t.Errorf("got the status %d for the error %v, want %d", got, err, test.wantStatus)
				}
			})
		})
	}
}

func TestInterruptCleansUpAndAnswersTheRequestInProgress(t *testing.T) {
	t.Parallel()

	cluster := exampletest.NewHangingCluster(t)
	process, url := startProgram(t, cluster.Server)

	answered := make(chan int, 1)
	go func() {
		status, _ := request{token: token, key: "1", service: "web"}.send(t, url)
		answered <- status
	}()
	result := cluster.Interrupt(t, process)

	result.Check(t, 0)
	if got := <-answered; got != http.StatusServiceUnavailable {
		t.Errorf("got the status %d, want %d", got, http.StatusServiceUnavailable)
	}
}

func TestDemoAcceptsItsToken(t *testing.T) {
	t.Parallel()

	process := exampletest.StartDemo(t, exampletest.Config{Args: []string{anyPort}})
	process.WaitFor("listening on ")

	status, body := request{token: "demo", key: "42", service: "web"}.send(t, process.ReadLine())

	if status != http.StatusOK {
		t.Fatalf("got the status %d with %s, want 200", status, body)
	}
	if got, want := nodeNames(t, body), []string{"web-1", "web-2"}; !slices.Equal(got, want) {
		t.Errorf("got the nodes %q, want %q", got, want)
	}
	process.Interrupt().Check(t, 0)
}

const (
	anyPort = "-listen=localhost:0"
	token   = "secret"
)

// startProgram starts the program for the services web and db, and returns its URL.
func startProgram(t *testing.T, cluster *exectest.Server) (process *exampletest.Process, url string) {
	t.Helper()

	process = exampletest.Start(t, exampletest.Config{
		Cluster: cluster,
		Args:    []string{anyPort, "-services=web,db"},
		Env:     []string{"RESTART_TOKEN=" + token},
	})
	process.WaitFor("listening on ")
	return process, process.ReadLine()
}

// A request asks for the restart of a service.
type request struct {
	token   string
	key     string
	service string
}

// send returns the response, or the status 0 if there is none. Any goroutine may call it.
func (r request) send(t *testing.T, url string) (status int, body []byte) {
	t.Helper()

	post, err := http.NewRequest(http.MethodPost, url+"?service="+r.service, nil)
	if err != nil {
		t.Error(err)
		return 0, nil
	}
	post.Header.Set("Idempotency-Key", r.key)
	if r.token != "" {
		post.Header.Set("Authorization", "Bearer "+r.token)
	}

	response, err := http.DefaultClient.Do(post)
	if err != nil {
		t.Error(err)
		return 0, nil
	}
	defer response.Body.Close()

	body, err = io.ReadAll(response.Body)
	if err != nil {
		t.Error(err)
	}
	return response.StatusCode, body
}

func decodeResult(t *testing.T, body []byte) *consulexec.Result {
	t.Helper()

	var result consulexec.Result
	if err := json.Unmarshal(body, &result); err != nil {
		t.Fatalf("got the body %q, want a result: %v", body, err)
	}
	return &result
}

// nodeNames returns the names of the nodes in the body of a response.
func nodeNames(t *testing.T, body []byte) []string {
	t.Helper()

	var names []string
	for _, node := range decodeResult(t, body).Nodes {
		names = append(names, node.Node)
	}
	return names
}
