package integration

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/internal/testsupport/devcluster"
	"github.com/consulexec/consulexec/internal/testsupport/testenv"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

func TestKillsUnderRealAgents(t *testing.T) {
	needsConsul(t)
	nodes := devcluster.Nodes(1, 1)
	for i := range nodes {
		nodes[i].Env = []string{"NODE=" + nodes[i].Name}
	}
	cluster := startCluster(t, devcluster.Config{Nodes: nodes})
	c := &killCluster{client: consulexec.WithClient(cluster.Client("client-1")), nodes: cluster.Nodes()}

	t.Run("the output is kept", func(t *testing.T) { c.testOutputIsKept(t) })
	t.Run("live output is kept", func(t *testing.T) { c.testOutputIsKept(t, consulexec.WithLiveOutput()) })
	t.Run("a flood does not delay a kill with recovery", c.testFloodWithRecovery)
	t.Run("a flood does not delay Stop", c.testFloodWithStop)
}

// A killCluster is a cluster whose commands have the name of their node in $NODE.
type killCluster struct {
	client  consulexec.Option
	nodes   []string
	retries testutil.RetryBudget
}

// chattyCommand prints ten lines a second, so that its agent sends none, and another one in its trap. It
// also appends them to the file $1/$NODE.
const chattyCommand = `
	log=$1/$NODE
	say() { echo "$1"; echo "$1" >>"$log"; }
	trap 'is_killed=yes' TERM
	while [ -z "$is_killed" ]; do
		[ $((lines += 1)) -lt 6000 ] || exit # the test was interrupted
		say "waiting for the database"
		sleep 0.1 & wait
	done
	say "undone"
`

func (c *killCluster) testOutputIsKept(t *testing.T, extra ...consulexec.Option) {
	var dir string
	result := retryIfOutputIsMissing(t, &c.retries, func() *consulexec.Result {
		dir = t.TempDir()
		return c.chatAndCancel(t, dir, extra...)
	})

	checkErrorIs(t, result.Err(), context.Canceled)
	checkNodeCount(t, result, len(c.nodes))
	for _, n := range result.Nodes {
		printed, err := os.ReadFile(filepath.Join(dir, n.Node))
		if err != nil || !strings.HasSuffix(string(printed), "undone\n") {
			t.Errorf("%s has logged %q (error %v), want the trap's line last", n.Node, printed, err)
		}
		if n.State != consulexec.StateKilled || string(n.Output) != string(printed) {
			t.Errorf("wrong result of %s\n got: %s\nwant: killed, with the output %s",
				n.Node, describeNode(n), abbreviate(string(printed)))
		}
	}
}

// chatAndCancel runs chattyCommand, and cancels the run once each node has printed ten lines.
func (c *killCluster) chatAndCancel(t *testing.T, dir string, extra ...consulexec.Option) *consulexec.Result {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	extra = append(extra, consulexec.WithArgs(dir), consulexec.WithKillOnCancel())
	e := c.start(ctx, t, chattyCommand, extra...)
	for _, node := range c.nodes {
		hasChatted := func() bool { return countStarts(t, filepath.Join(dir, node)) >= 10 }
		waitUntil(t, node+" has printed ten lines", hasChatted)
	}

	cancel()
	result, _ := e.Wait()
	return result
}

// The dd of BusyBox may count no bytes. A run that does not know its nodes kills under a new session, and
// so loses the output that their agents have held back.
func TestKillOnABusyBoxNodeReportsMissingOutput(t *testing.T) {
	needsConsul(t)
	testenv.RequireProgram(t, "busybox")
	dir := t.TempDir()
	if err := os.WriteFile(dir+"/dd", []byte("#!/bin/sh\nexec busybox dd \"$@\"\n"), 0o755); err != nil {
		t.Fatal(err)
	}
	nodes := devcluster.Nodes(1, 0)
	nodes[0].Env = []string{"NODE=server-1", "PATH=" + dir + ":" + os.Getenv("PATH")}
	cluster := startCluster(t, devcluster.Config{Nodes: nodes})
	c := &killCluster{client: consulexec.WithClient(cluster.Client("server-1")), nodes: cluster.Nodes()}

	result := c.chatAndCancel(t, dir, consulexec.WithoutDiscovery())

	checkStates(t, result, "server-1: killed")
	for _, n := range result.Nodes {
		if !n.OutputMissing {
			t.Errorf("wrong result of %s\n got: %s\nwant: OutputMissing", n.Node, describeNode(n))
		}
	}
}

