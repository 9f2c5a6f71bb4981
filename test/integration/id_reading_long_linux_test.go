//go:build long

package integration

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/internal/consul"
	"github.com/consulexec/consulexec/internal/recordstore"
	"github.com/consulexec/consulexec/internal/testsupport/devcluster"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

// recordsFolder has the records of the default prefix, and their indexes.
const recordsFolder = "_rexec/ids/"

// States of the nodes that several checks expect.
const (
	restIsPending   = "web-1: exit 0, web-2: pending, web-3: pending"
	restIsSkipped   = "web-1: exit 0, web-2: skipped, web-3: skipped"
	secondIsRunning = "web-1: exit 0, web-2: running, web-3: pending"
)

// A reader with the read-only token of docs/production.md sees each state of a rollout that runs
// through another agent. An operator there can also fetch its output. Neither changes the run.
//
// Callers use the agent ops-1, and readers that of web-3. The subtests run one after the other,
// because they check that nothing in Consul changes while they read.
func TestReadersSeeARolloutUnderACLs(t *testing.T) {
	if isCallerProcess() {
		actAsCaller(t)
		return
	}
	needsConsul(t)
	c := startReadingCluster(t)

	t.Run("no records", c.testNoRecords)
	t.Run("at a gate, and after Stop", c.testGateAndStop)
	t.Run("during a rollout, and after a crash", c.testCrash)
	t.Run("after expiry", c.testExpiry)
	t.Run("without the permission", c.checkOutsidersAreDenied)
}

// A readingCluster has the nodes server-1 and ops-1, and web-1 to web-3, which run the commands.
type readingCluster struct {
	agents *devcluster.Cluster
	admin  *api.Client

	caller options // through ops-1

	// These go through web-3.
	readerToken string
	reader      options
	operator    options
}

func startReadingCluster(t *testing.T) *readingCluster {
	nodes := []devcluster.Node{
		{Name: "server-1", Server: true, ExecDisabled: true},
		{Name: "ops-1", ExecDisabled: true},
	}
	for _, name := range []string{"web-1", "web-2", "web-3"} {
		nodes = append(nodes, devcluster.Node{Name: name, Env: []string{"NODE=" + name}})
	}
	agents := startCluster(t, devcluster.Config{Nodes: nodes})

	token, err := agents.Token(readerRules(t))
	if err != nil {
		t.Fatal(err)
	}
	readersAgent := consulexec.WithClient(agents.Client("web-3"))
	return &readingCluster{
		agents:      agents,
		admin:       agents.Client("server-1"),
		caller:      throughAgent(t, agents, "ops-1", operatorRules("ops-1")),
		readerToken: token,
		reader:      options{readersAgent, consulexec.WithToken(token)},
		operator:    throughAgent(t, agents, "web-3", operatorRules("web-3")),
	}
}

// readerRules returns the rules of the guide's read-only token.
func readerRules(t *testing.T) string {
	t.Helper()
	commands := productionBlock(t, "policy create -name=consulexec-reader")
	match := regexp.MustCompile(`-rules='([^']+)'`).FindStringSubmatch(commands)
	if match == nil {
		t.Fatalf("want rules in these commands:\n%s", commands)
	}
	return match[1] + "\n"
}

func (c *readingCluster) testNoRecords(t *testing.T) {
	_, err := consulexec.Status(t.Context(), "unused", c.reader...)
	checkErrorIs(t, err, consulexec.ErrUnknownID)

	runs, err := listRuns(t, c.reader)
	if err != nil || len(runs) > 0 {
		t.Errorf("the list has %d runs and the error %v, want neither", len(runs), err)
	}

	c.checkOutsidersAreDenied(t)
}

