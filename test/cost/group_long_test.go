// The race detector would make this test take minutes, so .ci/run has a command for it.

//go:build long && !race

package cost

import (
	"context"
	"sync"
	"testing"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/deploygroup"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

// A bad release changes all nodes, so its successor has to store each of them in the group's key.
func TestDeploysTakeTurnsOnALargeFleet(t *testing.T) {
	const numNodes = 20_000

	var releases sync.Map // by node
	install := exectest.Run(func(_ context.Context, j *exectest.Job) int {
		releases.Store(j.Node, j.Command)
		if j.Command == "bad" {
			return 1
		}
		return 0
	})
	var nodes []exectest.Option
	for i := range numNodes {
		nodes = append(nodes, exectest.Node(nodeName(i), install, exectest.WithService(service)))
	}

	testutil.Bubble(t, nodes, func(t *testing.T, srv *exectest.Server) {
		deployToAll := func(release string, want consulexec.State) {
			t.Helper()
			result, err := consulexec.Run(t.Context(), release, allAtOnce(srv, release)...)
			if len(result.Nodes) != numNodes || (want == consulexec.StateSucceeded && err != nil) {
				t.Fatalf("%s has %d nodes and the error %v, want %d %v",
					release, len(result.Nodes), err, numNodes, want)
			}
			for _, n := range result.Nodes {
				if got, _ := releases.Load(n.Node); got != release || n.State != want {
					t.Fatalf("%s is %v and has %v, want %v and %s", n.Node, n.State, got, want, release)
				}
			}
		}

		deployToAll("bad", consulexec.StateFailed)
		deployToAll("fix", consulexec.StateSucceeded)
		checkGroupHasAll(t, srv, numNodes)
	})
}

// checkGroupHasAll checks that the only group has so many changed nodes, and about 11 bytes for each.
func checkGroupHasAll(t *testing.T, srv *exectest.Server, numNodes int) {
	t.Helper()
	pairs, _, err := srv.Client().KV().List("_rexec/ids/groups/", nil)
	if err != nil || len(pairs) != 1 {
		t.Fatalf("got %d groups and the error %v, want one", len(pairs), err)
	}

	value := pairs[0].Value
	group, err := deploygroup.Parse(value)
	if err != nil || len(group.Changed) != numNodes || len(value) > 11*numNodes {
		t.Errorf("the group has %d changed nodes in %d bytes (error %v), want %d in at most %d",
			len(group.Changed), len(value), err, numNodes, 11*numNodes)
	}
}
