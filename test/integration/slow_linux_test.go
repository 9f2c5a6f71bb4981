package integration

import (
	"context"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/internal/testsupport/devcluster"
	"github.com/consulexec/consulexec/internal/testsupport/testenv"
)

func TestKillGetsThroughASlowProxy(t *testing.T) {
	needsConsul(t)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	c := startSlowCluster(t)
	e := c.startCommands(ctx, t, consulexec.WithKillOnCancel())

	c.slowDown(2200 * time.Millisecond)
	cancel()
	result, err := e.Wait()

	checkErrorIs(t, err, context.Canceled)
	c.checkKilled(t, result)
	for _, n := range result.Nodes {
		if string(n.Output) != "bye\n" && !n.OutputMissing {
			t.Errorf("wrong result of %s\n got: %s\nwant: its last line, or OutputMissing",
				n.Node, describeNode(n))
		}
	}
}

func TestStopGetsThroughASlowProxy(t *testing.T) {
	testenv.RequireLong(t)
	needsConsul(t)
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute) // Stop takes about one
	defer cancel()
	c := startSlowCluster(t)
	e := c.startCommands(ctx, t, consulexec.WithID("slow", time.Hour))

	c.slowDown(1700 * time.Millisecond)
	result, err := consulexec.Stop(ctx, "slow", c.client)

	checkErrorText(t, err, "")
	c.checkKilled(t, result)
	_, err = e.Wait()
	checkErrorIs(t, err, consulexec.ErrStopped)
}

// A slowCluster is a killCluster whose client goes through a proxy that can delay each request.
type slowCluster struct {
	killCluster
	dir     string       // has a file for each node, with the process ID of its command
	latency atomic.Int64 // a time.Duration
}

func startSlowCluster(t *testing.T) *slowCluster {
	nodes := devcluster.Nodes(1, 1)
	for i := range nodes {
		nodes[i].Env = []string{"NODE=" + nodes[i].Name}
	}
	cluster := startCluster(t, devcluster.Config{Nodes: nodes})
	c := &slowCluster{dir: t.TempDir()}

	agent := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: cluster.Address("client-1")})
	agent.ErrorHandler = func(http.ResponseWriter, *http.Request, error) { panic(http.ErrAbortHandler) }
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		sleep(r.Context(), time.Duration(c.latency.Load()))
		agent.ServeHTTP(w, r)
	}))
	t.Cleanup(proxy.Close)

	client := newClient(t, &api.Config{Address: proxy.URL, Token: cluster.ManagementToken()})
	c.killCluster = killCluster{client: consulexec.WithClient(client), nodes: cluster.Nodes()}
	return c
}

// slowDown delays each further request.
func (c *slowCluster) slowDown(latency time.Duration) {
	c.latency.Store(int64(latency))
}

// startCommands starts a run, and waits until its command is running on each node.
func (c *slowCluster) startCommands(
	ctx context.Context, t *testing.T, extra ...consulexec.Option,
) *consulexec.Exec {
	const command = `
		trap 'echo bye; exit 1' TERM
		echo $$ >>"$1/$NODE"
		sleep 600 & wait
	`
	e := c.start(ctx, t, command, append(extra, consulexec.WithArgs(c.dir))...)

	for _, node := range c.nodes {
		hasStarted := func() bool { return countStarts(t, filepath.Join(c.dir, node)) > 0 }
		waitUntil(t, node+" has started the command", hasStarted)
	}
	return e
}

// checkKilled checks that each node has started the command once, and killed it.
func (c *slowCluster) checkKilled(t *testing.T, result *consulexec.Result) {
	t.Helper()
	checkStates(t, result, "client-1: killed, server-1: killed")

	for _, node := range c.nodes {
		pidFile := filepath.Join(c.dir, node)
		if starts := countStarts(t, pidFile); starts != 1 {
			t.Errorf("%s has started the command %d times, want once", node, starts)
		} else if isProcessAlive(t, pidFile) {
			t.Errorf("%s is still running the command, want it dead", node)
		}
	}
}