// checkOutsidersAreDenied reads with tokens that may not. Consul answers their lists as if there were
// no keys, and does not always say that it has filtered them.
func (c *readingCluster) checkOutsidersAreDenied(t *testing.T) {
	const denyRecords = `key_prefix "_rexec/ids/" { policy = "deny" }` + "\n"
	anonymous := newClient(t, &api.Config{Address: c.agents.Address("web-3")})
	outsiders := map[string]options{
		"no token":       {consulexec.WithClient(anonymous)},
		"no key rule":    throughAgent(t, c.agents, "web-3", writeSessions+writeEvent+allReads),
		"denied records": throughAgent(t, c.agents, "web-3", operatorRules("web-3")+denyRecords),
	}

	ids := []string{"unused"}
	runs, err := listRuns(t, c.reader)
	checkErrorText(t, err, "")
	for _, run := range runs {
		ids = append(ids, run.ID)
	}

	for name, outsider := range outsiders {
		t.Run(name, func(t *testing.T) {
			_, err := listRuns(t, outsider)
			checkOnlyDenied(t, err)

			for _, id := range ids {
				_, err := consulexec.Status(t.Context(), id, outsider...)
				checkOnlyDenied(t, err)

				_, err = fetchOutput(t, id, outsider)
				checkOnlyDenied(t, err)

				_, err = planCall(t, idempotentCall{ID: id, Command: "true"}, outsider)
				checkOnlyDenied(t, err)
			}
		})
	}
}

// checkOnlyDenied checks that err matches ErrPermissionDenied, and not ErrUnknownID.
func checkOnlyDenied(t *testing.T, err error) {
	t.Helper()
	if !errors.Is(err, consulexec.ErrPermissionDenied) || errors.Is(err, consulexec.ErrUnknownID) {
		t.Errorf("got the error %v, want one that matches only ErrPermissionDenied", err)
	}
}

// pauseAfterCanary starts a rollout whose gate approves only web-1. It calls atGate before it refuses
// web-2.
func (c *readingCluster) pauseAfterCanary(t *testing.T, call idempotentCall, atGate func()) {
	t.Helper()
	errNotApproved := errors.New("not approved")
	gate := consulexec.WithGate(func(_ context.Context, next []string, _ *consulexec.Result) error {
		if next[0] == "web-1" {
			return nil
		}
		atGate()
		return errNotApproved
	})

	_, err := call.run(t.Context(), slices.Concat(c.caller, options{gate})...)
	checkErrorIs(t, err, errNotApproved)
}

// rolloutOf returns a call that runs a command on one web node after the other. Its ID is the
// test's name.
func rolloutOf(t *testing.T, command string) idempotentCall {
	return idempotentCall{ID: t.Name(), Command: command, OneByOne: "^web-", MaxFailures: 1}
}

func (c *readingCluster) testGateAndStop(t *testing.T) {
	starts := startLog(t.TempDir())
	call := rolloutOf(t, starts.command("true"))

	c.pauseAfterCanary(t, call, func() {
		c.checkRun(t, call.ID, consulexec.RunWaitingForApproval, restIsPending)
	})
	c.checkRun(t, call.ID, consulexec.RunInterrupted, restIsPending)
	c.checkReaderCannotAct(t, call)

	reason := consulexec.WithReason("bad release")
	_, err := consulexec.Stop(t.Context(), call.ID, slices.Concat(c.caller, options{reason})...)
	checkErrorText(t, err, "")

	status := c.checkRun(t, call.ID, consulexec.RunStopped, restIsSkipped)
	if status.StoppedBy == "" || status.StopReason != "bad release" {
		t.Errorf("the run is stopped by %q because of %q, want the user and the reason of Stop",
			status.StoppedBy, status.StopReason)
	}
	_, err = planCall(t, call, c.operator)
	checkErrorIs(t, err, consulexec.ErrStopped)
	starts.checkStartedOnceOn(t, "web-1")
}

// checkReaderCannotAct checks that the read-only token can neither continue nor stop an unfinished
// run, nor query its nodes, nor start another one.
func (c *readingCluster) checkReaderCannotAct(t *testing.T, call idempotentCall) {
	t.Helper()
	before := c.indexes(t)

	// Without a gate, the call would be refused before it needs a permission.
	approves := consulexec.WithGate(func(context.Context, []string, *consulexec.Result) error { return nil })
	_, err := call.run(t.Context(), slices.Concat(c.reader, options{approves})...)
	checkOnlyDenied(t, err)
	_, err = consulexec.Stop(t.Context(), call.ID, c.reader...)
	checkOnlyDenied(t, err)
	_, err = fetchOutput(t, call.ID, c.reader)
	checkOnlyDenied(t, err)

	byName := options{consulexec.WithNodes("web-2"), consulexec.WithoutDiscovery()}
	_, err = consulexec.Run(t.Context(), call.Command, slices.Concat(c.reader, byName)...)
	checkOnlyDenied(t, err)

	c.checkIndexes(t, before)
}

