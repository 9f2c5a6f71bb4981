//go:build long

package integration

import (
	"context"
	"errors"
	"flag"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/test/devcluster"
	"github.com/consulexec/consulexec/test/faults"
	"github.com/consulexec/consulexec/test/testutil"
)

// rounds has each fault happen several times, at random moments:
//
//	go test -tags long -count=1 -v -timeout 2h -run TestRecovery ./test/integration -rounds 10
var rounds = flag.Int("rounds", 1, "how often each fault of TestRecovery happens: once a second after the command has started, the others at random")

// TestRecovery has each fault happen to runs with and without WithRecovery.
func TestRecovery(t *testing.T) {
	needsConsul(t)
	for _, group := range faults.Groups {
		t.Run("to "+group.Name, func(t *testing.T) {
			t.Parallel()
			cluster := devcluster.Start(t, devcluster.Config{Nodes: faults.Nodes(t.TempDir())})
			for _, fault := range group.Faults {
				t.Run(fault.Name, func(t *testing.T) {
					for i := range *rounds {
						after := time.Second
						if i > 0 {
							after = rand.N(9 * time.Second)
						}
						happen(t, fault, cluster, after, "client-1")
					}
				})
			}
			checkNothingLeft(t, cluster)
		})
	}
}

// TestNetwork has twelve nodes at two sites. Four of them, with one of the three servers, are
// at the far one.
func TestNetwork(t *testing.T) {
	needsConsul(t)
	if err := devcluster.CheckNetwork(); err != nil {
		t.Skip(err)
	}
	nodes := faults.Nodes(t.TempDir())
	for _, name := range []string{"client-3", "client-4", "client-5", "client-6", "client-7"} {
		nodes = append(nodes, devcluster.Node{Name: name})
	}
	nodes = append(nodes, devcluster.Node{Name: "client-8", Site: "far"}, devcluster.Node{Name: "client-9", Site: "far"})
	cluster := devcluster.Start(t, devcluster.Config{Nodes: nodes, Network: true})
	for _, fault := range faults.Network.Faults {
		t.Run(fault.Name, func(t *testing.T) { happen(t, fault, cluster, time.Second, "client-1", "client-9") })
	}
	t.Run("the link is cut before the run", func(t *testing.T) { runsOnOneSite(t, cluster) })
	checkNothingLeft(t, cluster)
}

// checkNothingLeft waits until Consul has removed what runs have left that could not reach it.
func checkNothingLeft(t *testing.T, cluster *devcluster.Cluster) {
	t.Helper()
	client := cluster.Client("server-1")
	await(t, "end of all sessions and keys", func() bool {
		sessions, _, err := client.Session().List(nil)
		keys, _, listErr := client.KV().Keys("", "", nil)
		if err := errors.Join(err, listErr); err != nil {
			t.Error(err)
		}
		return len(sessions)+len(keys) == 0
	})
}

// An unlucky run has a fault.
type unlucky struct {
	*testutil.Recorder
	exec     *consulexec.Exec
	count    slowCount
	recovers bool
}

// happen has a fault happen to runs through the agents of some nodes, some time after all
// nodes have started the command. Each agent has a run with recovery and one without.
func happen(t *testing.T, fault faults.Fault, cluster *devcluster.Cluster, after time.Duration, agents ...string) {
	nodes := len(cluster.Nodes())
	var happening sync.WaitGroup
	defer happening.Wait()
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	defer cancel()
	target := &faults.Target{Cluster: cluster}
	var runs []unlucky
	for _, agent := range agents {
		p, reach := newProxy(t, cluster.Address(agent))
		for _, recovers := range []bool{false, true} {
			r := unlucky{Recorder: testutil.NewRecorder(t, cluster.Client("server-1")), count: newSlowCount(t), recovers: recovers}
			options := options{patient, reach}
			if recovers {
				options = append(options, consulexec.WithRecovery(2*faults.RecoveryTimeout))
				r.count.Command = fault.NewCommand(t.TempDir())
			}
			r.exec = r.New(r.count.Text, options...)
			if err := r.exec.Start(ctx); err != nil {
				t.Fatal(err)
			}
			runs = append(runs, r)
			target.Proxy, target.Command = p, r.count.Command
		}
	}
	for _, r := range runs {
		await(t, "start of each command", func() bool { return r.count.ran(t) >= nodes })
		await(t, "end of the offers", func() bool { // or an agent that is killed may run a plain command again
			keys, _, err := cluster.Client("server-1").KV().Keys("_rexec/"+r.Sessions()[0], "", nil)
			return r.recovers || err == nil && !slices.ContainsFunc(keys, func(key string) bool { return strings.HasSuffix(key, "/job") })
		})
	}
	happening.Go(func() {
		if err := fault.Inject(ctx, target, after); err != nil {
			t.Error(err)
		}
	})
	for _, r := range runs {
		r.check(t, nodes)
	}
}

