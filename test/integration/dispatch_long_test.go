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
	"github.com/consulexec/consulexec/test/devcluster"
	"github.com/consulexec/consulexec/test/faults"
	"github.com/consulexec/consulexec/test/testutil"
)

// TestNineNodes has a cluster in which gossip misses a node now and then.
func TestNineNodes(t *testing.T) {
	needsConsul(t)
	nodes := devcluster.Nodes(3, 6)
	for i := range nodes {
		nodes[i].Name = randomName()
	}
	cluster := startCluster(t, devcluster.Config{Nodes: nodes})
	t.Run("nobody is missed", func(t *testing.T) {
		var beside sync.WaitGroup
		beside.Go(func() { waitsForConnections(t, cluster) })
		defer beside.Wait()
		missesNobody(t, cluster)
	})
	t.Run("many runs", func(t *testing.T) { sharesConnections(t, cluster) })
	t.Run("connections are cut", func(t *testing.T) { losesConnections(t, cluster) })
	t.Run("the leader is lost", func(t *testing.T) { losesLeader(t, cluster) })
	t.Run("a thousand names", func(t *testing.T) { runsOnMany(t, cluster) })
}

// missesNobody makes many runs. Each is complete.
func missesNobody(t *testing.T, cluster *devcluster.Cluster) {
	for i := range 33 {
		options := []consulexec.Option{patient}
		if i%11 == 10 {
			options = append(options, consulexec.WithConcurrency(2), consulexec.WithMaxFailures(1))
		}
		y := newTally(t, 0)
		_, result, _ := testutil.Execute(t, cluster.Client(cluster.Nodes()[i%9]), y.command, options...)
		y.checkAll(t, result, 9)
	}
}

// waitsForConnections takes all connections that an agent grants: before a run begins, and then
// for longer than its session lives without a renewal.
func waitsForConnections(t *testing.T, cluster *devcluster.Cluster) {
	node := cluster.Nodes()[7]
	client := newClient(t, &api.Config{Address: cluster.Address(node), HttpClient: &http.Client{Transport: &http.Transport{}}})
	begun := make(chan struct{})
	e, err := consulexec.New("sleep 35", patient, consulexec.WithClient(client), consulexec.WithNodes(node), consulexec.OnAck(func(string) { close(begun) }))
	if err != nil {
		t.Error(err)
		return
	}
	release := takeConnections(t, cluster.Address(node))
	if err := e.Start(t.Context()); err != nil {
		t.Error(err)
	}
	pause(t.Context(), 8*time.Second) // longer than a run waits for a Consul that is down
	release()
	happens(t, "start of the command", begun)
	defer takeConnections(t, cluster.Address(node))()
	if result, err := e.Wait(); err != nil {
		t.Errorf("error %v, states %s", err, testutil.States(result))
	}
}

// takeConnections takes all connections that an agent grants, and those that it has again, until
// release is called.
func takeConnections(t *testing.T, address string) (release func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var taking sync.WaitGroup
	full := make(chan struct{})
	refused := sync.OnceFunc(func() { close(full) })
	for range 210 { // ten more than it grants
		taking.Go(func() {
			for ctx.Err() == nil {
				conn, err := net.Dial("tcp", address)
				if err != nil {
					t.Error(err)
					return
				}
				context.AfterFunc(ctx, func() { conn.Close() })
				io.Copy(io.Discard, conn) // Consul says nothing to a connection that it grants
				conn.Close()
				refused()
				pause(ctx, 50*time.Millisecond)
			}
		})
	}
	happens(t, "refusal of a connection", full)
	return func() {
		cancel()
		taking.Wait()
	}
}

// sharesConnections has many runs at once over one agent. They take half of the connections
// that it grants.
func sharesConnections(t *testing.T, cluster *devcluster.Cluster) {
	nodes := cluster.Nodes()[6:]
	p, reach := newProxy(t, cluster.Address(nodes[0]))
	var runs sync.WaitGroup
	for range 100 {
		runs.Go(func() {
			result, err := consulexec.Run(t.Context(), "sleep 2", reach, patient, consulexec.WithNodes(nodes...))
			if err != nil {
				t.Errorf("error %v, states %s", err, testutil.States(result))
			}
		})
	}
	runs.Wait()
	if most := p.PeakConnections(); most > 100 {
		t.Errorf("%d connections at once", most)
	}
}

