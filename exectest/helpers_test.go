package exectest

import (
	"encoding/json"
	"fmt"
	"runtime"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec/internal/runner"
)

// waitLimit is how long a test waits, in real time, for something that has to
// happen. It allows for a busy machine.
const waitLimit = 10 * time.Second

// startServer starts a cluster that is closed at the end of the test.
func startServer(t *testing.T, opts ...Option) *Server {
	srv := NewServer(opts...)
	t.Cleanup(srv.Close)
	return srv
}

// runInBubble runs a subtest in a bubble of testing/synctest.
func runInBubble(t *testing.T, name string, test func(t *testing.T)) {
	t.Helper()
	t.Run(name, func(t *testing.T) { synctest.Test(t, test) })
}

// newSocketClient returns a client that reaches the cluster through its URL.
func newSocketClient(t *testing.T, srv *Server) *api.Client {
	t.Helper()
	client, err := api.NewClient(&api.Config{Address: srv.URL})
	if err != nil {
		t.Fatalf("create a client: %v", err)
	}
	return client
}

// restartAgent kills the agent of a node and starts it again.
func restartAgent(srv *Server, node string) {
	srv.KillAgent(node)
	srv.StartAgent(node)
}

// createSession creates a session as "consul exec" does, with a TTL of 15 s.
func createSession(t *testing.T, client *api.Client) string {
	t.Helper()
	id, _, err := client.Session().Create(&api.SessionEntry{Behavior: "delete", TTL: "15s"}, nil)
	if err != nil {
		t.Fatalf("create a session: %v", err)
	}
	return id
}

// lockKey writes a key and locks it with a session.
func lockKey(t *testing.T, client *api.Client, session, key string, value []byte) {
	t.Helper()
	locked, _, err := client.KV().Acquire(&api.KVPair{Key: key, Value: value, Session: session}, nil)
	if err != nil || !locked {
		t.Fatalf("lock %s: got %v and error %v, want true", key, locked, err)
	}
}

// advanceClock lets d pass in a bubble while it renews all sessions. When it returns,
// all other goroutines are blocked.
func advanceClock(t *testing.T, srv *Server, d time.Duration) {
	t.Helper()
	const renewInterval = 10 * time.Second // less than the TTL of createSession

	end := time.Now().Add(d)
	for {
		for _, id := range srv.Sessions() {
			if _, _, err := srv.Client().Session().Renew(id, nil); err != nil {
				t.Fatalf("renew a session: %v", err)
			}
		}
		synctest.Wait()

		remaining := time.Until(end)
		if remaining <= 0 {
			return
		}
		time.Sleep(min(remaining, renewInterval))
	}
}

// A jobSpec is the document of a job, as a client writes it to the KV store.
type jobSpec struct {
	Command string
	Args    []string
	Script  []byte
	Wait    time.Duration // the heartbeat interval
}

// noHeartbeats is a heartbeat interval that keeps heartbeats out of a test.
const noHeartbeats = time.Hour

// shellJob returns a job that runs a shell command, without heartbeats.
func shellJob(command string) jobSpec {
	return jobSpec{Command: command, Wait: noHeartbeats}
}

// specOf returns the document of a job of package runner, without heartbeats.
func specOf(job runner.Job) jobSpec {
	return jobSpec{Command: job.Command, Args: job.Args, Script: job.Script, Wait: noHeartbeats}
}

// allNodes is the node filter that selects every node.
const allNodes = ""

// A submittedJob is a job whose event has been fired.
type submittedJob struct {
	t       *testing.T
	client  *api.Client
	session string
	folder  string // _rexec/<session>/
}

// submitJob does what "consul exec" does: it creates a session, writes the job, and
// fires an event for the nodes whose names match a regular expression.
func submitJob(t *testing.T, srv *Server, nodeFilter string, spec jobSpec) submittedJob {
	t.Helper()
	client := srv.Client()
	session := createSession(t, client)
	folder := "_rexec/" + session + "/"

	document, err := json.Marshal(spec)
	if err != nil {
		t.Fatalf("encode the job: %v", err)
	}
	lockKey(t, client, session, folder+"job", document)

	event := &api.UserEvent{
		Name:       "_rexec",
		NodeFilter: nodeFilter,
		Payload:    fmt.Appendf(nil, `{"Prefix":"_rexec","Session":%q}`, session),
	}
	if _, _, err := client.Event().Fire(event, nil); err != nil {
		t.Fatalf("fire the event: %v", err)
	}
	return submittedJob{t: t, client: client, session: session, folder: folder}
}

