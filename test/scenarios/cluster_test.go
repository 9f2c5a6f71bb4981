// Package scenarios tests complete runs against the fake cluster of exectest.
//
// All runs take place in a bubble of testing/synctest, where hours pass in no time and
// time.Sleep is exact. A test that needs sockets or processes belongs in package realtime.
//
// Each file covers one subject. These files hold the common helpers:
//
//   - scenario_test.go: a scenario is one run, what happens to it, and what its caller
//     must get. Start here: most new tests are one more row in a table of scenarios.
//   - sequence_test.go: a sequence is several calls on one cluster, usually with one ID.
//   - deployment_test.go: a deployment is a sequence whose command changes the health of a service.
//   - cluster_test.go: withCluster, for tests that fit into neither kind of table.
//   - fleet_test.go: a cluster of numbered nodes, for tests of rollouts.
//   - faults_test.go: what can go wrong with requests, sessions and keys.
//   - checks_test.go: checks that compare a result with what the nodes really did.
//
// To run a single row, name it with underscores for spaces:
//
//	go test ./test/scenarios -run 'TestMaxNodes.*/the_first_node_that_answers'
package scenarios

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/recordstore"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

func TestMain(m *testing.M) {
	recordstore.Iterations = 1 // otherwise checksums take half of the tests' time
	debug.SetGCPercent(400)
	os.Exit(testutil.Main(m))
}

type options = []consulexec.Option

const (
	// runToken is the ACL token that runs get by WithToken.
	runToken = "token-of-the-run"

	// clientToken is the ACL token of the api.Client. No request of a run may carry it.
	clientToken = "token-of-the-client"

	// runID is the ID of idempotent runs. It has characters that a key must escape.
	runID = "deploy 7/ä"
)

// withID makes a run idempotent.
var withID = consulexec.WithID(runID, time.Hour)

// A nodeSpec describes a node of a cluster.
type nodeSpec struct {
	name    string
	command exectest.Handler      // runs in place of the run's command
	agent   []exectest.NodeOption // how the node's agent behaves
}

// node describes a node. The first node of a cluster is its Consul server, and holds
// the sessions.
func node(name string, command exectest.Handler, agent ...exectest.NodeOption) nodeSpec {
	return nodeSpec{name: name, command: command, agent: agent}
}

// numberedNodes returns the nodes n1, n2 and so on.
func numberedNodes(count int, command exectest.Handler) []nodeSpec {
	var nodes []nodeSpec
	for i := range count {
		nodes = append(nodes, node(fmt.Sprint("n", i+1), command))
	}
	return nodes
}

// Behaviours of an agent.
var (
	execDisabled = exectest.ExecDisabled() // it is alive, but ignores all jobs
	down         = exectest.Down()         // the catalog knows that it is down
)

// Commands of a node.
var (
	succeeds    = testutil.Up            // prints "up" and exits with 0
	fails       = exectest.Answer("", 1) // prints nothing and exits with 1
	sleeps      = testutil.Sleeps        // prints nothing and exits with 0 after a while
	runsForever = sleeps(24 * time.Hour)
)

// prints returns a command that prints one text each second, so that each is a chunk
// of its own.
func prints(texts ...string) exectest.Handler {
	return func(ctx context.Context, j *exectest.Job) int {
		for _, text := range texts {
			io.WriteString(j.Output, text)
			sleeps(time.Second)(ctx, j)
		}
		return 0
	}
}

// sleepsUnreported returns a command that runs for d. Its agent stays alive, but gives
// up at once and writes nothing more about it.
func sleepsUnreported(d time.Duration) exectest.Handler {
	return func(ctx context.Context, j *exectest.Job) int {
		io.WriteString(j.Output, "up\n")
		j.Silence()
		return sleeps(d)(ctx, j)
	}
}

// A cluster is a fake Consul cluster that records what the commands on its nodes do.
type cluster struct {
	*exectest.Server

	t       *testing.T
	command string                 // what run and runUnchecked send; the nodes do not look at it
	names   []string               // of the nodes in the first datacenter
	history map[string]*commandLog // by node

	faultsMu     sync.Mutex // guards removeFaults, because a timer may call fail
	removeFaults []func()   // one for each call of fail
	cancel       func()     // cancels the context of a scenario's run

	// concurrentCallers says that several calls share runID at the same time. A node
	// that one of them reports as not reached may have been reached by another.
	concurrentCallers bool
}

// withCluster runs test in a synctest bubble, with a new cluster of these nodes.
func withCluster(t *testing.T, nodes []nodeSpec, test func(*testing.T, *cluster), more ...exectest.Option) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		c := &cluster{t: t, command: "x", history: make(map[string]*commandLog)}

		serverOptions := slices.Clone(more)
		for _, n := range nodes {
			log := new(commandLog)
			c.names = append(c.names, n.name)
			c.history[n.name] = log
			serverOptions = append(serverOptions, testutil.Node(n.name, log.wrap(n.command), n.agent...))
		}

		c.Server = exectest.NewServer(serverOptions...) //nolint:forbidigo // this is in a bubble
		defer c.Close()
		c.endEndlessRuns()
		test(t, c)
	})
}

// maxRequests is several times as many requests as the busiest test makes.
const maxRequests = 20_000

