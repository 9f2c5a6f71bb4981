//go:build long

package integration

import (
	"context"
	"errors"
	"flag"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/internal/testsupport/devcluster"
	"github.com/consulexec/consulexec/internal/testsupport/faults"
	"github.com/consulexec/consulexec/internal/testsupport/testenv"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

// faultRounds repeats each fault at random moments:
//
//	go test -tags long -count=1 -v -timeout 2h -run AfterEachFault ./test/integration -rounds 10
var faultRounds = flag.Int("rounds", 1,
	"how often TestRecoveryCompletesRunsAfterEachFault injects each fault: "+
		"first a second after the command has started, then at random moments")

// Each fault of package faults hits two runs at once. The one with WithRecovery has
// complete results, and the one without says which results are incomplete.
func TestRecoveryCompletesRunsAfterEachFault(t *testing.T) {
	needsConsul(t)
	for _, group := range faults.Groups {
		t.Run(group.Name, func(t *testing.T) {
			t.Parallel()
			cluster := devcluster.Start(t, devcluster.Config{
				Nodes:         faults.Nodes(t.TempDir()),
				Open:          true,
				FastElections: group.IsAboutElections,
			})

			for _, fault := range group.Faults {
				t.Run(fault.Name, func(t *testing.T) {
					for round := range *faultRounds {
						testFault(t, cluster, fault, faultDelay(round), "client-1")
					}
				})
			}
			waitUntilConsulIsEmpty(t, cluster)
		})
	}
}

// faultDelay returns how long after the start of the command the fault of a round comes.
// The command takes ten seconds.
func faultDelay(round int) time.Duration {
	if round == 0 {
		return time.Second
	}
	return rand.N(9 * time.Second)
}

// The cluster has twelve nodes at two sites. The far site has four of them: server-3,
// which is one of three servers, and client-2, client-8 and client-9.
func TestRunsSurviveANetworkPartition(t *testing.T) {
	needsConsul(t)
	if err := devcluster.CheckNetwork(); err != nil {
		testenv.Unavailable(t, "this machine cannot imitate a network: %v", err)
	}
	nodes := append(faults.Nodes(t.TempDir()),
		devcluster.Node{Name: "client-3"},
		devcluster.Node{Name: "client-4"},
		devcluster.Node{Name: "client-5"},
		devcluster.Node{Name: "client-6"},
		devcluster.Node{Name: "client-7"},
		devcluster.Node{Name: "client-8", Site: "far"},
		devcluster.Node{Name: "client-9", Site: "far"},
	)
	cluster := devcluster.Start(t, devcluster.Config{Nodes: nodes, Network: true, Open: true})

	for _, fault := range faults.Network.Faults {
		t.Run(fault.Name, func(t *testing.T) {
			testFault(t, cluster, fault, time.Second, "client-1", "client-9") // one at each site
		})
	}
	t.Run("the link is cut before the run", func(t *testing.T) {
		testPartitionBeforeRun(t, cluster)
	})
	waitUntilConsulIsEmpty(t, cluster)
}

// waitUntilConsulIsEmpty waits until there is no session and no key. Consul itself removes
// those of a run that could not reach it to clean up.
func waitUntilConsulIsEmpty(t *testing.T, cluster *devcluster.Cluster) {
	t.Helper()
	client := cluster.Client("server-1")
	waitUntil(t, "all sessions and keys of the runs are gone", func() bool {
		sessions, _, sessionsErr := client.Session().List(nil)
		keys, _, keysErr := client.KV().Keys("", "", nil)
		if err := errors.Join(sessionsErr, keysErr); err != nil {
			t.Error(err)
		}
		return len(sessions) == 0 && len(keys) == 0
	})
}

// testFault starts a plain run and a run with recovery through each of the agents. When all
// nodes have started their commands, it waits for delay and injects the fault.
func testFault(
	t *testing.T, cluster *devcluster.Cluster, fault faults.Fault, delay time.Duration, agents ...string,
) {
	// Some faults last until ctx ends, so it is cancelled before the wait for them.
	var injection sync.WaitGroup
	defer injection.Wait()
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	defer cancel()

	var plainRuns, recoveringRuns []faultRun
	var target *faults.Target
	for _, agent := range agents {
		proxy, viaProxy := startProxy(t, cluster.Address(agent))
		plain := startFaultRun(ctx, t, cluster, faults.NewCommand(t.TempDir()), viaProxy)
		recovering := startFaultRun(ctx, t, cluster, fault.NewCommand(t.TempDir()), viaProxy,
			consulexec.WithRecovery(2*faults.RecoveryTimeout))

		plainRuns = append(plainRuns, plain)
		recoveringRuns = append(recoveringRuns, recovering)

		// A fault has one target. Those that are tested with several agents hit all runs.
		target = &faults.Target{Cluster: cluster, Proxy: proxy, Command: recovering.command}
	}

	for i := range agents {
		plainRuns[i].waitUntilStarted(t)
		// While the job exists, an agent that restarts may run a plain command again.
		waitUntilKeyIsDeleted(t, cluster.Client("server-1"), plainRuns[i].recorder, "/job")
		recoveringRuns[i].waitUntilStarted(t)
	}
	injection.Go(func() {
		if err := fault.Inject(ctx, target, delay); err != nil {
			t.Error(err)
		}
	})

	for i := range agents {
		plainRuns[i].checkGapsAreReported(t)
		recoveringRuns[i].checkRecovered(t)
	}
}

// A faultRun is a run on all nodes that a fault is going to hit.
type faultRun struct {
	exec     *consulexec.Exec
	recorder *testutil.Recorder
	command  *faults.Command
	nodes    int
}

func startFaultRun(
	ctx context.Context, t *testing.T, cluster *devcluster.Cluster, command *faults.Command,
	extra ...consulexec.Option,
) faultRun {
	t.Helper()
	recorder := testutil.NewRecorder(t, cluster.Client("server-1"))
	e := recorder.New(command.Text, append(options{longAckTimeout}, extra...)...)
	if err := e.Start(ctx); err != nil {
		t.Fatal(err)
	}
	return faultRun{exec: e, recorder: recorder, command: command, nodes: len(cluster.Nodes())}
}

func (r faultRun) waitUntilStarted(t *testing.T) {
	t.Helper()
	starts := 0
	defer func() {
		if starts < r.nodes { // waitUntil has failed the test
			t.Logf("the command has started %d times, want %d", starts, r.nodes)
			for _, n := range r.waitAndLog(t, "the run").Nodes {
				t.Logf("%s: %s", n.Node, describeNode(n))
			}
		}
	}()

	waitUntil(t, "each node has started the command", func() bool {
		var err error
		starts, err = r.command.Starts()
		if err != nil {
			t.Error(err)
		}
		return starts >= r.nodes
	})
}

// waitAndLog waits for the end of the run, and logs its outcome after a label.
func (r faultRun) waitAndLog(t *testing.T, label string) *consulexec.Result {
	t.Helper()
	result, err := r.exec.Wait()
	took := result.Ended.Sub(result.Started).Round(time.Second)
	t.Logf("%s, after %v: %s; error %v", label, took, testutil.States(result), err)
	return result
}

// checkRecovered waits for the end of a run with recovery. Each node has started the
// command once, and has a complete result.
func (r faultRun) checkRecovered(t *testing.T) {
	t.Helper()
	result := r.waitAndLog(t, "with recovery")

	_, err := r.recorder.Check(r.exec)
	checkFinished(t, err)
	checkStartedOnEachNode(t, r.command, result, r.nodes)
	checkAllComplete(t, r.command, result)
}

// checkGapsAreReported waits for the end of a run without recovery. Each node has started
// the command once, and has a result that is complete or says that it is not.
func (r faultRun) checkGapsAreReported(t *testing.T) {
	t.Helper()
	result := r.waitAndLog(t, "without recovery")

	// The run may have been unable to clean up, so Recorder.Check would ask too much.
	r.recorder.CheckCalls(result)
	r.recorder.CheckResult(result)
	checkStartedOnEachNode(t, r.command, result, r.nodes)

	for _, n := range result.Nodes {
		reportsGap := n.State == consulexec.StateLost ||
			n.State == consulexec.StateRunning ||
			n.ExitCode == exitAgentGaveUp ||
			errors.Is(n.Err, consulexec.ErrOutputMissing)
		if !isComplete(r.command, n) && !reportsGap {
			t.Errorf("%s: %s\nwant a result that is complete, or says that it is not",
				n.Node, describeNode(n))
		}
	}
}

// testPartitionBeforeRun cuts the link between the sites, and then makes a run at each.
// The run at the site with the leader reaches only that site. The far site has no leader,
// so no node runs a command that comes from there.
func testPartitionBeforeRun(t *testing.T, cluster *devcluster.Cluster) {
	// With the leader at the far site, the run would have to wait for an election.
	for currentLeader(t, cluster) == "server-3" {
		if err := cluster.Restart("server-3"); err != nil {
			t.Fatal(err)
		}
	}
	if err := cluster.Cut(); err != nil {
		t.Fatal(err)
	}

	nearCommand := newCountingCommand(t, 1)
	_, nearResult, err := testutil.Execute(t, cluster.Client("server-1"), nearCommand.text,
		consulexec.WithAckTimeout(10*time.Second))
	checkFinished(t, err)

	farCommand := newCountingCommand(t, 1)
	farResult, err := consulexec.Run(t.Context(), farCommand.text,
		consulexec.WithClient(cluster.Client("client-9")))
	checkErrorIs(t, err, consulexec.ErrUnavailable)
	if farResult.Submitted {
		t.Error("Submitted is true for the run at the site without a leader, want false")
	}

	// Once a later run has reached all nodes, late copies of the events have had their
	// chance to start the commands.
	if err := cluster.Heal(); err != nil {
		t.Fatal(err)
	}
	later, _ := runRecorded(t, cluster.Client("server-1"), "true")
	if err := later.Err(); err != nil {
		t.Errorf("a run after the partition has the error %q, want none", err)
	}

	for _, node := range []string{"server-3", "client-2", "client-8", "client-9"} {
		// Which of the two it is depends on whether gossip has noticed the partition yet.
		n, _ := nearResult.Node(node)
		if n.State != consulexec.StateNoResponse && n.State != consulexec.StateDown {
			t.Errorf("%s was cut off from the run and is %v, want no response or down", node, n.State)
		}
	}
	farCommand.checkTruthful(t, farResult, 0)
	states := testutil.States(nearResult)
	silent := strings.Count(states, "no response") + strings.Count(states, "down")
	nearCommand.checkTruthful(t, nearResult, len(cluster.Nodes())-silent)
}