// list returns the job's keys and their index. If afterIndex is not 0, it is a
// blocking query.
func (j submittedJob) list(afterIndex uint64) (jobKeys, uint64) {
	j.t.Helper()
	options := (&api.QueryOptions{WaitIndex: afterIndex}).WithContext(j.t.Context())
	pairs, meta, err := j.client.KV().List(j.folder, options)
	if err != nil {
		j.t.Fatalf("list the keys of the job: %v", err)
	}

	keys := jobKeys{}
	for _, pair := range pairs {
		keys[strings.TrimPrefix(pair.Key, j.folder)] = string(pair.Value)
	}
	return keys, meta.LastIndex
}

// waitUntil watches the job's keys until they meet a condition, and returns them.
func (j submittedJob) waitUntil(condition func(jobKeys) bool) jobKeys {
	j.t.Helper()
	keys, index := j.list(0)
	for !condition(keys) {
		keys, index = j.list(index)
	}
	return keys
}

// waitForKey waits until the job has a key, such as web-1/ack, and returns all keys.
func (j submittedJob) waitForKey(key string) jobKeys {
	j.t.Helper()
	return j.waitUntil(func(keys jobKeys) bool {
		_, exists := keys[key]
		return exists
	})
}

// waitForFirstChunk waits until a node has written a chunk.
func (j submittedJob) waitForFirstChunk(node string) {
	j.t.Helper()
	j.waitForKey(node + "/out/00000")
}

// waitForExit waits until a node has written its exit status, and returns all keys.
func (j submittedJob) waitForExit(node string) jobKeys {
	j.t.Helper()
	return j.waitForKey(node + "/exit")
}

// expectExit waits for the exit status of a node, and checks it.
func (j submittedJob) expectExit(node, want string) {
	j.t.Helper()
	if got := j.waitForExit(node).exit(node); got != want {
		j.t.Errorf("exit status of %s: got %q, want %q", node, got, want)
	}
}

// jobKeys maps the keys of a job, without its folder, to their values.
type jobKeys map[string]string

// exit returns the exit status of a node, or "" if there is none.
func (k jobKeys) exit(node string) string {
	return k[node+"/exit"]
}

// output joins the chunks of a node.
func (k jobKeys) output(node string) string {
	var output strings.Builder
	for i := 0; ; i++ {
		chunk, exists := k[fmt.Sprintf("%s/out/%05x", node, i)]
		if !exists {
			return output.String()
		}
		output.WriteString(chunk)
	}
}

// isStatusError reports whether err is a response with the status, and a body that
// contains text.
func isStatusError(err error, status int, text string) bool {
	if err == nil {
		return false
	}
	hasStatus := strings.Contains(err.Error(), fmt.Sprintf("Unexpected response code: %d", status))
	return hasStatus && strings.Contains(err.Error(), text)
}

// recoverFrom calls f and returns the value with which it panics, or nil.
func recoverFrom(f func()) (panicValue any) {
	defer func() { panicValue = recover() }()
	f()
	return nil
}

// expectNoGoroutines fails the test unless the goroutines of all clusters exit soon.
func expectNoGoroutines(t *testing.T) {
	t.Helper()
	deadline := time.Now().Add(waitLimit)
	buffer := make([]byte, 1<<20)

	for {
		stacks := string(buffer[:runtime.Stack(buffer, true)])
		hasClusterGoroutine := strings.Contains(stacks, "exectest.(*Server)") ||
			strings.Contains(stacks, "exectest.(*agent)") ||
			strings.Contains(stacks, "net/http.(*conn).serve")
		if !hasClusterGoroutine {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("want no goroutine of a cluster, got:\n%s", stacks)
		}
		runtime.Gosched()
	}
}
