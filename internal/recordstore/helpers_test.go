package recordstore

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"os"
	"reflect"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/caller"
	"github.com/consulexec/consulexec/internal/consul"
	"github.com/consulexec/consulexec/internal/keys"
	"github.com/consulexec/consulexec/internal/nodes"
	"github.com/consulexec/consulexec/internal/testsupport/testenv"
)

// The tests of this package take the steps of a call one by one, on a fake clock, and write the acks of
// agents themselves. So no node remembers a run and covers up for a record that has lost it.

const (
	// testPrefix is not the default, and makes the keys of other records look like marks under gates/.
	testPrefix = "gates/web"

	testID   = "deploy-57"
	testUser = "alice@host"
	testTTL  = time.Hour

	day = 24 * time.Hour
)

var (
	running     = nodes.Outcome{}
	succeeded   = nodes.Outcome{State: "exited"}
	failed      = nodes.Outcome{State: "exited", ExitCode: 3}
	unreachable = nodes.Outcome{State: "unreachable"}

	criticalCheck = nodes.Check{ID: "service:web", Status: "critical"}
	healthy       = nodes.Verdict{Kind: nodes.Healthy}
	unhealthy     = nodes.Verdict{Kind: nodes.Unhealthy, Check: &criticalCheck}

	// longText is longer than any text that the record keeps.
	longText = strings.Repeat("x", 1000)
)

// defaultIterations is the value of Iterations outside of tests.
var defaultIterations = Iterations

func TestMain(m *testing.M) {
	testenv.UnsetConsulVariables()
	Iterations = 1
	os.Exit(m.Run())
}

// A cluster is a Consul with the record of testID. Its methods take keys relative to that record.
type cluster struct {
	t        *testing.T
	server   *exectest.Server
	store    store
	numCalls int
}

// withCluster runs a test on an empty cluster, in a bubble of synctest.
func withCluster(t *testing.T, test func(t *testing.T, c *cluster)) {
	synctest.Test(t, func(t *testing.T) {
		time.Sleep(20*time.Minute + 1234*time.Millisecond) // the bubble's midnight would hide any rounding

		c := &cluster{t: t, server: exectest.NewServer()}
		t.Cleanup(c.server.Close)
		c.store = newStore(c.newClient(), testPrefix, testID)

		// A loop of requests takes no time on the fake clock, so no timeout would end it.
		const maxRequests = 5000
		c.always(startingWith(maxRequests, nil), func(http.ResponseWriter, *http.Request, http.Handler) {
			panic(t.Name() + " makes requests without end")
		})

		test(t, c)
		c.checkListsWereConsistent()
		c.checkTransactionsKeptToThePrefix()
	})
}

// checkListsWereConsistent checks that no stale server could have left keys out of an answer.
func (c *cluster) checkListsWereConsistent() {
	for _, r := range c.server.Requests() {
		isList := r.Query.Has("recurse") || r.Query.Has("keys")
		if isList && !r.Query.Has("consistent") {
			c.t.Fatalf("%s was read with %v, want a consistent read", r.Path, r.Query)
		}
	}
}

// checkTransactionsKeptToThePrefix checks that a token for the prefix would have been enough.
func (c *cluster) checkTransactionsKeptToThePrefix() {
	for _, r := range c.server.Requests() {
		if r.Path != "/v1/txn" {
			continue
		}

		var ops []struct{ KV struct{ Key string } }
		must(c.t, json.Unmarshal(r.Body, &ops))
		for _, op := range ops {
			if !strings.HasPrefix(op.KV.Key, testPrefix+"/") {
				c.t.Fatalf("a transaction has the key %q, want only keys under %s/", op.KV.Key, testPrefix)
			}
		}
	}
}

// runWithCluster is withCluster in a subtest.
func runWithCluster(t *testing.T, name string, test func(t *testing.T, c *cluster)) {
	t.Run(name, func(t *testing.T) { withCluster(t, test) })
}

