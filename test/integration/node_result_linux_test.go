package integration

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/internal/testsupport/devcluster"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

// Each recorder checks that OnNodeResult agrees with the Result. These runs add when it comes, and callbacks
// that cancel the run or block it.
func TestNodeResultsOnRealAgents(t *testing.T) {
	needsConsul(t)
	nodes := devcluster.Nodes(1, 1)
	for i := range nodes {
		nodes[i].Env = []string{"NODE=" + nodes[i].Name}
	}
	client := startCluster(t, devcluster.Config{Nodes: nodes}).Client("server-1")

	t.Run("a result does not wait for other nodes", func(t *testing.T) { testResultIsPrompt(t, client) })
	t.Run("a result cancels the run and blocks", func(t *testing.T) { testResultCancelsAndBlocks(t, client) })
	t.Run("a rollout halts", func(t *testing.T) { testSkippedNodeHasAResult(t, client) })
	t.Run("a deploy succeeds", func(t *testing.T) { testHealthyNodeEndsAsSucceeded(t, client) })
}

// exitOnClient begins a command that continues only on the server.
const exitOnClient = `[ "$NODE" = server-1 ] || exit 3; `

func testResultIsPrompt(t *testing.T, client *api.Client) {
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
	defer cancel()
	clientHasResult := newLatch(t)

	result, _ := testutil.NewRecorder(t, client).Run(ctx, exitOnClient+clientHasResult.waitCommand(),
		longAckTimeout, consulexec.OnNodeResult(func(consulexec.NodeResult) { clientHasResult.open(t) }))

	checkStates(t, result, "client-1: exit 3, server-1: exit 0")
}

// The first result ends the context, and returns only when the other node's command is dead.
func testResultCancelsAndBlocks(t *testing.T, client *api.Client) {
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
	defer cancel()
	pidFile := filepath.Join(t.TempDir(), "pid")

	cancelAndBlock := consulexec.OnNodeResult(func(n consulexec.NodeResult) {
		if n.Node != "client-1" {
			return
		}
		waitUntil(t, "the server has started the command", func() bool { return countStarts(t, pidFile) > 0 })
		cancel()
		waitUntil(t, "the command is dead", func() bool { return !isProcessAlive(t, pidFile) })
	})
	result, err := testutil.NewRecorder(t, client).Run(ctx, exitOnClient+`echo $$ >"$1"; exec sleep 4321`,
		longAckTimeout, consulexec.WithArgs(pidFile), consulexec.WithKillOnCancel(), cancelAndBlock)

	checkErrorIs(t, err, context.Canceled)
	checkStates(t, result, "client-1: exit 3, server-1: killed")
}

// isProcessAlive reports whether the process exists whose ID is in a file.
func isProcessAlive(t *testing.T, pidFile string) bool {
	t.Helper()
	text, err := os.ReadFile(pidFile)
	if err != nil {
		t.Fatal(err)
	}
	pid, err := strconv.Atoi(strings.TrimSpace(string(text)))
	if err != nil {
		t.Fatal(err)
	}
	return syscall.Kill(pid, 0) == nil
}

func testSkippedNodeHasAResult(t *testing.T, client *api.Client) {
	result, _ := runRecorded(t, client, exitOnClient+"true",
		consulexec.WithNodes("client-1", "server-1"), consulexec.WithBatches("1"))

	checkStates(t, result, "client-1: exit 3, server-1: skipped")
}

func testHealthyNodeEndsAsSucceeded(t *testing.T, client *api.Client) {
	var states []consulexec.State
	recordState := consulexec.OnEvent(func(event consulexec.Event) {
		if event.Node == "client-1" && event.State != "" {
			states = append(states, event.State)
		}
	})

	_, err := runRecorded(t, client, "true",
		consulexec.WithBatches("1"), consulexec.WithMinHealthyTime(time.Second), recordState)

	checkFinished(t, err)
	want := []consulexec.State{consulexec.StateUnverified, consulexec.StateSucceeded}
	if !slices.Equal(states, want) {
		t.Errorf("the events of client-1 have the states %q, want %q", states, want)
	}
}