// endEndlessRuns fails the test after maxRequests, and denies all further requests, which
// ends any run. In a bubble, a run that never ends would otherwise show only as a timeout
// of the test binary.
func (c *cluster) endEndlessRuns() {
	requests := 0 // the server calls matchers one at a time
	isTooMany := func(*http.Request) bool {
		requests++
		return requests > maxRequests
	}

	started := time.Now()
	report := sync.OnceFunc(func() {
		var last strings.Builder
		for _, r := range c.Requests()[maxRequests-5 : maxRequests] {
			fmt.Fprintf(&last, "\n%s %s", r.Method, r.Path)
		}
		c.t.Errorf("a run has not ended after %v and %d requests, want it to end. The last were:%s",
			time.Since(started).Round(time.Second), maxRequests, &last)
	})

	c.Fault(exectest.Fault{
		Match: isTooMany,
		Do: func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			report()
			deny(w, r, next)
		},
	})
}

// client returns the option that connects a run to the cluster, with a new client.
func (c *cluster) client() consulexec.Option {
	config := c.Config()
	config.Token = clientToken
	client, err := api.NewClient(config)
	if err != nil {
		c.t.Fatal(err)
	}
	return consulexec.WithClient(client)
}

// newRecorder returns a recorder for one run on the cluster.
func (c *cluster) newRecorder() *testutil.Recorder {
	rec := testutil.NewRecorder(c.t, c.Client())
	rec.Reach = c.client()
	return rec
}

// run runs a command. It checks the order of the callbacks, and compares the result
// with them and with what the nodes did. It returns what Exec.Run returns.
func (c *cluster) run(opts ...consulexec.Option) (*consulexec.Result, error) {
	c.t.Helper()
	return c.runContext(c.t.Context(), opts...)
}

// runContext is run with a context.
func (c *cluster) runContext(ctx context.Context, opts ...consulexec.Option) (*consulexec.Result, error) {
	c.t.Helper()
	rec := c.newRecorder()
	result, err := rec.New(c.command, withRunToken(opts...)...).Run(ctx)

	rec.CheckCalls(result)
	rec.CheckResult(result)
	c.checkTruthful(result)
	return result, err
}

// runWithTimeout is run with a context that ends after timeout.
func (c *cluster) runWithTimeout(
	timeout time.Duration, opts ...consulexec.Option,
) (*consulexec.Result, error) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.t.Context(), timeout)
	defer cancel()
	return c.runContext(ctx, opts...)
}

// runUnchecked is run without a look at the nodes or at Consul: it checks only the callbacks. It is for tests
// in which a node rightly runs the command more than once, and for calls that only set the stage.
func (c *cluster) runUnchecked(opts ...consulexec.Option) (*consulexec.Result, error) {
	all := append(withRunToken(opts...), c.client())
	return testutil.RunWithConsumer(c.t.Context(), c.t, c.command, all...)
}

// stop calls Stop for runID.
func (c *cluster) stop(opts ...consulexec.Option) (*consulexec.Result, error) {
	return consulexec.Stop(c.t.Context(), runID, append(withRunToken(opts...), c.client())...)
}

// withRunToken returns opts with WithToken(runToken) in front, so that they can
// override it.
func withRunToken(opts ...consulexec.Option) options {
	return append(options{consulexec.WithToken(runToken)}, opts...)
}

// newExec returns an Exec that no recorder watches.
func newExec(t *testing.T, opts ...consulexec.Option) *consulexec.Exec {
	t.Helper()
	e, err := consulexec.New("x", opts...)
	if err != nil {
		t.Fatal(err)
	}
	return e
}

// countRequests returns how many requests had this method and path prefix.
func (c *cluster) countRequests(method, prefix string) int {
	count := 0
	for _, r := range c.Requests() {
		if r.Method == method && strings.HasPrefix(r.Path, prefix) {
			count++
		}
	}
	return count
}

// countEvents returns how many requests have tried to fire an event.
func (c *cluster) countEvents() int {
	return c.countRequests("PUT", "/v1/event/fire/")
}

// timesRun returns how often the command has started on these nodes, in total.
func (c *cluster) timesRun(names ...string) int {
	total := 0
	for _, name := range names {
		total += c.history[name].snapshot().starts
	}
	return total
}

// isRunning reports whether the command is running on a node.
func (c *cluster) isRunning(name string) bool {
	return c.history[name].snapshot().running
}

// atStartOn makes do the first thing that the command does on a node.
func (c *cluster) atStartOn(name string, do func()) {
	log := c.history[name]
	log.mu.Lock()
	defer log.mu.Unlock()
	log.atStart = do
}

// A commandLog records what the command on one node really does.
type commandLog struct {
	mu      sync.Mutex // guards the fields below
	atStart func()     // called before the command; may be nil
	starts  int
	running bool
	status  int
	output  strings.Builder
}

// commandFacts is the content of a commandLog at one moment.
type commandFacts struct {
	starts  int
	running bool
	status  int    // of the last command that has ended
	output  string // including stderr, unless the run keeps that apart
}

// wrap returns a command that runs command and records what it does.
func (l *commandLog) wrap(command exectest.Handler) exectest.Handler {
	return func(ctx context.Context, j *exectest.Job) int {
		l.mu.Lock()
		l.starts++
		l.running = true
		atStart := l.atStart
		l.mu.Unlock()

		if atStart != nil {
			atStart()
		}

		output := io.MultiWriter(l, j.Output)
		if j.Stderr == j.Output {
			j.Stderr = output
		}
		j.Output = output
		status := command(ctx, j)

		l.mu.Lock()
		defer l.mu.Unlock()
		l.running = false
		l.status = status
		return status
	}
}

// forgetStarts lets the log begin anew.
func (l *commandLog) forgetStarts() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.starts = 0
	l.output.Reset()
}

// Write records output of the command.
func (l *commandLog) Write(output []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.output.Write(output)
}

func (l *commandLog) snapshot() commandFacts {
	l.mu.Lock()
	defer l.mu.Unlock()
	return commandFacts{starts: l.starts, running: l.running, status: l.status, output: l.output.String()}
}
