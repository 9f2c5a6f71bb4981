package integration

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/internal/testsupport/devcluster"
	"github.com/consulexec/consulexec/internal/testsupport/faults"
	"github.com/consulexec/consulexec/internal/testsupport/testenv"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

// In each subtest the agent of client-2 is killed or paused. They share a cluster of three
// nodes, and so run one after the other.
func TestCommandRunsAtMostOnceWhenAnAgentFails(t *testing.T) {
	needsConsul(t)
	cluster := startCluster(t, devcluster.Config{Nodes: devcluster.Nodes(1, 2)})

	t.Run("recovery survives the loss of an agent and the session", func(t *testing.T) {
		testRecoveryAfterAgentAndSessionLoss(t, cluster)
	})
	t.Run("a fenced node gets the job again", func(t *testing.T) {
		testFencedNodeGetsJobAgain(t, cluster)
	})
	t.Run("a node without a response never starts later", func(t *testing.T) {
		testNoResponseIsFinal(t, cluster)
	})
	t.Run("cancellation fences a silent node", func(t *testing.T) {
		testCancellationFencesSilentNode(t, cluster)
	})
}

// The session ends after the command has exited, and before the call has saved the outcome.
func TestStatusSucceedsIfTheSessionEndsBeforeTheLastWrite(t *testing.T) {
	testenv.RequireLinux(t)
	needsConsul(t)
	client := startCluster(t, devcluster.Config{Nodes: devcluster.Nodes(1, 0)}).Client("server-1")

	rec := testutil.NewRecorder(t, client)
	rec.Hook = func(call string) {
		if !strings.HasPrefix(call, "exit ") {
			return
		}
		if _, err := client.Session().Destroy(rec.Sessions()[0], nil); err != nil {
			t.Error(err)
		}
	}
	result, err := rec.New("true", longAckTimeout, consulexec.WithID("late", time.Hour)).Run(t.Context())
	checkErrorText(t, err, "")
	checkStates(t, result, "server-1: exit 0")

	status, err := consulexec.Status(t.Context(), "late", consulexec.WithClient(client))
	if err != nil {
		t.Fatal(err)
	}
	checkErrorText(t, status.Err(), "")
}

// floodStderr prints many chunks to standard error. It includes NUL bytes and
// text that looks like the runner's trailer.
const floodStderr = `
	for i in 1 2; do
		yes "$i" | head -c 100000
		printf '\000consulexec-%s 3-99\000' x
	done >&2
`

// floodedStderr returns what floodStderr prints.
func floodedStderr() string {
	const falseTrailer = "\x00consulexec-x 3-99\x00"
	return strings.Repeat("1\n", 50000) + falseTrailer + strings.Repeat("2\n", 50000) + falseTrailer
}

// testRecoveryAfterAgentAndSessionLoss kills an agent while its node runs the command,
// destroys the run's session, and starts the agent again. Every node's result is complete,
// including its standard error.
func testRecoveryAfterAgentAndSessionLoss(t *testing.T, cluster *devcluster.Cluster) {
	testenv.RequireLinux(t)
	const nodes = 3
	command := faults.NewCommand(t.TempDir())

	allPrinting := make(chan struct{})
	printing := make(map[string]bool)
	rec := testutil.NewRecorder(t, cluster.Client("client-1"))
	rec.Hook = func(call string) {
		node, isOutput := strings.CutPrefix(call, "output ")
		if !isOutput || printing[node] {
			return
		}
		printing[node] = true
		if len(printing) == nodes {
			close(allPrinting)
		}
	}

	e := rec.New(floodStderr+command.Text,
		longAckTimeout, consulexec.WithRecovery(5*time.Minute), consulexec.WithStderr())
	if err := e.Start(t.Context()); err != nil {
		t.Fatal(err)
	}
	waitUntilClosed(t, "each node has printed something", allPrinting)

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

	checkFinished(t, err)
	checkStartedOnEachNode(t, command, result, nodes)
	checkAllComplete(t, command, result)
	want := floodedStderr()
	for _, n := range result.Nodes {
		if got := string(n.Stderr); got != want {
			t.Errorf("%s has the wrong standard error\n got: %s\nwant: %s",
				n.Node, abbreviate(got), abbreviate(want))
		}
	}
}

// testFencedNodeGetsJobAgain pauses an agent until the run fences its node from the first
// dispatch. The node gets the job again, and runs the command once.
func testFencedNodeGetsJobAgain(t *testing.T, cluster *devcluster.Cluster) {
	pauseAgent(t, cluster, "client-2")
	command := newCountingCommand(t, 1)
	rec := testutil.NewRecorder(t, cluster.Client("server-1"))

	e := rec.New(command.text, consulexec.WithAckTimeout(15*time.Second))
	if err := e.Start(t.Context()); err != nil {
		t.Fatal(err)
	}
	waitUntil(t, "the run has a second session, for its fences", func() bool {
		return len(rec.Sessions()) == 2
	})
	resumeAgent(t, cluster, "client-2")
	result, _ := rec.Check(e)

	command.checkAllSucceeded(t, result, 3)
}

// testNoResponseIsFinal pauses an agent for longer than the ack timeout. Its node does not
// run the command afterwards, although the other nodes keep the run alive.
func testNoResponseIsFinal(t *testing.T, cluster *devcluster.Cluster) {
	pauseAgent(t, cluster, "client-2")
	command := newCountingCommand(t, 1)
	mayExit := newLatch(t)

	givenUp := make(chan struct{})
	rec := testutil.NewRecorder(t, cluster.Client("client-1"))
	rec.Hook = func(call string) {
		if call == "no-response client-2" {
			close(givenUp)
		}
	}

	e := rec.New(command.text+"; "+mayExit.waitCommand(), consulexec.WithAckTimeout(10*time.Second))
	if err := e.Start(t.Context()); err != nil {
		t.Fatal(err)
	}
	waitUntilClosed(t, "the run has given up on client-2", givenUp)
	resumeAgent(t, cluster, "client-2")
	mayExit.open(t)
	result, _ := rec.Check(e)

	checkStates(t, result, "client-1: exit 0, client-2: no response, server-1: exit 0")
	checkErrorText(t, result.Err(), "consulexec: no response from 1 of 3 nodes")
	command.checkTruthful(t, result, 2)
}

// testCancellationFencesSilentNode cancels a run while an agent is paused. The run fences
// the node before it destroys its session, so the agent does not start the command when it
// resumes.
func testCancellationFencesSilentNode(t *testing.T, cluster *devcluster.Cluster) {
	pauseAgent(t, cluster, "client-2")
	command := newCountingCommand(t, 1)

	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	rec := testutil.NewRecorder(t, cluster.Client("client-1"))
	rec.Hook = func(string) {
		if rec.Count("output ") == 2 { // both other nodes run the command
			cancel()
		}
	}

	result, _ := rec.Run(ctx, command.text+"; sleep 300", longAckTimeout)

	checkStates(t, result, "client-1: running, client-2: no response, server-1: running")
	checkErrorIs(t, result.Err(), context.Canceled)

	resumeAgent(t, cluster, "client-2")
	command.checkTruthful(t, result, 2)
}
