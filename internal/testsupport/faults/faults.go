// Package faults injects faults into runs on a real cluster: for example, agents die, connections
// stall, or sessions vanish. The integration tests check how the runs cope with each fault, and
// test/bench counts how many results are still complete.
//
// Start with [Groups], which lists the faults, and [Fault.Inject]. This package may
// change at any time.
package faults

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/consulexec/consulexec/internal/testsupport/devcluster"
)

// RecoveryTimeout is a timeout for WithRecovery that is long enough for an agent to restart and for
// the servers to elect a leader.
const RecoveryTimeout = 45 * time.Second

// A Group is a list of faults that are injected into one cluster, one after the other. Different
// groups can run concurrently, each on its own cluster.
type Group struct {
	Name   string
	Faults []Fault

	// IsAboutElections says that the group's cluster needs [devcluster.Config.FastElections].
	IsAboutElections bool
}

// A Fault is something that goes wrong during a run.
type Fault struct {
	// Name describes the fault in the table of docs/internals/measurements.md.
	Name string

	// RecoveryTimeout is a timeout for WithRecovery that is long enough to outlast the fault.
	RecoveryTimeout time.Duration

	restartsOnRequest bool // the command has to ask for a restart of its agent
	inject            func(context.Context, *Target) error
}

// Groups lists the faults that can be injected on any machine. Create the cluster for each
// group from [Nodes].
var Groups = []Group{
	{Name: "servers", Faults: serverFaults, IsAboutElections: true},
	{Name: "clients", Faults: clientFaults},
	{Name: "sessions", Faults: sessionFaults},
}

// Network is the group of faults that need [devcluster.Config.Network]. Create its cluster
// from [Nodes], too.
var Network = Group{Name: "network", Faults: networkFaults}

var serverFaults = []Fault{
	{
		Name:            "the leader is killed, and started 3 s later",
		RecoveryTimeout: RecoveryTimeout,
		inject:          killLeader,
	},
	{
		Name:            "the leader leaves (`consul leave`), and is started",
		RecoveryTimeout: RecoveryTimeout,
		inject:          makeLeaderLeave,
	},
	{
		Name:            "the leader gets SIGTERM, and is started",
		RecoveryTimeout: RecoveryTimeout,
		inject:          terminateLeader,
	},
	{
		Name:            "every server gets SIGTERM and is started, one after the other",
		RecoveryTimeout: RecoveryTimeout,
		inject:          terminateEachServer,
	},
	{
		Name:            "every agent is killed and started, one after the other",
		RecoveryTimeout: RecoveryTimeout,
		inject:          killEachAgent,
	},
}

var clientFaults = []Fault{
	{
		Name:            "a client agent gets SIGTERM, leaves, and is started",
		RecoveryTimeout: RecoveryTimeout,
		inject:          terminateAgent("client-2"),
	},
	{
		Name:            "the agent that has the session gets SIGTERM and is started",
		RecoveryTimeout: RecoveryTimeout,
		inject:          terminateAgent("client-1"),
	},
	{
		Name:              "the command has its own agent restarted, on every node",
		RecoveryTimeout:   RecoveryTimeout,
		restartsOnRequest: true,
		inject:            restartOnRequest,
	},
}

var sessionFaults = []Fault{
	{
		Name:            "the session is destroyed",
		RecoveryTimeout: RecoveryTimeout,
		inject:          destroySessions,
	},
	{
		Name:            "the prefix is deleted",
		RecoveryTimeout: RecoveryTimeout,
		inject:          deletePrefix,
	},
	{
		Name:            "this client is cut off for a minute",
		RecoveryTimeout: 2 * RecoveryTimeout,
		inject:          stallClient,
	},
}

var networkFaults = []Fault{
	{
		Name:            "the link to another site is cut for 30 s",
		RecoveryTimeout: 2 * RecoveryTimeout,
		inject:          partitionSites,
	},
}

// Nodes returns the nodes for a cluster of three servers and two clients, which survives the loss
// of a server. The agents share tmp as their directory for temporary files. The last server and the
// last client are at the site "far".
func Nodes(tmp string) []devcluster.Node {
	nodes := devcluster.Nodes(3, 2)
	for i := range nodes {
		node := &nodes[i]
		node.Env = []string{"TMPDIR=" + tmp, nodeEnv + "=" + node.Name}
		if node.Name == "server-3" || node.Name == "client-2" {
			node.Site = "far"
		}
		if node.Server {
			// Keep autopilot from removing a killed server from Raft. The server then keeps its
			// vote, so the next server can be killed as soon as this one is back.
			node.Config = `autopilot { cleanup_dead_servers = false }`
		}
	}
	return nodes
}

// A Target describes the run into which a fault is injected. The run executes Command, and connects
// to the agent client-1 of Cluster through Proxy.
type Target struct {
	Cluster *devcluster.Cluster
	Proxy   *Proxy
	Command *Command
}

// NewCommand returns the Command that the fault's target has to run. The command keeps
// its files in dir, which must be empty.
func (f Fault) NewCommand(dir string) *Command {
	if f.restartsOnRequest {
		return newCommand(dir, requestRestart)
	}
	return NewCommand(dir)
}

// Inject waits until the nodes have started the command, and then waits for delay to pass. It then
// injects the fault, and returns when the cluster is back in its previous state. If ctx ends before
// the fault is due, Inject injects nothing and returns an error that says so.
func (f Fault) Inject(ctx context.Context, target *Target, delay time.Duration) error {
	if err := target.waitStarted(ctx); err != nil {
		return err
	}
	if !sleep(ctx, delay) {
		return errors.New("the run ended before the fault")
	}
	return f.inject(ctx, target)
}

// waitStarted waits until every node that is going to start the command has done so.
func (t *Target) waitStarted(ctx context.Context) error {
	// startWindow is how long to wait for the other nodes after the first node starts the command.
	// It equals consulexec's default ack timeout, after which no node starts the command.
	const startWindow = 5 * time.Second

	numNodes := len(t.Cluster.Nodes())
	var firstStart time.Time
	for {
		starts, err := t.Command.Starts()
		if err != nil {
			return err
		}
		if starts > 0 && firstStart.IsZero() {
			firstStart = time.Now()
		}

		windowClosed := !firstStart.IsZero() && time.Since(firstStart) > startWindow
		if starts >= numNodes || windowClosed {
			return nil
		}
		if !sleep(ctx, 10*time.Millisecond) {
			return fmt.Errorf("the run ended when %d of %d nodes had started the command",
				starts, numNodes)
		}
	}
}

// sleep waits for d. It returns false if ctx ends first.
func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-ctx.Done():
		return false
	}
}