// testCrash kills a caller when web-1 has finished, web-2 is running, and web-3 is pending.
func (c *readingCluster) testCrash(t *testing.T) {
	const wantOutput = "begun\nfinished\n"
	starts := startLog(t.TempDir())
	mayFinish := newLatch(t)
	wait := `[ "$NODE" = web-1 ] || ` + mayFinish.waitCommand()
	call := rolloutOf(t, starts.command("echo begun; "+wait+"; echo finished"))

	caller := startFirstOperator(t, c.agents, call)
	c.waitForRun(t, call.ID, consulexec.RunRunning, "web-1: exit 0, web-2: running, web-3: pending")

	// The command that is running is left to its caller.
	result := c.fetchOutputOnly(t, call.ID)
	checkStates(t, result, "web-1: exit 0, web-2: running")
	checkNodeOutput(t, result, "web-1", wantOutput)

	sendSignal(t, caller, syscall.SIGKILL)
	killed := time.Now()
	caller.wait(t)
	c.checkReaderSeesOnlyRecords(t)
	c.waitForRun(t, call.ID, consulexec.RunInterrupted, secondIsRunning)

	const limit = consul.SessionLifetime + 3*time.Second // for a busy server, and for the reads
	took := time.Since(killed)
	t.Logf("the run was interrupted %v after the crash", took)
	if took > limit {
		t.Errorf("the run was interrupted %v after the crash, want at most %v", took, limit)
	}

	// Now nobody else waits for that command. It finishes only once its first line has arrived.
	result = c.fetchOutputOnly(t, call.ID, consulexec.OnLine(func(node, _ string) {
		if node == "web-2" {
			mayFinish.open(t)
		}
	}))
	checkErrorText(t, result.Err(), "")
	checkStates(t, result, "web-1: exit 0, web-2: exit 0")
	checkNodeOutput(t, result, "web-1", wantOutput)
	checkNodeOutput(t, result, "web-2", wantOutput)

	// The fence session outlives the lock, and its end would look like a write of a reader.
	waitUntil(t, "all sessions of the caller have expired", func() bool {
		sessions, _ := findTraces(t, c.agents, "ops-1", "_rexec")
		return len(sessions) == 0
	})
	c.checkRun(t, call.ID, consulexec.RunInterrupted, secondIsRunning)
	c.checkPlan(t, call, consulexec.Plan{
		Nodes:   []string{"web-3"},
		Batches: [][]string{{"web-3"}},
		AlreadyStarted: []consulexec.NodeResult{
			{Node: "web-1", State: consulexec.StateSucceeded, Replayed: true},
			{Node: "web-2", State: consulexec.StateRunning},
		},
	})
	starts.checkStartedOnceOn(t, "web-1", "web-2")

	// A query would have kept web-3 from ever starting.
	_, err := call.run(t.Context(), c.caller...)
	checkErrorText(t, err, "")
	c.checkRun(t, call.ID, consulexec.RunSucceeded, "web-1: exit 0, web-2: exit 0, web-3: exit 0")
	starts.checkStartedOnceOn(t, "web-1", "web-2", "web-3")
}

// checkReaderSeesOnlyRecords checks that the read-only token gets neither jobs nor output. It needs
// a command whose caller has just crashed, because a caller deletes the output that it has read.
func (c *readingCluster) checkReaderSeesOnlyRecords(t *testing.T) {
	t.Helper()
	var outputKey string
	waitUntil(t, "a node has written a chunk that nobody reads", func() bool {
		keys, _, err := c.admin.KV().Keys("_rexec/", "", nil)
		i := slices.IndexFunc(keys, func(key string) bool { return strings.Contains(key, "/out/") })
		if err != nil || i < 0 {
			return false
		}
		outputKey = keys[i]
		return true
	})
	session := strings.Split(outputKey, "/")[1]

	kv := c.agents.Client("web-3").KV()
	asReader := &api.QueryOptions{Token: c.readerToken}
	for _, key := range []string{outputKey, "_rexec/" + session + "/job"} {
		_, _, err := kv.Get(key, asReader)
		checkErrorText(t, err, "Permission denied")
	}

	pairs, _, err := kv.List("_rexec/", asReader)
	if err != nil || len(pairs) == 0 {
		t.Fatalf("the reader has listed %d keys with the error %v, want the records", len(pairs), err)
	}
	for _, pair := range pairs {
		quotesCommandOrOutput := strings.Contains(string(pair.Value), "begun")
		if !strings.HasPrefix(pair.Key, recordsFolder) || quotesCommandOrOutput {
			t.Errorf("the reader sees the key %s with the value %q", pair.Key, pair.Value)
		}
	}
}