// newClient returns a client that shares nothing with others, like that of another process.
func (c *cluster) newClient() *consul.Client {
	connection := &consul.Connection{Client: c.server.Client()}
	pool := connection.Open()
	c.t.Cleanup(pool.Release)
	return &consul.Client{API: connection.Client, Pool: pool, Log: slog.New(slog.DiscardHandler)}
}

// newSession creates a session without a TTL, whose keys outlive it.
func (c *cluster) newSession(name string) string {
	c.t.Helper()
	entry := &api.SessionEntry{Name: name, Behavior: api.SessionBehaviorRelease, LockDelay: time.Millisecond}
	id, _, err := c.store.client.API.Session().CreateNoChecks(entry, nil)
	must(c.t, err)
	return id
}

// acquire has a session lock any key. The key is absolute.
func (c *cluster) acquire(key, session string) {
	c.t.Helper()
	acquired, _, err := c.store.client.API.KV().Acquire(&api.KVPair{Key: key, Session: session}, nil)
	if err != nil || !acquired {
		c.t.Fatalf("acquire %s: got %v, %v", key, acquired, err)
	}
}

func (c *cluster) hasSession(id string) bool { return slices.Contains(c.server.Sessions(), id) }

func (c *cluster) get(key string) string {
	c.t.Helper()
	pair, err := c.store.get(c.t.Context(), key)
	if err != nil || pair == nil {
		c.t.Fatalf("get %s: got %v, %v", key, pair, err)
	}
	return string(pair.Value)
}

func (c *cluster) put(key, value string) { c.server.Put(c.store.key(key), []byte(value)) }

// delete deletes the keys with a prefix. If that is empty, it deletes the record.
func (c *cluster) delete(prefix string) {
	for _, key := range c.server.Keys(c.store.key(prefix)) {
		c.server.Delete(key)
	}
}

// keys returns the sorted keys with a prefix.
func (c *cluster) keys(prefix string) []string {
	var names []string
	for _, key := range c.server.Keys(c.store.key(prefix)) {
		names = append(names, c.store.relative(key))
	}
	return names
}

func (c *cluster) has(prefix string) bool { return len(c.keys(prefix)) > 0 }

// edit replaces a text in a value, which stays valid otherwise.
func (c *cluster) edit(key, old, forged string) {
	c.t.Helper()
	value := c.get(key)
	if !strings.Contains(value, old) {
		c.t.Fatalf("%s is %s, want it to contain %s", key, value, old)
	}
	c.put(key, strings.Replace(value, old, forged, 1))
}

func (c *cluster) head() Head {
	c.t.Helper()
	head, isValid := parseHead([]byte(c.get(headKey)))
	if !isValid {
		c.t.Fatalf("the head %s is not valid", c.get(headKey))
	}
	return head
}

func (c *cluster) editHead(change func(*Head)) {
	c.t.Helper()
	head := c.head()
	change(&head)
	c.put(headKey, string(marshal(head)))
}

// read returns the record as a new call finds it.
func (c *cluster) read(options ...callOption) *testCall {
	c.t.Helper()
	call := c.newCall(options...)
	must(c.t, call.Read(c.t.Context()))
	return call
}

func (c *cluster) peek() *Contents {
	c.t.Helper()
	contents, err := Peek(c.t.Context(), c.newClient(), testPrefix, testID)
	must(c.t, err)
	return contents
}

func (c *cluster) peekAtNodes(ctx context.Context) error {
	_, err := PeekAtNodes(ctx, c.newClient(), testPrefix, testID)
	return err
}

func (c *cluster) readStatus() (*Status, error) {
	return ReadStatus(c.t.Context(), c.newClient(), testPrefix, testID)
}

func (c *cluster) status() *Status {
	c.t.Helper()
	status, err := c.readStatus()
	must(c.t, err)
	return status
}

func (c *cluster) sweep() {
	c.t.Helper()
	must(c.t, Sweep(c.t.Context(), c.newClient(), testPrefix))
}