// retryIfOutputIsMissing returns the first result of run that has no node with OutputMissing. A kill rightly
// gives up on the output if a request takes seconds, as one may on a busy machine.
func retryIfOutputIsMissing(
	t *testing.T, retries *testutil.RetryBudget, run func() *consulexec.Result,
) *consulexec.Result {
	t.Helper()
	lacksOutput := func(n consulexec.NodeResult) bool { return n.OutputMissing }

	for {
		result := run()
		if !slices.ContainsFunc(result.Nodes, lacksOutput) {
			return result
		}
		retries.Take(t, "output is missing")
	}
}

// floodingCommand prints more than an agent can send within the time for a kill, and then creates the
// file $1. It ignores SIGTERM while it prints, so that a kill cannot end the flood early. The file $1.out
// gets each piece after it has been printed.
const floodingCommand = `
	trap '' TERM
	yes | head -c 100000000 | tee "$1.out"
	trap - TERM
	touch "$1"
	exec sleep 4321
`

// maxFloodRead is far less than floodingCommand prints.
const maxFloodRead = 10 << 20

func (c *killCluster) testFloodWithRecovery(t *testing.T) {
	isKilled := func(n consulexec.NodeResult) bool { return n.State == consulexec.StateKilled }

	for {
		doneFile := filepath.Join(t.TempDir(), "done")
		result := c.floodAndCancel(t, doneFile,
			consulexec.WithKillOnCancel(), consulexec.WithRecovery(time.Minute))
		if slices.ContainsFunc(result.Nodes, isKilled) {
			checkKilledWithoutFlood(t, result, doneFile)
			return
		}

		// On a busy machine, the flooded server may not answer in time, and the run rightly gives up.
		c.retries.Take(t, fmt.Sprintf("the kill is not confirmed: %v", result.Err()))
	}
}

func (c *killCluster) testFloodWithStop(t *testing.T) {
	const id = "flood"
	doneFile := filepath.Join(t.TempDir(), "done")
	c.floodAndCancel(t, doneFile, consulexec.WithID(id, time.Hour))
	waitUntil(t, "the node has retained the flood", func() bool {
		_, err := os.Stat(doneFile)
		return err == nil
	})

	result, err := consulexec.Stop(t.Context(), id, c.client)

	checkErrorText(t, err, "")
	checkKilledWithoutFlood(t, result, doneFile)
}

// floodAndCancel runs floodingCommand on one node, and cancels the run at its first output.
func (c *killCluster) floodAndCancel(
	t *testing.T, doneFile string, extra ...consulexec.Option,
) *consulexec.Result {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	extra = append(extra,
		consulexec.WithNodes("client-1"),
		consulexec.WithArgs(doneFile),
		consulexec.OnOutput(func(string, []byte) { cancel() }))

	result, err := c.start(ctx, t, floodingCommand, extra...).Wait()

	checkErrorIs(t, err, context.Canceled)
	return result
}

func checkKilledWithoutFlood(t *testing.T, result *consulexec.Result, doneFile string) {
	t.Helper()
	checkStates(t, result, "client-1: killed")

	printed, err := os.Stat(doneFile + ".out")
	if err != nil {
		t.Fatal(err)
	}
	for _, n := range result.Nodes {
		if n.OutputBytes > maxFloodRead {
			t.Errorf("got %d bytes, want at most the beginning of the flood", n.OutputBytes)
		}

		// On a busy machine, the agent slows the command down so much that all of its output may arrive.
		if n.OutputBytes < printed.Size() && !n.OutputMissing {
			t.Errorf("got %d of at least %d bytes, want OutputMissing", n.OutputBytes, printed.Size())
		}
	}
}

// start starts a run in the background. Its callbacks are checked when the test ends.
func (c *killCluster) start(
	ctx context.Context, t *testing.T, command string, extra ...consulexec.Option,
) *consulexec.Exec {
	t.Helper()
	extra = append(extra, c.client, longAckTimeout, consulexec.WithShell("/bin/sh"))
	consumer := testutil.NewConsumer(t)
	e, err := consulexec.New(command, append(consumer.Options(), extra...)...)
	if err != nil {
		t.Fatal(err)
	}
	if err := e.Start(ctx); err != nil {
		t.Fatal(err)
	}

	t.Cleanup(func() {
		result, _ := e.Wait()
		consumer.Check(result)
	})
	return e
}
