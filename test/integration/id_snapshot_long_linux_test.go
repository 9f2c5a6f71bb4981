//go:build long

package integration

import (
	"bytes"
	"io"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/internal/testsupport/devcluster"
)

// A restore takes the records back in time, so only the nodes know what has happened since. They
// recognize a run by a name that is in its record, if the snapshot has one.
func TestNodesRememberARunAcrossTheRestoreOfASnapshot(t *testing.T) {
	needsConsul(t)
	nodes := devcluster.Nodes(1, 3)
	for i := range nodes {
		nodes[i].Env = []string{"NODE=" + nodes[i].Name}
	}
	client := startCluster(t, devcluster.Config{Nodes: nodes}).Client("client-1")

	starts := map[string]startLog{
		"older": startLog(t.TempDir()), // than the snapshot
		"newer": startLog(t.TempDir()),
	}
	tryCall := func(id string, names ...string) (*consulexec.Result, error) {
		return consulexec.Run(t.Context(), starts[id].command(`printf %s "$TMPDIR"`),
			consulexec.WithClient(client),
			longAckTimeout,
			consulexec.WithID(id, time.Hour),
			consulexec.WithNodes(names...))
	}
	call := func(id string, names ...string) *consulexec.Result {
		t.Helper()
		result, err := tryCall(id, names...)
		if err != nil {
			t.Fatalf("the call with the ID %q on %q has failed: %v", id, names, err)
		}
		return result
	}

	call("older", "client-1")
	snapshot := saveSnapshot(t, client)
	before := call("older", "client-1", "client-2", "client-3")
	call("newer", "client-2")
	_, err := consulexec.Stop(t.Context(), "older", consulexec.WithClient(client))
	checkErrorText(t, err, "")

	// The snapshot protects client-1, its own state client-2, and nothing client-3.
	for _, name := range []string{"client-1", "client-3"} {
		node, _ := before.Node(name)
		removeStateDirectories(t, string(node.Output))
	}
	if err := client.Snapshot().Restore(nil, bytes.NewReader(snapshot)); err != nil {
		t.Fatal(err)
	}

	// The ID is no longer stopped, so the only problem is the output that client-1 has lost.
	after, err := tryCall("older", "client-1", "client-2", "client-3")
	checkErrorText(t, err, "1 of 3 nodes succeeded, but with a problem")
	lost, _ := after.Node("client-1")
	checkErrorIs(t, lost.Err, consulexec.ErrOutputMissing)
	starts["older"].checkStartedOnceOn(t, "client-1", "client-2", "client-3", "client-3")
	got, _ := after.Node("client-2")
	want, _ := before.Node("client-2")
	if !bytes.Equal(got.Output, want.Output) {
		t.Errorf("client-2: %s\nwant its earlier output, %q", describeNode(got), want.Output)
	}

	call("newer", "client-2")
	starts["newer"].checkStartedOnceOn(t, "client-2", "client-2")
}

func saveSnapshot(t *testing.T, client *api.Client) []byte {
	t.Helper()

	stream, _, err := client.Snapshot().Save(nil)
	if err != nil {
		t.Fatal(err)
	}
	defer stream.Close()

	snapshot, err := io.ReadAll(stream)
	if err != nil {
		t.Fatal(err)
	}
	return snapshot
}

// removeStateDirectories removes both copies of each state directory of the agent with this TMPDIR,
// as a reboot may.
func removeStateDirectories(t *testing.T, tmpdir string) {
	t.Helper()

	dirs, err := filepath.Glob(filepath.Join(tmpdir, ".consulexec-*"))
	if len(dirs) == 0 {
		t.Fatalf("found no state directory in %q (error %v), want some", tmpdir, err)
	}
	for _, dir := range dirs {
		for _, place := range []string{tmpdir, "/dev/shm"} {
			if err := os.RemoveAll(filepath.Join(place, filepath.Base(dir))); err != nil {
				t.Fatal(err)
			}
		}
	}
}