// untilDue is how long it takes until a sweep expires a new record. The index has whole hours.
const untilDue = testTTL + day + time.Hour

// expire waits until the record is due, and sweeps it.
func (c *cluster) expire() {
	c.t.Helper()
	time.Sleep(untilDue)
	c.sweep()
}

func (c *cluster) stop() {
	c.t.Helper()
	must(c.t, c.newCall().RequestStop(c.t.Context()))
}

// markStopped leaves the record as a Stop does that may not destroy the lock holder's session.
func (c *cluster) markStopped() {
	c.put(stopKey, string(marshal(StopMark{User: testUser, At: time.Now()})))
}

// checkIndexes checks that each index has a single entry, for these times.
func (c *cluster) checkIndexes(started, due time.Time) {
	c.t.Helper()
	checkNames(c.t, "the index of starts", c.server.Keys(c.store.startedIndex()), c.store.startedKey(started))
	checkNames(c.t, "the index of expiry", c.server.Keys(c.store.expiryIndex()), c.store.expiryKey(due))
}

// A matcher selects requests. nil selects all.
type matcher = func(*http.Request) bool

var (
	transactions        = exectest.Path("PUT", "/v1/txn")
	sessionReads        = exectest.Path("GET", "/v1/session/info/")
	sessionDestructions = exectest.Path("PUT", "/v1/session/destroy/")
)

// readsOf matches the reads of the keys with a prefix.
func (c *cluster) readsOf(prefix string) matcher {
	return exectest.Path("GET", "/v1/kv/"+c.store.key(prefix))
}

// startingWith matches what match does, from the nth such request on. The first is 1.
func startingWith(n int, match matcher) matcher {
	var count atomic.Int64
	return func(r *http.Request) bool {
		if match != nil && !match(r) {
			return false
		}
		return count.Add(1) >= int64(n)
	}
}

// always lets action answer the matching requests, until remove is called.
func (c *cluster) always(match matcher, action exectest.Action) (remove func()) {
	return c.server.Fault(exectest.Fault{Match: match, Do: action})
}

// once lets action answer the next matching request. The test fails if there is none.
func (c *cluster) once(match matcher, action exectest.Action) {
	var hasHappened atomic.Bool
	do := func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		hasHappened.Store(true)
		action(w, r, next)
	}
	c.server.Fault(exectest.Fault{Match: match, Times: 1, Do: do})

	c.t.Cleanup(func() {
		if !hasHappened.Load() {
			c.t.Error("no request has matched a fault of the test")
		}
	})
}

// before calls overtake while the next matching request is on its way to Consul.
func (c *cluster) before(match matcher, overtake func()) {
	c.once(match, after(overtake))
}

// after passes a request on to Consul once f has returned.
func after(f func()) exectest.Action {
	return func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		f()
		next.ServeHTTP(w, r)
	}
}

// outageAt makes the nth request fail, and its retries too. Other requests succeed.
func (c *cluster) outageAt(n int) {
	noLeader := exectest.Respond(http.StatusInternalServerError, "No cluster leader")
	c.once(startingWith(n, nil), func(w http.ResponseWriter, first *http.Request, next http.Handler) {
		end := time.Now().Add(consul.SessionLifetime + time.Second)
		isRetry := func(r *http.Request) bool {
			return r.URL.Path == first.URL.Path && time.Now().Before(end)
		}
		c.always(isRetry, noLeader)
		noLeader(w, first, next)
	})
}

// countRequests returns how many requests reach the cluster while f runs.
func (c *cluster) countRequests(f func()) int {
	before := len(c.server.Requests())
	f()
	return len(c.server.Requests()) - before
}

// start runs f on a goroutine, which the end of the test cancels and waits for. hasReturned waits until
// all goroutines are idle, and then reports whether f has returned.
func (c *cluster) start(f func(context.Context)) (hasReturned func() bool) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		f(c.t.Context())
	}()
	c.t.Cleanup(func() { <-done })
	synctest.Wait()

	return func() bool {
		synctest.Wait()
		select {
		case <-done:
			return true
		default:
			return false
		}
	}
}

