//go:build long

package integration

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/internal/testsupport/devcluster"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

// hangAfterCanary is the format of a command that succeeds on the first node, and hangs on
// all others. Its argument is a file, to which each node appends the command's process ID.
const hangAfterCanary = `
	pids='%s'
	echo $$ >>"$pids"
	[ $(wc -l <"$pids") = 1 ] || exec sleep 4321
`

// One machine starts a rollout to four nodes, and another one stops it in the second batch.
// The first caller, a later one and the nodes agree on what has happened.
func TestStopEndsARolloutFromAnotherMachine(t *testing.T) {
	needsConsul(t)
	cluster := startCluster(t, devcluster.Config{Nodes: devcluster.Nodes(1, 4)})

	const id = "deploy"
	pidFile := filepath.Join(t.TempDir(), "pids")
	rollOutVia := func(agent string) *consulexec.Result {
		result, _ := testutil.RunWithConsumer(t.Context(), t, fmt.Sprintf(hangAfterCanary, pidFile),
			consulexec.WithClient(cluster.Client(agent)),
			longAckTimeout,
			consulexec.WithID(id, time.Hour),
			consulexec.WithNodeRegexp("^client"),
			consulexec.WithBatches("1", "2", "1"))
		return result
	}

	firstCall := make(chan *consulexec.Result, 1)
	go func() { firstCall <- rollOutVia("client-1") }()
	waitUntil(t, "the second batch has started", func() bool { return countStarts(t, pidFile) == 3 })

	stopped, err := consulexec.Stop(t.Context(), id, consulexec.WithClient(cluster.Client("client-2")))

	checkErrorText(t, err, "")
	checkNodeCount(t, stopped, 4)
	states := testutil.States(stopped)
	if strings.Count(states, "exit 0") != 1 || strings.Count(states, "killed") != 2 {
		t.Errorf("Stop reports %q, want one node with exit 0 and two that are killed", states)
	}

	laterCall := rollOutVia("client-3")
	checkStoppedBeforeLastNode(t, "the first call", <-firstCall)
	checkStoppedBeforeLastNode(t, "a later call", laterCall)

	if starts := countStarts(t, pidFile); starts != 3 {
		t.Errorf("%d nodes have started the command, want 3", starts)
	}
	checkProcessesAreGone(t, pidFile)
}

// checkStoppedBeforeLastNode checks the result of a call whose ID was stopped when three of
// its four nodes had started.
func checkStoppedBeforeLastNode(t *testing.T, call string, result *consulexec.Result) {
	t.Helper()
	states := testutil.States(result)
	if len(result.Nodes) != 4 || strings.Count(states, "skipped") != 1 {
		t.Errorf("%s reports %q, want four nodes of which one is skipped", call, states)
	}
	if !errors.Is(result.Err(), consulexec.ErrStopped) {
		t.Errorf("%s has the error %v, want ErrStopped", call, result.Err())
	}
}

// checkProcessesAreGone checks that no process exists whose ID is in the file.
func checkProcessesAreGone(t *testing.T, pidFile string) {
	t.Helper()
	pids, err := os.ReadFile(pidFile)
	if err != nil {
		t.Fatal(err)
	}
	for pid := range strings.FieldsSeq(string(pids)) {
		if _, err := os.Stat("/proc/" + pid); err == nil {
			t.Errorf("process %s of the command keeps running, want it killed", pid)
		}
	}
}
