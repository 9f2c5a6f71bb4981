//go:build long

package integration

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/test/devcluster"
	"github.com/consulexec/consulexec/test/testutil"
)

// callVariable has the ID and the command of a call that TestCallerEnds makes in a process
// of its own.
const callVariable = "CONSULEXEC_TEST_CALL"

// call makes a run with an ID. Every second one is a rolling run.
func call(t *testing.T, id, command string, options ...consulexec.Option) (*consulexec.Result, error) {
	ctx, stop := signal.NotifyContext(t.Context(), syscall.SIGTERM)
	defer stop()
	options = append(options, consulexec.WithID(id, time.Hour))
	if strings.HasSuffix(id, "1") {
		options = append(options, consulexec.WithConcurrency(2))
	}
	return consulexec.Run(ctx, command, options...)
}

// TestCallerEnds ends programs at random moments of their runs, half of them by SIGKILL,
// while a server restarts. The same call from here goes on with each run. All nodes are
// complete, and each has started the command once, unless the restart has hit its ack.
func TestCallerEnds(t *testing.T) {
	if id, command, found := strings.Cut(os.Getenv(callVariable), "\n"); found {
		result, err := call(t, id, command)
		fmt.Println(result.Done, err)
		return
	}
	needsConsul(t)
	cluster := startCluster(t, devcluster.Config{Nodes: devcluster.Nodes(3, 2)})
	var calls sync.WaitGroup
	const restarted = "server-2"
	var mu sync.Mutex                 // guards ackedOnly
	ackedOnly := make(map[string]int) // how many runs each node has acknowledged, but not started
	for i := range 8 {
		id, y := fmt.Sprintf("call %d-%d", i, i%2), newTally(t, 50)
		after, signal := time.Duration(rand.Int64N(int64(10*time.Second))), []os.Signal{syscall.SIGTERM, syscall.SIGKILL}[i/2%2]
		calls.Go(func() {
			program := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^TestCallerEnds$")
			program.Env = append(os.Environ(), callVariable+"="+id+"\n"+y.command, api.HTTPAddrEnvName+"="+cluster.Address("client-1"))
			var out strings.Builder
			program.Stdout, program.Stderr = &out, &out
			if err := program.Start(); err != nil {
				t.Error(err)
				return
			}
			time.Sleep(after)
			program.Process.Signal(signal)
			program.Wait()
			start := time.Now()
			result, err := call(t, id, y.command, consulexec.WithClient(cluster.Client("client-2")))
			t.Logf("%s: %v after %v: %.200s; then %v for %v", id, signal, after, out.String(), err, time.Since(start))
			notStarted := 0
			for _, n := range result.Nodes {
				switch {
				case says(n.Err, "no trace"):
					notStarted++
					mu.Lock()
					ackedOnly[n.Node]++
					mu.Unlock()
				case n.Err != nil:
					t.Errorf("%s: %s: %v", id, n.Node, n.Err)
				}
			}
			y.check(t, result, 5-notStarted)
			if len(result.Nodes) != 5 || !result.Done {
				t.Errorf("%s: %d nodes, error %v", id, len(result.Nodes), err)
			}
			start = time.Now()
			result, err = call(t, id, y.command, consulexec.WithClient(cluster.Client("client-1")))
			t.Logf("%s: again, %v for %v", id, err, time.Since(start))
			y.check(t, result, 5)
		})
	}
	time.Sleep(5 * time.Second)
	if err := cluster.Kill(restarted); err != nil {
		t.Error(err)
	}
	if err := cluster.Restart(restarted); err != nil {
		t.Error(err)
	}
	calls.Wait()

	// An agent that is killed right after its ack has not started the command. Any other
	// agent must have logged why it did not.
	delete(ackedOnly, restarted)
	for node, runs := range ackedOnly {
		failures := acksInDoubt(t, cluster, node)
		t.Logf("%s has no trace of %d runs. Its acks in doubt: %q", node, runs, failures)
		if runs > len(failures) {
			t.Errorf("%s has no trace of %d runs, want at most %d", node, runs, len(failures))
		}
	}
}

// acksInDoubt returns the log lines about acks that failed for a node's agent, but that
// Consul may have committed. The agent does not start the command then (see "An ack does
// not prove a start" in docs/protocol.md).
func acksInDoubt(t *testing.T, cluster *devcluster.Cluster, node string) []string {
	t.Helper()
	log, err := cluster.Log(node)
	if err != nil {
		t.Fatal(err)
	}

	var failures []string
	for line := range strings.Lines(log) {
		wasRefused := strings.Contains(line, "invalid session") || strings.Contains(line, "write failed")
		if strings.Contains(line, "failed to ack remote exec job") && !wasRefused {
			failures = append(failures, line)
		}
	}
	return failures
}

// TestStop has one machine start a run in batches and another one stop it, in the second
// batch. The first caller, a later one and the nodes say the same.
func TestStop(t *testing.T) {
	needsConsul(t)
	cluster := startCluster(t, devcluster.Config{Nodes: devcluster.Nodes(1, 4)})
	file := filepath.Join(t.TempDir(), "marks")
	command := fmt.Sprintf("echo $$ >>%s; [ $(wc -l <%[1]s) = 1 ] || exec sleep 4321", file)
	start := func(node string) (*consulexec.Result, error) {
		return consulexec.Run(t.Context(), command, consulexec.WithClient(cluster.Client(node)), patient,
			consulexec.WithID("deploy", time.Hour), consulexec.WithNodeRegexp("^client"), consulexec.WithBatches("1", "2", "1"))
	}
	pids := func() []string {
		marks, _ := os.ReadFile(file)
		return strings.Fields(string(marks))
	}
	results := make(chan *consulexec.Result)
	go func() {
		result, _ := start("client-1")
		results <- result
	}()
	await(t, "second batch", func() bool { return len(pids()) == 3 })
	stopped, err := consulexec.Stop(t.Context(), "deploy", consulexec.WithClient(cluster.Client("client-2")))
	want := testutil.States(stopped)
	if err != nil || strings.Count(want, "exit 0") != 1 || strings.Count(want, "killed") != 2 || len(stopped.Nodes) != 3 {
		t.Errorf("error %v, states %s", err, want)
	}
	later, _ := start("client-3")
	for name, result := range map[string]*consulexec.Result{"first": <-results, "later": later} {
		if got := testutil.States(result); strings.Count(got, "skipped") != 1 || len(result.Nodes) != 4 || !errors.Is(result.Err(), consulexec.ErrStopped) {
			t.Errorf("the %s caller hears %s, %v", name, got, result.Err())
		}
	}
	if len(pids()) != 3 {
		t.Errorf("%d nodes have started the command, want 3", len(pids()))
	}
	for _, pid := range pids() {
		if _, err := os.Stat("/proc/" + pid); err == nil {
			t.Errorf("process %s goes on", pid)
		}
	}
}