func (c *readingCluster) testExpiry(t *testing.T) {
	call := rolloutOf(t, "true")
	c.pauseAfterCanary(t, call, func() {})

	c.backdate(t, call.ID, 2*time.Hour)
	c.checkRun(t, call.ID, consulexec.RunExpired, restIsSkipped)
	_, err := planCall(t, call, c.operator)
	checkErrorIs(t, err, consulexec.ErrIDExpired)
	checkStates(t, c.fetchOutputOnly(t, call.ID), "web-1: exit 0")

	// A day later, a call with any ID turns the record into a tombstone.
	c.backdate(t, call.ID, 26*time.Hour)
	other := idempotentCall{ID: "sweep", Command: "true", OneByOne: "^web-1$", MaxFailures: 1}
	_, err = other.run(t.Context(), c.caller...)
	checkErrorText(t, err, "")

	status := c.checkRun(t, call.ID, consulexec.RunExpired, "")
	if status.Counts[consulexec.StateSucceeded] != 1 || status.Total != 3 {
		t.Errorf("the tombstone has %v of %d nodes, want 1 success of 3", status.Counts, status.Total)
	}
	checkErrorIs(t, c.fetchOutputOnly(t, call.ID).Err(), consulexec.ErrIDExpired)
}

// backdate makes the record of an ID older, and enters it in the index of expiry accordingly.
func (c *readingCluster) backdate(t *testing.T, id string, by time.Duration) {
	t.Helper()
	name := recordName(id)
	pair, _, err := c.admin.KV().Get(recordsFolder+name+"/head", nil)
	if err != nil || pair == nil {
		t.Fatalf("got the head %v with the error %v, want one", pair, err)
	}

	var head recordstore.Head
	if err := json.Unmarshal(pair.Value, &head); err != nil {
		t.Fatal(err)
	}
	head.Created = head.Created.Add(-by)
	pair.Value, err = json.Marshal(head)
	if err != nil {
		t.Fatal(err)
	}

	hour := head.Created.Add(head.TTL).Unix() / 3600
	entry := &api.KVPair{Key: fmt.Sprintf("%sexpires/%d/%s", recordsFolder, hour, name)}
	for _, changed := range []*api.KVPair{pair, entry} {
		if _, err := c.admin.KV().Put(changed, nil); err != nil {
			t.Fatal(err)
		}
	}
}

// recordName returns the name of the folder that has the record of an ID.
func recordName(id string) string {
	hash := sha256.Sum256([]byte(id))
	return fmt.Sprintf("%x", hash[:16])
}

// describeRun returns the state of a run and those of its nodes.
func describeRun(status *consulexec.RunStatus) (consulexec.RunState, string) {
	return status.State, testutil.States(&consulexec.Result{Nodes: status.Nodes})
}

// waitForRun waits until the reader gets this state and these nodes from Status, and then checks
// that ListRuns agrees. The run must not succeed in the meantime.
func (c *readingCluster) waitForRun(
	t *testing.T, id string, want consulexec.RunState, wantNodes string,
) {
	t.Helper()
	var status *consulexec.RunStatus
	waitUntil(t, fmt.Sprintf("the run is %v with %s", want, wantNodes), func() bool {
		var err error
		status, err = consulexec.Status(t.Context(), id, c.reader...)
		if errors.Is(err, consulexec.ErrUnknownID) {
			return false
		}
		if err != nil {
			t.Fatal(err)
		}
		if status.Err() == nil {
			t.Fatalf("got the success %+v, want a run that is not finished", status)
		}

		state, nodes := describeRun(status)
		return state == want && nodes == wantNodes
	})
	checkListed(t, status, c.reader)
}

