//go:build long

package integration

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/internal/testsupport/devcluster"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

// agentConnectionLimit is how many connections an agent grants one client address: the
// default of limits.http_max_conns_per_client.
const agentConnectionLimit = 200

// The cluster has three servers and six clients, which is enough for gossip to miss a node
// now and then. Its nodes have long random names, of which few fit into one event.
func TestRunsReachEveryNodeOfABusyCluster(t *testing.T) {
	needsConsul(t)
	nodes := devcluster.Nodes(3, 6)
	for i := range nodes {
		nodes[i].Name = randomNodeName()
	}
	cluster := startCluster(t, devcluster.Config{Nodes: nodes, Open: true})

	t.Run("no run misses a node", func(t *testing.T) {
		testNoRunMissesANode(t, cluster)
	})
	t.Run("concurrent runs share connections", func(t *testing.T) {
		testConcurrentRunsShareConnections(t, cluster)
	})
	t.Run("a run survives dropped connections", func(t *testing.T) {
		testRunSurvivesDroppedConnections(t, cluster)
	})

	// This subtest is the last, because it leaves its nodes in the catalog.
	t.Run("events for a thousand names do not overload gossip", func(t *testing.T) {
		testThousandNodeNames(t, cluster)
	})
}

// randomNodeName returns a name like those that cloud providers give their machines.
func randomNodeName() string {
	return fmt.Sprintf("ip-10-%d-%d-%d.%08x.internal",
		rand.IntN(256), rand.IntN(256), rand.IntN(256), rand.Uint32())
}

// testNoRunMissesANode makes 33 runs, through each agent in turn. Three of them are
// rolling runs, which address their nodes by name.
func testNoRunMissesANode(t *testing.T, cluster *devcluster.Cluster) {
	nodes := cluster.Nodes()
	for i := range 33 {
		var rolling options
		if i%11 == 10 {
			rolling = options{consulexec.WithConcurrency(2), consulexec.WithMaxFailures(1)}
		}
		command := newCountingCommand(t, 0)

		result, _ := runRecorded(t, cluster.Client(nodes[i%len(nodes)]), command.text, rolling...)

		command.checkAllSucceeded(t, result, len(nodes))
	}
}

// crowdedDialer connects from the client address whose connections are exhausted. An agent
// counts each address separately, so the cluster's own clients are not refused.
var crowdedDialer = net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, 2)}}

// dialSlowAgent returns a slowConn from the address of crowdedDialer.
func dialSlowAgent(ctx context.Context, network, address string) (net.Conn, error) {
	conn, err := crowdedDialer.DialContext(ctx, network, address)
	if err != nil {
		return nil, err
	}
	return &slowConn{TCPConn: conn.(*net.TCPConn)}, nil
}

// A slowConn delays all responses but the first, which may be a refusal. So requests compete
// for it. The delay also gives the goroutine that writes a request time to finish on an
// overloaded machine: net/http closes the connection if that is 50 ms behind the response.
type slowConn struct {
	*net.TCPConn
	isGranted bool
}

func (c *slowConn) Read(b []byte) (int, error) {
	n, err := c.TCPConn.Read(b)
	if c.isGranted && err == nil {
		time.Sleep(300 * time.Millisecond)
	}
	c.isGranted = true
	return n, err
}

// The connections of an agent are exhausted twice: before a run begins, and then for longer than the
// run's session lives without a renewal.
func TestRunWaitsForAnAgentThatHasTooManyConnections(t *testing.T) {
	needsConsul(t)

	// With several servers, a busy machine can cause an election. If that fails a heartbeat, the agent
	// reports the exit code 255.
	cluster := startCluster(t, devcluster.Config{Nodes: devcluster.Nodes(1, 0), Open: true})
	node := cluster.Nodes()[0]
	address := cluster.Address(node)

	// Unlike the cluster's clients, this one has no open connection yet.
	client := newClient(t, &api.Config{
		Address:    address,
		HttpClient: &http.Client{Transport: &http.Transport{DialContext: dialSlowAgent}},
	})
	acked := make(chan struct{})
	e, err := consulexec.New("sleep 35",
		longAckTimeout,
		consulexec.WithClient(client),
		consulexec.WithNodes(node),
		consulexec.OnAck(func(string) { close(acked) }))
	if err != nil {
		t.Fatal(err)
	}

	release := exhaustConnections(t, address)
	if err := e.Start(t.Context()); err != nil {
		t.Error(err)
	}
	sleep(t.Context(), 8*time.Second) // longer than a run waits for a Consul that is down
	release()
	waitUntilClosed(t, "the node has acknowledged the job", acked)

	release = exhaustConnections(t, address)
	defer release()
	result, err := e.Wait()

	if err != nil {
		t.Errorf("got the error %q with the states %q, want none", err, testutil.States(result))
	}
}

// exhaustConnections occupies all connections that an agent grants, including those that
// become free later, until release is called.
func exhaustConnections(t *testing.T, address string) (release func()) {
	ctx, cancel := context.WithCancel(t.Context())
	exhausted := make(chan struct{})
	onRefusal := sync.OnceFunc(func() { close(exhausted) })

	var dialers sync.WaitGroup
	for range agentConnectionLimit + 10 {
		dialers.Go(func() {
			if err := occupyConnection(ctx, address, onRefusal); err != nil {
				t.Error(err)
			}
		})
	}
	waitUntilClosed(t, "the agent refuses a connection", exhausted)

	return func() {
		cancel()
		dialers.Wait()
	}
}

