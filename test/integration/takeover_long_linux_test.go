//go:build long

package integration

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/internal/testsupport/devcluster"
)

// The caller of v1 is killed while its command runs on web-2. v2 takes over, and is then rolled back to v0.
// The leader is killed three times: while v2 waits for that command, right after the transaction by which v2
// supersedes v1, and right before that of the rollback. .ci/run runs this test on both versions of Consul.
func TestTakeoversSurviveElections(t *testing.T) {
	if isCallerProcess() {
		actAsCaller(t)
		return
	}
	needsConsul(t)
	c := startReleaseCluster(t)

	mayFinish := newLatch(t)
	v1 := c.release("v1", `[ "$NODE" = web-1 ] || `+mayFinish.waitCommand())
	caller := startCaller(t, v1)
	waitUntil(t, "web-2 has begun v1", func() bool { return c.history(t, "web-2") != "" })
	sendSignal(t, caller, syscall.SIGKILL)
	caller.wait(t)
	ackOfV1 := c.lastAck(t, "web-2")

	var warnings warningLog
	v2 := c.release("v2", "true")
	afterCommit := &election{t: t, cluster: c, fault: killAfterCommit}
	successor := c.start(t, v2, afterCommit.client(), warnings.option())

	waitUntil(t, "v2 waits for the command of v1, and web-2 has its query", func() bool {
		return warnings.count(`waiting for the command of run "v1"`) > 0 && c.lastAck(t, "web-2") > ackOfV1
	})
	c.restart(t, c.killLeader(t))
	c.checkHistory(t, "web-1", "begin v1, end v1")
	c.checkHistory(t, "web-2", "begin v1")
	c.checkSupersededBy(t, "v1", "")

	mayFinish.open(t)
	c.checkReachesAll(t, successor, "begin v1, end v1, begin v2, end v2")
	c.restart(t, afterCommit.killed)
	c.checkSupersededBy(t, "v1", "v2")

	_, err := c.start(t, v1).Wait()
	checkErrorIs(t, err, consulexec.ErrSuperseded)
	_, err = c.start(t, c.release("late", "true"), consulexec.WithRollbackOf("v1")).Wait()
	checkErrorIs(t, err, consulexec.ErrSuperseded)

	beforeCommit := &election{t: t, cluster: c, fault: killBeforeCommit}
	rollback := c.start(t, c.release("v0", "true"), consulexec.WithRollbackOf("v2"), beforeCommit.client())
	c.checkReachesAll(t, rollback, "begin v1, end v1, begin v2, end v2, begin v0, end v0")
	c.restart(t, beforeCommit.killed)
	c.checkSupersededBy(t, "v2", "v0")
}

// A releaseCluster has three servers, and the service "web" on web-1 and web-2. All calls go through web-1.
type releaseCluster struct {
	agents *devcluster.Cluster
	client *api.Client
	dir    string // has a file for each node, in which its commands log their beginning and their end
}

func startReleaseCluster(t *testing.T) releaseCluster {
	nodes := devcluster.Nodes(3, 0)
	for _, name := range []string{"web-1", "web-2"} {
		nodes = append(nodes, devcluster.Node{
			Name:     name,
			Env:      []string{"NODE=" + name},
			Services: []devcluster.Service{{Name: "web", HasCheck: true}},
		})
	}

	dir := t.TempDir() // first, so that it outlasts the commands
	agents := startCluster(t, devcluster.Config{Nodes: nodes, Open: true, FastElections: true})
	return releaseCluster{agents: agents, client: agents.Client("web-1"), dir: dir}
}

// release returns a deploy whose ID is the name of its release.
func (c releaseCluster) release(name, script string) idempotentCall {
	const format = `cd '%[1]s'; echo begin %[2]s >>"$NODE"; %[3]s; echo end %[2]s >>"$NODE"`
	return idempotentCall{
		ID:          name,
		Command:     fmt.Sprintf(format, c.dir, name, script),
		OneByOne:    "^web-",
		MaxFailures: 1,
		Service:     "web",
		CallerAgent: c.agents.Address("web-1"),
	}
}

// start starts a call in this process.
func (c releaseCluster) start(
	t *testing.T, call idempotentCall, extra ...consulexec.Option,
) *consulexec.Exec {
	t.Helper()
	all := append(options{consulexec.WithClient(c.client)}, extra...)
	e, err := consulexec.New(call.Command, call.options(all...)...)
	if err != nil {
		t.Fatal(err)
	}

	ctx, cancel := context.WithTimeout(t.Context(), 2*waitTimeout) // for its predecessor, and for itself
	t.Cleanup(cancel)
	if err := e.Start(ctx); err != nil {
		t.Fatal(err)
	}

	t.Cleanup(func() {
		_, err := e.Wait()
		t.Logf("the call of %s has ended with the error %v", call.ID, err)
	})
	return e
}