// A testCall takes the steps that the package comment lists. A step that fails ends the test.
type testCall struct {
	*Lock
	*Contents
	c *cluster

	// These are set by lock.
	session string
	writer  *Writer
}

type callOption func(*Call)

func withOtherCommand(call *Call) { call.Payload = []byte("reboot") }

func withID(id string) callOption {
	return func(call *Call) { call.ID = id }
}

func withOption(name string, values ...string) callOption {
	return func(call *Call) { call.Options = append(call.Options, Option{Name: name, Values: values}) }
}

func withService(service string) callOption {
	return func(call *Call) {
		withOption("WithService", service)(call)
		call.Service = service
	}
}

func withMaxNodes(n int) callOption {
	return func(call *Call) { call.MaxNodes = n }
}

var (
	withBatches    = withOption("WithBatches", "1")
	withHealthWait = withOption("WithMinHealthyTime", "10s")
)

func (c *cluster) newCall(options ...callOption) *testCall {
	c.numCalls++
	call := Call{
		Prefix:   testPrefix,
		ID:       testID,
		Payload:  []byte("deploy"),
		User:     testUser,
		Reason:   "release 57",
		RunName:  fmt.Sprintf("00000000-0000-0000-0000-%012d", c.numCalls),
		TTL:      testTTL,
		RetryFor: 5 * time.Minute,
	}
	for _, option := range options {
		option(&call)
	}

	view := NewView(call)
	return &testCall{Lock: NewLock(c.newClient(), view), Contents: &view.Contents, c: c}
}

// remoteSessionName is the name of a session of this library on another machine.
const remoteSessionName = caller.SessionPrefix + "elsewhere[1]"

// tryLock takes step 2 with a new session.
func (call *testCall) tryLock() (bool, error) {
	call.session = call.c.newSession(remoteSessionName)
	return call.Lock.tryLock(call.c.t.Context(), call.session)
}

// lock waits for the lock and takes it.
func (call *testCall) lock() *testCall {
	t := call.c.t
	t.Helper()

	must(t, call.waitUnlocked(t.Context()))
	locked, err := call.tryLock()
	if err != nil || !locked {
		t.Fatalf("tryLock = %v, %v, want the lock", locked, err)
	}
	call.writer = call.NewWriter(call.session)
	return call
}

// begin takes all steps that precede the first offer to these nodes.
func (call *testCall) begin(names ...string) *testCall {
	call.c.t.Helper()
	call.lock()
	call.writer.SetAccepted()
	call.writer.SetTargets(targetsIn(Pending, names...))
	call.flush()
	return call
}

func (call *testCall) flush() {
	call.c.t.Helper()
	must(call.c.t, call.writer.Flush(call.c.t.Context()))
}

// save writes an outcome of these nodes.
func (call *testCall) save(outcome nodes.Outcome, names ...string) {
	call.c.t.Helper()
	for _, name := range names {
		call.writer.SetOutcome(name, outcome)
	}
	call.flush()
}

func (call *testCall) layout() keys.Layout {
	return keys.Layout{Prefix: testPrefix, Session: call.session}
}

// ack writes the acks of these nodes as their agents do.
func (call *testCall) ack(names ...string) {
	for _, name := range names {
		call.c.acquire(call.layout().Ack("", name), call.session)
	}
}

// fence has a session that outlives the call lock the keys of the acks of these nodes.
func (call *testCall) fence(names ...string) {
	fenceSession := call.c.newSession(remoteSessionName)
	for _, name := range names {
		call.c.acquire(call.layout().Ack("", name), fenceSession)
	}
}

// endSession releases the lock. If no step follows, the call has crashed.
func (call *testCall) endSession() {
	call.c.server.DestroySession(call.session)
	time.Sleep(time.Millisecond) // the lock delay
}