// checkRun checks what Status and ListRuns say about a run in which nothing is happening, and that they
// write nothing, even with a token that could. It returns the status.
func (c *readingCluster) checkRun(
	t *testing.T, id string, want consulexec.RunState, wantNodes string,
) *consulexec.RunStatus {
	t.Helper()
	before := c.indexes(t)

	var status *consulexec.RunStatus
	for _, connection := range []options{c.operator, c.reader} {
		var err error
		status, err = consulexec.Status(t.Context(), id, connection...)
		if err != nil {
			t.Fatal(err)
		}

		if state, nodes := describeRun(status); state != want || nodes != wantNodes {
			t.Errorf("the run is %v with %q, want %v with %q", state, nodes, want, wantNodes)
		}
		if wantSuccess := want == consulexec.RunSucceeded; (status.Err() == nil) != wantSuccess {
			t.Errorf("the run is %v with the error %v, want nil only at its end", want, status.Err())
		}
		checkListed(t, status, connection)
	}

	c.checkIndexes(t, before)
	return status
}

// checkListed checks that ListRuns has the same status, without its nodes.
func checkListed(t *testing.T, status *consulexec.RunStatus, connection options) {
	t.Helper()
	runs, err := listRuns(t, connection)
	i := slices.IndexFunc(runs, func(run *consulexec.RunStatus) bool { return run.ID == status.ID })
	if err != nil || i < 0 {
		t.Fatalf("the list has %d runs and the error %v, want it to have %q", len(runs), err, status.ID)
	}

	got := *runs[i]
	want := *status
	want.Nodes = nil
	want.Updated = got.Updated // a caller that is alive may have written in between
	if !reflect.DeepEqual(got, want) {
		t.Errorf("the list has\n%+v, want what Status says:\n%+v", got, want)
	}
}

// listRuns returns what ListRuns yields before its first error.
func listRuns(t *testing.T, connection options) ([]*consulexec.RunStatus, error) {
	var runs []*consulexec.RunStatus
	for run, err := range consulexec.ListRuns(t.Context(), connection...) {
		if err != nil {
			return runs, err
		}
		runs = append(runs, run)
	}
	return runs, nil
}

// checkPlan checks the plan of a call, and that making it writes nothing. A token that may only read
// the records and the catalog gets the same plan.
func (c *readingCluster) checkPlan(t *testing.T, call idempotentCall, want consulexec.Plan) {
	t.Helper()
	planner := throughAgent(t, c.agents, "web-3", readerRules(t)+allReads)
	before := c.indexes(t)

	for _, connection := range []options{c.operator, planner} {
		plan, err := planCall(t, call, connection)
		if err != nil {
			t.Fatal(err)
		}

		for i, n := range plan.AlreadyStarted { // without the times and the error
			plan.AlreadyStarted[i] = consulexec.NodeResult{Node: n.Node, State: n.State, Replayed: n.Replayed}
		}
		if !reflect.DeepEqual(*plan, want) {
			t.Errorf("got the plan %+v, want %+v", plan, want)
		}
	}
	c.checkIndexes(t, before)
}

func planCall(t *testing.T, call idempotentCall, connection options) (*consulexec.Plan, error) {
	t.Helper()
	e, err := consulexec.New(call.Command, call.options(connection...)...)
	if err != nil {
		t.Fatal(err)
	}
	return e.Plan(t.Context())
}

// fetchOutput calls OutputOf. It waits for nodes that are slow on a busy machine.
func fetchOutput(t *testing.T, id string, extra options) (*consulexec.Result, error) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
	defer cancel()

	patient := options{longAckTimeout, consulexec.WithRecovery(time.Minute)}
	consumer := testutil.NewConsumer(t)
	result, err := consulexec.OutputOf(ctx, id, slices.Concat(patient, consumer.Options(), extra)...)
	consumer.Check(result)
	return result, err
}