// occupyConnection keeps a connection to an agent open until ctx ends. If the agent closes
// the connection, it calls onRefusal and dials again.
func occupyConnection(ctx context.Context, address string, onRefusal func()) error {
	for ctx.Err() == nil {
		conn, err := crowdedDialer.Dial("tcp", address)
		if err != nil {
			return err
		}
		context.AfterFunc(ctx, func() { conn.Close() })

		// Consul sends nothing on a connection that it grants, so this blocks.
		io.Copy(io.Discard, conn)
		conn.Close()

		onRefusal()
		sleep(ctx, 50*time.Millisecond)
	}
	return nil
}

// testConcurrentRunsShareConnections makes a hundred runs at once through one agent. They
// use at most half of the connections that it grants.
func testConcurrentRunsShareConnections(t *testing.T, cluster *devcluster.Cluster) {
	nodes := cluster.Nodes()[6:]
	proxy, viaProxy := startProxy(t, cluster.Address(nodes[0]))

	var runs sync.WaitGroup
	for range 100 {
		runs.Go(func() {
			result, err := consulexec.Run(t.Context(), "sleep 2",
				viaProxy, longAckTimeout, consulexec.WithNodes(nodes...))
			if err != nil {
				t.Errorf("got the error %q with the states %q, want none", err, testutil.States(result))
			}
		})
	}
	runs.Wait()

	if peak := proxy.PeakConnections(); peak > agentConnectionLimit/2 {
		t.Errorf("the runs had %d connections at once, want at most %d", peak, agentConnectionLimit/2)
	}
}

// testRunSurvivesDroppedConnections drops the connections of a run five times a second.
func testRunSurvivesDroppedConnections(t *testing.T, cluster *devcluster.Cluster) {
	nodes := cluster.Nodes()
	proxy, viaProxy := startProxy(t, cluster.Address(nodes[8]))

	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	keepDropping := func() {
		for ctx.Err() == nil {
			proxy.DropConnections()
			sleep(ctx, 200*time.Millisecond)
		}
	}

	// Until the last ack, the run may create a session for fences. If the answer to that
	// were lost, the session would stay for its TTL, and the recorder would report it.
	acks := 0
	dropAfterLastAck := consulexec.OnAck(func(string) {
		acks++
		if acks == len(nodes) {
			go keepDropping()
		}
	})
	command := newCountingCommand(t, 50)

	result, _ := runRecorded(t, cluster.Client(nodes[0]), command.text, viaProxy, dropAfterLastAck)

	command.checkAllSucceeded(t, result, len(nodes))
}

// testThousandNodeNames names a thousand nodes without agents, and the cluster's own. That
// takes many events, and those for the agents come last. If gossip were overloaded, they would
// arrive too late.
func testThousandNodeNames(t *testing.T, cluster *devcluster.Cluster) {
	agents := cluster.Nodes()
	client := cluster.Client(agents[8])
	names := make([]string, 1000)
	for i := range names {
		names[i] = randomNodeName()
	}
	registerHealthyNodes(t, client, names)
	command := newCountingCommand(t, 1)

	_, result, err := testutil.Execute(t, client, command.text,
		consulexec.WithAckTimeout(10*time.Second),
		consulexec.WithNodes(slices.Concat(names, agents)...))

	t.Logf("the run took %v, error %v", result.Ended.Sub(result.Started), err)
	missed := 0
	for _, node := range agents {
		n, _ := result.Node(node)
		switch n.State {
		case consulexec.StateSucceeded, consulexec.StateFailed:
		case consulexec.StateNoResponse:
			missed++
		default:
			t.Errorf("%s is %v with the error %v, want it to have exited", node, n.State, n.Err)
		}
	}

	// Even on an idle cluster of this size, about one event in twenty misses one agent. With so
	// many silent nodes, the run does not send the job again.
	if missed > 1 {
		t.Errorf("%d of %d agents have not responded, want at most 1", missed, len(agents))
	}
	command.checkTruthful(t, result, len(agents)-missed)
}

// registerHealthyNodes adds nodes without agents to the catalog. They count as alive until
// the leader next reconciles the catalog with gossip.
func registerHealthyNodes(t *testing.T, client *api.Client, names []string) {
	t.Helper()
	const nodesPerTxn = 30 // each takes two of a transaction's 64 operations
	type object = map[string]any

	for batch := range slices.Chunk(names, nodesPerTxn) {
		var ops []object
		for _, name := range batch {
			node := object{"Node": name, "Address": "127.0.0.1"}
			check := object{
				"Node":    name,
				"CheckID": "serfHealth",
				"Name":    "Serf Health Status",
				"Status":  api.HealthPassing,
			}
			ops = append(ops,
				object{"Node": object{"Verb": "set", "Node": node}},
				object{"Check": object{"Verb": "set", "Check": check}})
		}
		if _, err := client.Raw().Write("/v1/txn", ops, nil, nil); err != nil {
			t.Fatal(err)
		}
	}
}