// finish takes the last steps of a call that returns its results.
func (call *testCall) finish() {
	t := call.c.t
	t.Helper()

	must(t, call.writer.Close(t.Context()))
	call.endSession()
	must(t, call.close(t.Context(), true))
}

// succeedOn makes the whole call.
func (call *testCall) succeedOn(names ...string) *testCall {
	call.c.t.Helper()
	call.begin(names...)
	call.save(succeeded, names...)
	call.finish()
	return call
}

// leaveAcks has these nodes acknowledge the command, and ends the session before the call notices that.
func (call *testCall) leaveAcks(names ...string) *testCall {
	call.c.t.Helper()
	call.begin(names...)
	call.ack(names...)
	call.endSession()
	return call
}

// showAtGate sets a mark, which is removed at the end of the test at the latest.
func (call *testCall) showAtGate(condition Condition) *GateMark {
	t := call.c.t
	t.Helper()

	mark, err := call.ShowAtGate(t.Context(), "gate", Wait{For: condition})
	t.Cleanup(func() { must(t, mark.Remove(context.Background())) })
	must(t, err)
	return mark
}

// waitUnlocked is step 1 for a call that does not care whom it waits for.
func (call *testCall) waitUnlocked(ctx context.Context) error {
	return call.Lock.waitUnlocked(ctx, func(string) {})
}

// checkpoint ends step 5 for a call that continues.
func (call *testCall) checkpoint(ctx context.Context) error { return call.Checkpoint(ctx, MidCall) }

// close ends step 5 for a call that is over.
func (call *testCall) close(ctx context.Context, returnsResults bool) error {
	if returnsResults {
		return call.Checkpoint(ctx, EndWithResults)
	}
	return call.Checkpoint(ctx, EndWithoutResults)
}

// preview reads the record as a dry run does.
func (call *testCall) preview(ctx context.Context) error {
	contents, err := peek(ctx, call.store)
	if err != nil {
		return err
	}
	return call.view.Preview(contents)
}

// targetsIn returns targets that the catalog lists.
func targetsIn(state TargetState, names ...string) []Target {
	var targets []Target
	for _, name := range names {
		targets = append(targets, Target{Name: name, State: state, IsListed: true})
	}
	return targets
}

// fleet returns n sorted names.
func fleet(n int) []string {
	var names []string
	for i := range n {
		names = append(names, fmt.Sprintf("n%04d", i))
	}
	return names
}

// nodeKey returns the key of a node in the record.
func nodeKey(name string) string { return Node{Name: name}.key() }

// elapsed returns how long f takes.
func elapsed(f func()) time.Duration {
	start := time.Now()
	f()
	return time.Since(start)
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// checkError checks that err matches want, which may be nil.
func checkError(t *testing.T, err, want error) {
	t.Helper()
	if !errors.Is(err, want) {
		t.Errorf("got the error %v, want %v", err, want)
	}
}

func checkEqual[T any](t *testing.T, what string, got, want T) {
	t.Helper()
	if !reflect.DeepEqual(got, want) {
		t.Errorf("%s: got %+v, want %+v", what, got, want)
	}
}

func checkNames(t *testing.T, what string, got []string, want ...string) {
	t.Helper()
	if !slices.Equal(got, want) {
		t.Errorf("%s: got %q, want %q", what, got, want)
	}
}

func checkTime(t *testing.T, what string, got, want time.Time) {
	t.Helper()
	if !got.Equal(want) {
		t.Errorf("%s: got %v, want %v", what, got, want)
	}
}

func checkAtMost[T int | time.Duration](t *testing.T, what string, got, limit T) {
	t.Helper()
	if got > limit {
		t.Errorf("%s: got %v, want at most %v", what, got, limit)
	}
}

// checkCounts does not tell an empty map from nil.
func checkCounts(t *testing.T, got, want Counts) {
	t.Helper()
	checkEqual(t, "the counts", fmt.Sprintf("%+v", got), fmt.Sprintf("%+v", want))
}
