package integration

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/test/devcluster"
	"github.com/consulexec/consulexec/test/faults"
	"github.com/consulexec/consulexec/test/testutil"
)

// TestFaults has faults happen to runs on one cluster, one after the other.
func TestFaults(t *testing.T) {
	needsConsul(t)
	cluster := startCluster(t, devcluster.Config{Nodes: devcluster.Nodes(1, 2)})
	t.Run("recovery", func(t *testing.T) { recovers(t, cluster) })
	t.Run("again", func(t *testing.T) { getsJobAgain(t, cluster) })
	t.Run("no response", func(t *testing.T) { noResponseIsFinal(t, cluster) })
	t.Run("cancel", func(t *testing.T) { cancelFences(t, cluster) })
}

// recovers kills the agent of a node that runs the command, destroys the run's
// session, and starts the agent again. All nodes are reported complete, and what they print as
// errors too, though it has NULs and looks like the end of a run.
func recovers(t *testing.T, cluster *devcluster.Cluster) {
	const noise = `for i in 1 2; do yes "$i" | head -c 100000; printf '\000consulexec-%s 3-99\000' x; done >&2; `
	errors := strings.Repeat("1\n", 16<<10) + "\n... omitting 134502 bytes ...\n\n" + strings.Repeat("2\n", 16374) + "\x00consulexec-x 3-99\x00"
	count := newSlowCount(t)
	rec := testutil.NewRecorder(t, cluster.Client("client-1"))
	printing := make(chan struct{})
	nodes := make(map[string]bool)
	rec.Hook = func(call string) {
		if strings.HasPrefix(call, "output ") && !nodes[call] {
			if nodes[call] = true; len(nodes) == 3 {
				close(printing)
			}
		}
	}
	e := rec.New(noise+count.Text, patient, consulexec.WithRecovery(5*time.Minute), consulexec.WithStderr())
	if err := e.Start(t.Context()); err != nil {
		t.Fatal(err)
	}
	happens(t, "output of each node", printing)
	if err := cluster.Kill("client-2"); err != nil {
		t.Error(err)
	}
	if _, err := cluster.Client("server-1").Session().Destroy(rec.Sessions()[0], nil); err != nil {
		t.Error(err)
	}
	if err := cluster.Restart("client-2"); err != nil {
		t.Error(err)
	}
	result, err := rec.Check(e)
	if err != nil {
		t.Error(err)
	}
	count.check(t, result, 3)
	for _, n := range result.Nodes {
		if string(n.Stderr) != errors {
			t.Errorf("%s: %d bytes of errors %.60q … %q, want %d", n.Node, len(n.Stderr), n.Stderr, n.Stderr[max(0, len(n.Stderr)-60):], len(errors))
		}
	}
}

// A slowCount is a faults.Command with checks.
type slowCount struct{ *faults.Command }

func newSlowCount(t *testing.T) slowCount {
	return slowCount{faults.NewCommand(t.TempDir())}
}

func (c slowCount) isComplete(n consulexec.NodeResult) bool {
	return n.State == consulexec.StateExited && c.IsComplete(string(n.Output), n.ExitCode)
}

// ran returns how often the command was started.
func (c slowCount) ran(t *testing.T) int {
	t.Helper()
	started, err := c.Starts()
	if err != nil {
		t.Error(err)
	}
	return started
}

// check checks that every node ran the command once and was reported complete.
func (c slowCount) check(t *testing.T, result *consulexec.Result, nodes int) {
	t.Helper()
	if ran := c.ran(t); ran != nodes || len(result.Nodes) != nodes {
		t.Errorf("%d nodes ran the command, %d are in the result, want %d", ran, len(result.Nodes), nodes)
	}
	for _, n := range result.Nodes {
		if !c.isComplete(n) {
			t.Errorf("%s: %v, code %d, error %v, output %q", n.Node, n.State, n.ExitCode, n.Err, n.Output)
		}
	}
}

// getsJobAgain has the agent of a node paused until the node is fenced from the first
// job. It gets the job again, and runs the command once.
func getsJobAgain(t *testing.T, cluster *devcluster.Cluster) {
	pauseAgent(t, cluster, "client-2")
	y := newTally(t, 1)
	rec := testutil.NewRecorder(t, cluster.Client("server-1"))
	e := rec.New(y.command, consulexec.WithAckTimeout(15*time.Second))
	if err := e.Start(t.Context()); err != nil {
		t.Fatal(err)
	}
	await(t, "session for fences", func() bool { return len(rec.Sessions()) == 2 })
	goOn(t, cluster, "client-2")
	result, _ := rec.Check(e)
	y.checkAll(t, result, 3)
}

// noResponseIsFinal has a node whose agent is paused for longer than the ack
// timeout. It does not run the command later, although the run goes on.
func noResponseIsFinal(t *testing.T, cluster *devcluster.Cluster) {
	pauseAgent(t, cluster, "client-2")
	rec := testutil.NewRecorder(t, cluster.Client("client-1"))
	givenUp := make(chan struct{})
	rec.Hook = func(call string) {
		if call == "no-response client-2" {
			close(givenUp)
		}
	}
	y, others := newTally(t, 1), newHold(t)
	e := rec.New(y.command+"; "+others.wait(), consulexec.WithAckTimeout(10*time.Second))
	if err := e.Start(t.Context()); err != nil {
		t.Fatal(err)
	}
	happens(t, "end of the ack timeout", givenUp)
	goOn(t, cluster, "client-2")
	others.release(t)
	result, _ := rec.Check(e)
	checkOutcome(t, result, "client-1: exit 0, client-2: no response, server-1: exit 0", "consulexec: 1 of 3 nodes failed")
	y.check(t, result, 2)
}

// pauseAgent pauses the agent of a node, until goOn or the end of the test.
func pauseAgent(t *testing.T, cluster *devcluster.Cluster, node string) {
	t.Helper()
	if err := cluster.Pause(node); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := cluster.Resume(node); err != nil {
			t.Error(err)
		}
	})
}

// goOn has a paused agent go on, and waits until its node has run a later job.
func goOn(t *testing.T, cluster *devcluster.Cluster, node string) {
	t.Helper()
	if err := cluster.Resume(node); err != nil {
		t.Fatal(err)
	}
	if err := cluster.Restart(); err != nil { // of no node: it waits until all are ready
		t.Fatal(err)
	}
	_, result, _ := testutil.Execute(t, cluster.Client(node), "true", patient, consulexec.WithNodes(node))
	checkOutcome(t, result, node+": exit 0", "")
}

// cancelFences cancels a run while the agent of a node is paused. The node is
// fenced before the session goes. So it does not run the command when its agent
// goes on.
func cancelFences(t *testing.T, cluster *devcluster.Cluster) {
	pauseAgent(t, cluster, "client-2")
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	rec := testutil.NewRecorder(t, cluster.Client("client-1"))
	rec.Hook = func(string) {
		if rec.Count("output ") == 2 {
			cancel()
		}
	}
	y := newTally(t, 1)
	result, _ := rec.Run(ctx, y.command+"; sleep 300", patient)
	checkOutcome(t, result, "client-1: running, client-2: no response, server-1: running", "context canceled")
	goOn(t, cluster, "client-2")
	y.check(t, result, 2)
}