// lastAck returns the index at which a node has last acknowledged a job that still exists, or 0.
func (c releaseCluster) lastAck(t *testing.T, node string) uint64 {
	t.Helper()
	pairs, _, err := c.client.KV().List("_rexec/", nil)
	if err != nil {
		t.Fatal(err)
	}

	var last uint64
	for _, pair := range pairs {
		if strings.HasSuffix(pair.Key, node+"/ack") {
			last = max(last, pair.CreateIndex)
		}
	}
	return last
}

// killLeader kills the leader, and returns its name. Any goroutine may call it.
func (c releaseCluster) killLeader(t *testing.T) string {
	leader, err := c.agents.Leader("")
	if err == nil {
		err = c.agents.Kill(leader)
	}
	if err != nil {
		t.Errorf("kill the leader: %v", err)
	}
	return leader
}

// restart restarts a killed leader, once the other servers have elected a new one.
func (c releaseCluster) restart(t *testing.T, server string) {
	t.Helper()
	if server == "" {
		t.Fatal("no leader was killed, want an election")
	}

	waitUntil(t, "there is a new leader", func() bool { return currentLeader(t, c.agents) != server })
	if err := c.agents.Restart(server); err != nil {
		t.Fatal(err)
	}
}

// history returns what the commands have logged on a node, such as "begin v1, end v1".
func (c releaseCluster) history(t *testing.T, node string) string {
	t.Helper()
	lines, err := os.ReadFile(filepath.Join(c.dir, node))
	if err != nil && !os.IsNotExist(err) {
		t.Fatal(err)
	}
	return strings.ReplaceAll(strings.TrimSpace(string(lines)), "\n", ", ")
}

func (c releaseCluster) checkHistory(t *testing.T, node, want string) {
	t.Helper()
	if got := c.history(t, node); got != want {
		t.Errorf("%s has logged %q, want %q", node, got, want)
	}
}

// checkReachesAll waits for a call. That has to succeed, and to leave this history on both nodes.
func (c releaseCluster) checkReachesAll(t *testing.T, call *consulexec.Exec, wantHistory string) {
	t.Helper()
	result, err := call.Wait()

	checkErrorText(t, err, "")
	checkStates(t, result, "web-1: exit 0, web-2: exit 0")
	c.checkHistory(t, "web-1", wantHistory)
	c.checkHistory(t, "web-2", wantHistory)
}

func (c releaseCluster) checkSupersededBy(t *testing.T, id, want string) {
	t.Helper()
	status, err := consulexec.Status(t.Context(), id, consulexec.WithClient(c.client))
	if err != nil {
		t.Fatal(err)
	}
	if status.SupersededBy != want {
		t.Errorf("%s is superseded by %q, want %q", id, status.SupersededBy, want)
	}
}

// A commitFault stands in for a transaction that replaces a deploy group.
type commitFault func(request *http.Request, killLeader func()) (*http.Response, error)

// killBeforeCommit sends the transaction to a cluster that has just lost its leader.
func killBeforeCommit(request *http.Request, killLeader func()) (*http.Response, error) {
	killLeader()
	return http.DefaultTransport.RoundTrip(request)
}

// killAfterCommit lets the leader apply the transaction. The caller gets what an agent says if the leader
// dies before its answer.
func killAfterCommit(request *http.Request, killLeader func()) (*http.Response, error) {
	response, err := http.DefaultTransport.RoundTrip(request)
	if err != nil || response.StatusCode != http.StatusOK {
		return response, err
	}
	response.Body.Close()
	killLeader()

	failure := httptest.NewRecorder()
	http.Error(failure, "rpc error making call: EOF", http.StatusInternalServerError)
	return failure.Result(), nil
}

// An election is an http.RoundTripper for one call. It applies a commitFault until that has killed a leader.
type election struct {
	t       *testing.T
	cluster releaseCluster
	fault   commitFault
	killed  string // the former leader; read it after the call
}

func (e *election) client() consulexec.Option {
	config := &api.Config{Address: e.cluster.agents.Address("web-1"), HttpClient: &http.Client{Transport: e}}
	return consulexec.WithClient(newClient(e.t, config))
}

func (e *election) RoundTrip(request *http.Request) (*http.Response, error) {
	if !replacesGroup(request) || e.killed != "" {
		return http.DefaultTransport.RoundTrip(request)
	}
	return e.fault(request, func() { e.killed = e.cluster.killLeader(e.t) })
}

// replacesGroup reports whether a request is a transaction that writes the key of a deploy group.
func replacesGroup(request *http.Request) bool {
	if request.URL.Path != "/v1/txn" {
		return false
	}
	body, err := request.GetBody()
	if err != nil {
		return false
	}
	defer body.Close()

	var ops api.TxnOps
	if err := json.NewDecoder(body).Decode(&ops); err != nil {
		return false
	}
	return slices.ContainsFunc(ops, func(op *api.TxnOp) bool {
		return op.KV != nil && op.KV.Verb == api.KVCAS && strings.Contains(op.KV.Key, "/ids/groups/")
	})
}
