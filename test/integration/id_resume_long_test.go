//go:build long

package integration

import (
	"math/rand/v2"
	"os"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/internal/testsupport/devcluster"
)

// Eight programs get SIGTERM or SIGKILL at random moments of their runs, while a server
// restarts. The test repeats the call of each, which resumes the run. Every node has a
// complete result and has started the command once, unless the restart has hit its ack.
func TestSameIDResumesTheRunOfAKilledCaller(t *testing.T) {
	if isCallerProcess() {
		actAsCaller(t)
		return
	}
	needsConsul(t)
	cluster := startCluster(t, devcluster.Config{Nodes: devcluster.Nodes(3, 2), Open: true})

	// Each of these is tested twice.
	kinds := []callerDeath{
		{name: "SIGTERM", signal: syscall.SIGTERM},
		{name: "SIGTERM during a rolling run", signal: syscall.SIGTERM, rolling: true},
		{name: "SIGKILL", signal: syscall.SIGKILL},
		{name: "SIGKILL during a rolling run", signal: syscall.SIGKILL, rolling: true},
	}
	var mu sync.Mutex                  // guards notStarted
	notStarted := make(map[string]int) // by node, the runs that it acknowledged but did not start
	var callers sync.WaitGroup
	var starting sync.WaitGroup // the callers that have not reached Consul yet
	for _, death := range append(kinds, kinds...) {
		starting.Add(1)
		onReached := sync.OnceFunc(starting.Done)
		callers.Go(func() {
			defer onReached() // the subtest may fail first
			t.Run(death.name, func(t *testing.T) {
				nodes := death.run(t, cluster, onReached)

				mu.Lock()
				defer mu.Unlock()
				for _, node := range nodes {
					notStarted[node]++
				}
			})
		})
	}

	// An election could keep a caller from beginning its run at all.
	starting.Wait()

	const restarted = "server-2"
	time.Sleep(maxCallerLifetime / 2)
	if err := cluster.Kill(restarted); err != nil {
		t.Error(err)
	}
	if err := cluster.Restart(restarted); err != nil {
		t.Error(err)
	}
	callers.Wait()

	// An agent that is killed right after its ack has not started the command. Any other
	// agent must have logged why it did not.
	delete(notStarted, restarted)
	for node, runs := range notStarted {
		failures := acksInDoubt(t, cluster, node)
		t.Logf("%s has no trace of %d runs. Its acks in doubt: %q", node, runs, failures)
		if runs > len(failures) {
			t.Errorf("%s has no trace of %d runs, want at most %d", node, runs, len(failures))
		}
	}
}

// maxCallerLifetime is the latest moment at which a caller gets its signal, counted from
// when its ID has a record. The command takes five seconds, so the signal may come before,
// during or after it.
const maxCallerLifetime = 10 * time.Second

// A callerDeath is a way in which a caller dies during its run.
type callerDeath struct {
	name    string
	signal  os.Signal
	rolling bool
}

// run kills a caller, and repeats its call twice: to resume the run, and to replay its
// result. It returns the nodes that have acknowledged the job without starting the command.
// It calls onReached once the first caller has reached Consul.
func (d callerDeath) run(
	t *testing.T, cluster *devcluster.Cluster, onReached func(),
) (notStarted []string) {
	nodes := len(cluster.Nodes())
	command := newCountingCommand(t, 50)
	call := idempotentCall{
		ID:          t.Name(),
		Command:     command.text,
		Rolling:     d.rolling,
		CallerAgent: cluster.Address("client-1"),
	}
	caller := startCaller(t, call)
	waitUntilCallerHasRecord(t, caller, cluster.Client("client-2"), call.ID)
	onReached()
	killCallerAtRandom(t, caller, d.signal)

	resumed, err := call.run(t.Context(), consulexec.WithClient(cluster.Client("client-2")))
	t.Logf("the second call took %v, error %v", resumed.Ended.Sub(resumed.Started), err)
	for _, n := range resumed.Nodes {
		if n.State == consulexec.StateLost && errorContains(n.Err, "no trace") {
			notStarted = append(notStarted, n.Node)
		} else if n.Err != nil {
			t.Errorf("%s has the error %q after the second call, want none", n.Node, n.Err)
		}
	}
	command.checkTruthful(t, resumed, nodes-len(notStarted))
	checkNodeCount(t, resumed, nodes)
	if !resumed.Done {
		t.Errorf("the second call was cut short by the error %v, want it to finish", err)
	}

	replayed, err := call.run(t.Context(), consulexec.WithClient(cluster.Client("client-1")))
	t.Logf("the third call took %v, error %v", replayed.Ended.Sub(replayed.Started), err)
	command.checkTruthful(t, replayed, nodes)
	checkNodeCount(t, replayed, nodes)
	if !replayed.Done {
		t.Errorf("the third call was cut short by the error %v, want it to finish", err)
	}

	return notStarted
}

// waitUntilCallerHasRecord waits until a caller has created the record of its ID. Without
// one, the next call would have nothing to resume, and would succeed as a first call.
func waitUntilCallerHasRecord(t *testing.T, caller *callerProcess, client *api.Client, id string) {
	t.Helper()
	waitUntil(t, "the first caller has created its record", func() bool {
		hasExited := caller.hasExited() // first, because it may finish after the request

		_, err := consulexec.Status(t.Context(), id, consulexec.WithClient(client))
		if err != nil && hasExited {
			t.Fatalf("the first caller has left no record (%v). It printed: %s", err, caller.wait(t))
		}
		return err == nil
	})
}

// killCallerAtRandom sends the signal at a random moment, and waits for the process to exit.
func killCallerAtRandom(t *testing.T, caller *callerProcess, sig os.Signal) {
	lifetime := rand.N(maxCallerLifetime)
	time.Sleep(lifetime)
	_ = caller.process.Signal(sig) // the caller may have finished
	t.Logf("the first call got its signal after %v: %.200s", lifetime, caller.wait(t))
}

// acksInDoubt returns the log lines about acks that failed for a node's agent, but that
// Consul may have committed. The agent does not start the command then (see "An ack does
// not prove a start" in docs/internals/protocol.md).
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