// losesConnections cuts the connections of a run again and again, once all nodes have the job.
// Before that it may create a session for fences, which stays for its TTL if the answer is lost.
func losesConnections(t *testing.T, cluster *devcluster.Cluster) {
	p, reach := newProxy(t, cluster.Address(cluster.Nodes()[8]))
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	cut := func() {
		for ; ctx.Err() == nil; pause(ctx, 200*time.Millisecond) {
			p.DropConnections()
		}
	}
	y, acks := newTally(t, 50), 0
	_, result, _ := testutil.Execute(t, cluster.Client(cluster.Nodes()[0]), y.command, patient, reach, consulexec.OnAck(func(string) {
		if acks++; acks == 9 {
			go cut()
		}
	}))
	y.checkAll(t, result, 9)
}

// newProxy returns a proxy that is closed when the test ends, and how runs reach it.
func newProxy(t *testing.T, target string) (*faults.Proxy, consulexec.Option) {
	p, err := faults.NewProxy(target)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(p.Close)
	return p, consulexec.WithClient(newClient(t, &api.Config{Address: p.Address()}))
}

// losesLeader kills or pauses the leader while the event goes out and the nodes acknowledge.
// Whatever becomes of each ack, no node runs the command twice, and none runs it that is said
// not to respond.
func losesLeader(t *testing.T, cluster *devcluster.Cluster) {
	for _, test := range []struct {
		name          string
		after         time.Duration // the event
		lose, getBack func(node string) error
	}{
		{"killed at once", 0, cluster.Kill, func(node string) error { return cluster.Restart(node) }},
		{"killed", 300 * time.Millisecond, cluster.Kill, func(node string) error { return cluster.Restart(node) }},
		{"paused", 0, cluster.Pause, cluster.Resume},
	} {
		leader, err := cluster.Leader("")
		if err != nil {
			t.Fatal(err)
		}
		back := make(chan error, 1)
		rec := testutil.NewRecorder(t, cluster.Client(cluster.Nodes()[8]))
		rec.Hook = func(call string) {
			if call == "submit" {
				time.AfterFunc(test.after, func() {
					if err := test.lose(leader); err != nil {
						t.Error(err)
					}
					time.AfterFunc(3*time.Second, func() { back <- test.getBack(leader) })
				})
			}
		}
		y := newTally(t, 50)
		result, err := rec.Run(t.Context(), y.command)
		if err := <-back; err != nil {
			t.Error(err)
		}
		t.Logf("%s: error %v, states %s", test.name, err, testutil.States(result))
		took := 0
		for _, n := range result.Nodes {
			if !n.Acked.IsZero() {
				took++
			}
		}
		y.check(t, result, took)
	}
}

func randomName() string {
	return fmt.Sprintf("ip-10-%d-%d-%d.%08x.internal", rand.IntN(256), rand.IntN(256), rand.IntN(256), rand.Uint32())
}

// runsOnMany runs on more than a thousand nodes with random names, of which only nine have an
// agent. Gossip carries the events to all nine.
func runsOnMany(t *testing.T, cluster *devcluster.Cluster) {
	client := cluster.Client(cluster.Nodes()[8])
	names := make([]string, 1000)
	for i := range names {
		names[i] = randomName()
	}
	// Without agents the nodes are alive until the leader compares the catalog with gossip.
	for some := range slices.Chunk(names, 30) {
		var ops []map[string]any
		for _, name := range some {
			ops = append(ops, map[string]any{"Node": map[string]any{"Verb": "set", "Node": map[string]string{"Node": name, "Address": "127.0.0.1"}}},
				map[string]any{"Check": map[string]any{"Verb": "set", "Check": map[string]string{
					"Node": name, "CheckID": "serfHealth", "Name": "Serf Health Status", "Status": api.HealthPassing}}})
		}
		if _, err := client.Raw().Write("/v1/txn", ops, nil, nil); err != nil {
			t.Fatal(err)
		}
	}
	y := newTally(t, 1)
	_, result, err := testutil.Execute(t, client, y.command, consulexec.WithAckTimeout(10*time.Second), consulexec.WithNodes(append(names, cluster.Nodes()...)...))
	t.Logf("took %v, error %v", result.Ended.Sub(result.Started), err)
	for _, node := range cluster.Nodes() {
		if n, _ := result.Node(node); n.State != consulexec.StateExited {
			t.Errorf("%s is %v, error %v", node, n.State, n.Err)
		}
	}
	y.check(t, result, 9)
}