// fetchOutputOnly fetches the output as the operator, and checks that no record changes.
func (c *readingCluster) fetchOutputOnly(
	t *testing.T, id string, extra ...consulexec.Option,
) *consulexec.Result {
	t.Helper()
	before := c.indexes(t)

	result, _ := fetchOutput(t, id, slices.Concat(c.operator, extra))

	if after := c.indexes(t); after.records != before.records {
		t.Errorf("the index of the records has changed from %d to %d", before.records, after.records)
	}
	if result.Submitted {
		t.Error("Result.Submitted is true, want false for OutputOf")
	}
	return result
}

func checkNodeOutput(t *testing.T, result *consulexec.Result, node, want string) {
	t.Helper()
	if n, _ := result.Node(node); string(n.Output) != want || n.Err != nil {
		t.Errorf("%s: %s\nwant the output %q and no error", node, describeNode(n), want)
	}
}

// raftIndexes say when Consul has last changed each of these things.
type raftIndexes struct {
	keys     uint64
	records  uint64
	sessions uint64
}

func (c *readingCluster) indexes(t *testing.T) raftIndexes {
	t.Helper()
	_, keys, keysErr := c.admin.KV().Keys("", "", nil)
	_, records, recordsErr := c.admin.KV().Keys(recordsFolder, "", nil)
	_, sessions, sessionsErr := c.admin.Session().List(nil)
	if err := errors.Join(keysErr, recordsErr, sessionsErr); err != nil {
		t.Fatal(err)
	}
	return raftIndexes{keys: keys.LastIndex, records: records.LastIndex, sessions: sessions.LastIndex}
}

// checkIndexes checks that no key and no session has changed.
func (c *readingCluster) checkIndexes(t *testing.T, before raftIndexes) {
	t.Helper()
	if after := c.indexes(t); after != before {
		t.Errorf("Consul's indexes have changed from %+v to %+v, want no writes", before, after)
	}
}

// Two settings of Consul restrict readers, as docs/troubleshooting.md says.
func TestConsulSettingsRestrictReaders(t *testing.T) {
	needsConsul(t)
	const settings = `
		acl { enable_key_list_policy = true }
		http_config { allow_write_http_from = ["127.0.0.1/32"] }`
	server := devcluster.Node{Name: "server-1", Server: true, Config: settings}
	cluster := startCluster(t, devcluster.Config{Nodes: []devcluster.Node{server}})

	call := idempotentCall{ID: t.Name(), Command: "true", OneByOne: "^server-1$", MaxFailures: 1}
	_, err := call.run(t.Context(), throughAgent(t, cluster, "server-1", operatorRules("server-1"))...)
	checkErrorText(t, err, "")

	listerRules := strings.Replace(readerRules(t), `"read"`, `"list"`, 1)
	tests := []struct {
		name          string
		rules         string
		source        string // the reader's IP address
		wantStatusErr error
		wantListErr   error
		wantListHint  string // the setting that the error must name, if any
	}{
		{
			name:          "read is not enough",
			rules:         readerRules(t),
			source:        "127.0.0.1",
			wantStatusErr: consulexec.ErrPermissionDenied,
			wantListErr:   consulexec.ErrPermissionDenied,
		},
		{name: "list is enough", rules: listerRules, source: "127.0.0.1"},
		{name: "write is enough", rules: writeKeys, source: "127.0.0.1"},
		{
			name:         "from an address that may not write",
			rules:        listerRules,
			source:       "127.0.0.2",
			wantListErr:  consulexec.ErrPermissionDenied,
			wantListHint: "allow_write_http_from",
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			dialer := &net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(test.source)}}
			transport := &http.Transport{DialContext: dialer.DialContext}
			defer transport.CloseIdleConnections()
			address := cluster.Address("server-1")
			client := newClient(t, &api.Config{Address: address, Transport: transport})
			reader := options{consulexec.WithClient(client), withNewToken(t, cluster, test.rules)}

			_, err := consulexec.Status(t.Context(), call.ID, reader...)
			checkErrorIs(t, err, test.wantStatusErr)

			runs, err := listRuns(t, reader)
			checkErrorIs(t, err, test.wantListErr)
			if test.wantListHint != "" {
				checkErrorText(t, err, test.wantListHint)
			}
			if err == nil && len(runs) != 1 {
				t.Errorf("the list has %d runs, want 1", len(runs))
			}
		})
	}
}