// check waits for the end of a run. With recovery all nodes are complete. Without, the result says
// which are not: they are lost or still run, their agents gave up, or output is missing. No
// node has started the command twice.
func (r unlucky) check(t *testing.T, nodes int) {
	t.Helper()
	result, err := r.exec.Wait()
	t.Logf("recovery %v, %v: %s; %v", r.recovers, result.Ended.Sub(result.Started).Round(time.Second), testutil.States(result), err)
	if r.recovers {
		if _, err := r.Check(r.exec); err != nil {
			t.Error(err)
		}
		r.count.check(t, result, nodes)
		return
	}
	r.CheckCalls(result)
	r.CheckResult(result)
	if ran := r.count.ran(t); ran != nodes || len(result.Nodes) != nodes {
		t.Errorf("%d nodes ran the command, %d are in the result, want %d", ran, len(result.Nodes), nodes)
	}
	for _, n := range result.Nodes {
		said := n.State == consulexec.StateLost || n.State == consulexec.StateRunning || n.ExitCode == 255 || says(n.Err, "output is missing")
		if !r.count.isComplete(n) && !said {
			t.Errorf("%s: %v, code %d, error %v, output %q", n.Node, n.State, n.ExitCode, n.Err, n.Output)
		}
	}
}

// runsOnOneSite cuts the link before runs begin. What comes through the site with the leader
// runs there only. The other one has none, so no node runs what comes through it.
func runsOnOneSite(t *testing.T, cluster *devcluster.Cluster) {
	for leader(t, cluster) == "server-3" { // the run would wait for an election
		if err := cluster.Restart("server-3"); err != nil {
			t.Fatal(err)
		}
	}
	if err := cluster.Cut(); err != nil {
		t.Fatal(err)
	}
	none, some := newTally(t, 1), newTally(t, 1)
	_, result, err := testutil.Execute(t, cluster.Client("server-1"), some.command, consulexec.WithAckTimeout(10*time.Second))
	if err != nil {
		t.Error(err)
	}
	refused, err := consulexec.Run(t.Context(), none.command, consulexec.WithClient(cluster.Client("client-9")))
	if !errors.Is(err, consulexec.ErrUnavailable) || refused.Submitted {
		t.Errorf("error %v, submitted %v, want ErrUnavailable", err, refused.Submitted)
	}
	if err := cluster.Heal(); err != nil {
		t.Fatal(err)
	}
	if _, later, err := testutil.Execute(t, cluster.Client("server-1"), "true", patient); err != nil || later.Err() != nil {
		t.Errorf("a later run: error %v, result %v", err, later.Err())
	}
	for _, node := range []string{"server-3", "client-2", "client-8", "client-9"} {
		if n, _ := result.Node(node); n.State != consulexec.StateNoResponse {
			t.Errorf("%s is %v", node, n.State)
		}
	}
	none.check(t, refused, 0)
	some.check(t, result, len(cluster.Nodes())-strings.Count(testutil.States(result), "no response"))
}

func leader(t *testing.T, cluster *devcluster.Cluster) string {
	t.Helper()
	leader, err := cluster.Leader("")
	if err != nil {
		t.Fatal(err)
	}
	return leader
}
