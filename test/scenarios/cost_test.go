package scenarios

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

// printCosts makes TestCosts a measurement. That is no Benchmark, because testing/synctest needs a test.
var printCosts = flag.Bool("costs", false, "print what a call costs, for docs/internals/measurements.md")

// A workload is one call on nodes that all succeed.
type workload struct {
	name    string
	nodes   int
	options options

	// The commands end at even intervals between these durations.
	shortest, longest time.Duration

	// isRepeated says that an earlier call has finished the run. It needs an ID.
	isRepeated bool

	// The most Raft writes that the call may make. That is one more than usual, because it depends on
	// what each listing happens to have. They are 0 for a workload that only -costs measures.
	maxWrites, maxWritesWithID int
}

var workloads = []workload{
	{name: "5", nodes: 5, maxWrites: 5, maxWritesWithID: 10},
	{
		name:            "5",
		nodes:           5,
		shortest:        5 * time.Second,
		longest:         17 * time.Second,
		maxWrites:       6,
		maxWritesWithID: 16,
	},
	{name: "1,000", nodes: 1000, shortest: time.Second, longest: 30 * time.Second},
	{
		name:     "1,000, 50 at a time",
		nodes:    1000,
		options:  options{consulexec.WithConcurrency(50)},
		shortest: 5 * time.Second,
		longest:  15 * time.Second,
	},
	{name: "20,000", nodes: 20_000, shortest: time.Second, longest: 30 * time.Second},
	{name: "1,000, repeated", nodes: 1000, isRepeated: true},
	{
		name:       "1,000, repeated, `WithoutReplay`",
		nodes:      1000,
		options:    options{consulexec.WithoutReplay()},
		isRepeated: true,
	},
}

// TestCosts checks the Raft writes of the quick workloads. With a flag, it also prints a table for
// "The cost of an ID" in docs/internals/measurements.md:
//
//	go test ./test/scenarios -run TestCosts -costs -v
func TestCosts(t *testing.T) {
	for _, w := range workloads {
		if w.maxWrites > 0 {
			w.checkWrites(t, w.maxWrites)
		}
		if w.maxWritesWithID > 0 {
			w.checkWrites(t, w.maxWritesWithID, withID)
		}
	}

	if *printCosts {
		printCostTable(t)
	}
}

// checkWrites checks that the call makes at most so many Raft writes.
func (w workload) checkWrites(t *testing.T, limit int, extra ...consulexec.Option) {
	t.Helper()
	if c := w.measure(t, extra...); c.raftWrites > limit {
		t.Errorf("nodes: %s, duration: %v: got %d Raft writes, want at most %d",
			w.name, c.duration, c.raftWrites, limit)
	}
}

// printCostTable measures all workloads, and prints them as Markdown.
func printCostTable(t *testing.T) {
	fmt.Println("| nodes | ID | duration | requests | Raft writes " +
		"| record, per node | largest value | largest transaction |")
	fmt.Println("|---|---|---:|---:|---:|---:|---:|---:|")
	for _, w := range workloads {
		if !w.isRepeated {
			c := w.measure(t)
			fmt.Printf("| %s | without | %.1f s | %d | %d | | | %.1f KB |\n",
				w.name, c.duration.Seconds(), c.requests, c.raftWrites, kilobytes(c.largestTxn))
		}

		c := w.measure(t, withID)
		fmt.Printf("| %s | with | %.1f s | %d | %d | %d B | %.1f KB | %.1f KB |\n",
			w.name, c.duration.Seconds(), c.requests, c.raftWrites,
			c.recordSize/w.nodes, kilobytes(c.largestValue), kilobytes(c.largestTxn))
	}
}

func kilobytes(bytes int) float64 { return float64(bytes) / 1000 }

// A cost is what one call has asked of Consul, without what the agents write. Sizes are in bytes.
type cost struct {
	duration   time.Duration
	requests   int
	raftWrites int

	recordSize   int // of the keys and values that stay in Consul
	largestValue int // that a transaction has written to the record
	largestTxn   int // the body of its request
}

// measure makes the call on a new cluster.
func (w workload) measure(t *testing.T, extra ...consulexec.Option) cost {
	var c cost
	testutil.Bubble(t, w.cluster(), func(t *testing.T, srv *exectest.Server) {
		opts := slices.Concat(w.options, extra, options{consulexec.WithClient(srv.Client())})
		call := func() {
			result, err := consulexec.Run(t.Context(), "x", opts...)
			if err != nil || len(result.Nodes) != w.nodes {
				t.Fatalf("got %d nodes and the error %v, want %d successes",
					len(result.Nodes), err, w.nodes)
			}
		}
		if w.isRepeated {
			call()
			time.Sleep(time.Minute) // the limit on events must not delay the next call
		}

		earlierRequests := len(srv.Requests())
		began := time.Now()
		call()
		c.duration = time.Since(began)

		for _, r := range srv.Requests()[earlierRequests:] {
			c.addRequest(t, r)
		}
		c.recordSize = storedBytes(t, srv.Client())
	})
	return c
}

// cluster returns the nodes of the workload.
func (w workload) cluster() []exectest.Option {
	// The durations are shuffled, so that neighbours by name do not end together. The stride is
	// a prime, and so reaches each rank once.
	const stride = 7919
	interval := (w.longest - w.shortest) / time.Duration(w.nodes-1)

	var nodes []exectest.Option
	for i := range w.nodes {
		rank := i * stride % w.nodes
		duration := w.shortest + time.Duration(rank)*interval
		command := func(ctx context.Context, j *exectest.Job) int {
			sleeps(duration)(ctx, j)
			return succeeds(ctx, j)
		}
		nodes = append(nodes, testutil.Node(fmt.Sprintf("web-%05d", i+1), command))
	}
	return nodes
}

// addRequest counts a request.
func (c *cost) addRequest(t *testing.T, r exectest.Request) {
	c.requests++

	// Events travel by gossip, and the leader renews a session in its memory.
	bypassesRaft := r.Method == http.MethodGet ||
		strings.HasPrefix(r.Path, "/v1/event/fire/") ||
		strings.HasPrefix(r.Path, "/v1/session/renew/")
	if bypassesRaft {
		return
	}
	if r.Path != "/v1/txn" {
		c.raftWrites++
		return
	}

	var ops api.TxnOps
	if err := json.Unmarshal(r.Body, &ops); err != nil {
		t.Fatal(err)
	}
	if slices.ContainsFunc(ops, isWriteOp) {
		c.raftWrites++
	}
	c.largestTxn = max(c.largestTxn, len(r.Body))
	for _, op := range ops {
		if strings.HasPrefix(op.KV.Key, "_rexec/ids/") {
			c.largestValue = max(c.largestValue, len(op.KV.Value))
		}
	}
}

// isWriteOp reports whether an operation makes its transaction go through Raft. Consul answers
// one that only gets and checks keys from its state.
func isWriteOp(op *api.TxnOp) bool {
	verb := string(op.KV.Verb)
	return !strings.HasPrefix(verb, "get") && !strings.HasPrefix(verb, "check-")
}

// storedBytes returns the size of all keys and values in Consul.
func storedBytes(t *testing.T, client *api.Client) int {
	pairs, _, err := client.KV().List("_rexec/", nil)
	if err != nil {
		t.Fatal(err)
	}

	size := 0
	for _, pair := range pairs {
		size += len(pair.Key) + len(pair.Value)
	}
	return size
}
