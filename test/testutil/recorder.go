package testutil

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"reflect"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
)

// A Recorder records every callback of one run. It fails the test if the
// callbacks break a rule: all come on one goroutine and none after the end. Submit is
// the first, and done or error the last. Each node has its ack, then its output, then
// its exit or its loss.
type Recorder struct {
	// Reach says how the run reaches Consul. Nil means WithClient, with the
	// recorder's client.
	Reach consulexec.Option

	// Hook, if not nil, runs in each callback, after the callback was recorded.
	Hook func(call string)

	Targets []string          // of EventTargets, which only Loop gets
	Calls   []string          // "submit", "ack a", "output a", "exit a 0", "no-response a", "lost a", …, "done"
	Output  map[string][]byte // by node
	Err     error             // of OnError

	tb     testing.TB
	client *api.Client

	mu        sync.Mutex // guards Calls and the rest from a callback on a wrong goroutine
	goroutine string
	closed    bool
	sessions  sessions // of the run
}

// NewRecorder returns a recorder for one run. The checks ask client what the run
// left behind.
func NewRecorder(tb testing.TB, client *api.Client) *Recorder {
	return &Recorder{tb: tb, client: client, Output: make(map[string][]byte)}
}

// Execute is Run with a new recorder and the context of the test.
func Execute(tb testing.TB, client *api.Client, command string, options ...consulexec.Option) (*Recorder, *consulexec.Result, error) {
	tb.Helper()
	rec := NewRecorder(tb, client)
	result, err := rec.Run(tb.Context(), command, options...)
	return rec, result, err
}

// Run runs the command and makes all checks. The error is nil if the run came to its own
// end. What became of nodes is in the result.
func (r *Recorder) Run(ctx context.Context, command string, options ...consulexec.Option) (*consulexec.Result, error) {
	r.tb.Helper()
	e := r.New(command, options...)
	_, _ = e.Run(ctx) // Check waits
	return r.Check(e)
}

// New returns an Exec whose callbacks the recorder records.
func (r *Recorder) New(command string, options ...consulexec.Option) *consulexec.Exec {
	r.tb.Helper()
	reach := r.Reach
	if reach == nil {
		reach = consulexec.WithClient(r.client)
	}
	e, err := consulexec.New(command, append([]consulexec.Option{
		reach,
		consulexec.WithLogger(slog.New(&r.sessions)),
		consulexec.OnSubmit(func() { r.record("submit", "") }),
		consulexec.OnAck(func(node string) { r.record("ack", node) }),
		consulexec.OnOutput(func(node string, output []byte) {
			if len(output) == 0 || len(output) > 4096 {
				r.tb.Errorf("%d bytes of output from %s in one call, want 1 to 4096", len(output), node)
			}
			r.Output[node] = append(r.Output[node], output...)
			r.record("output", node)
		}),
		consulexec.OnExit(func(node string, code int) { r.record("exit", fmt.Sprintf("%s %d", node, code)) }),
		consulexec.OnLost(func(node string, err error) {
			what := "lost"
			if strings.HasPrefix(err.Error(), "no response") {
				what = "no-response"
			} else if !strings.HasPrefix(err.Error(), what) {
				r.tb.Errorf("node %s is given up with error %v, which does not begin with its state", node, err)
			}
			r.record(what, node)
		}),
		consulexec.OnDone(func() { r.record("done", "") }),
		consulexec.OnError(func(err error) {
			r.Err = err
			r.record("error", "")
		}),
	}, options...)...)
	if err != nil {
		r.tb.Fatal(err)
	}
	return e
}

func (r *Recorder) record(what, of string) {
	r.mu.Lock()
	call := strings.TrimSpace(what + " " + of)
	r.Calls = append(r.Calls, call)
	r.checkCall(call)
	r.mu.Unlock()
	if r.Hook != nil {
		r.Hook(call)
	}
}

// checkCall checks what holds for every callback. The caller holds mu.
func (r *Recorder) checkCall(call string) {
	on := goroutine()
	if r.goroutine == "" {
		r.goroutine = on
	}
	if r.goroutine != on {
		r.tb.Errorf("callback %s is on %s, the others are on %s", call, on, r.goroutine)
	}
	if r.closed {
		r.tb.Errorf("callback %s comes after the end", call)
	}
}

// goroutine returns the name of the goroutine that calls it, as in a stack trace.
func goroutine() string {
	buf := make([]byte, 64)
	name, _, _ := bytes.Cut(buf[:runtime.Stack(buf, false)], []byte(" ["))
	return string(name)
}

// Count returns how many calls begin with what.
func (r *Recorder) Count(what string) int {
	n := 0
	for _, call := range r.Calls {
		if strings.HasPrefix(call, what) {
			n++
		}
	}
	return n
}

// Check waits for the end of a run and makes all checks: of its callbacks, of its result
// and of what it left behind. It returns what Run returns.
func (r *Recorder) Check(e *consulexec.Exec) (*consulexec.Result, error) {
	r.tb.Helper()
	result, err := e.Wait()
	if result == nil || result.Err() != err {
		r.tb.Fatalf("result %v, and Wait returned %v", result, err)
	}
	r.CheckCalls(result)
	r.CheckResult(result)
	r.CheckNothingLeft(e)
	if result.Done {
		err = nil
	}
	return result, err
}

// CheckCalls checks the order of the callbacks of a run that has ended.
func (r *Recorder) CheckCalls(result *consulexec.Result) {
	r.tb.Helper()
	r.mu.Lock()
	defer r.mu.Unlock()
	r.closed = true
	last := "done"
	if !result.Done {
		last = "error"
		if r.Err != result.Err() || r.Err == nil {
			r.tb.Errorf("OnError got %v, Wait returned %v", r.Err, result.Err())
		}
	}
	state := make(map[string]string)
	for i, call := range r.Calls {
		what, node, _ := strings.Cut(call, " ")
		node, _, _ = strings.Cut(node, " ")
		was := state[node]
		ok := true
		if was == "lost" && !result.Done {
			was = "output" // to end its command, the run has reached it after all
		}
		switch what {
		case "submit":
			ok = i == 0
		case "done", "error":
			ok = i == len(r.Calls)-1 && what == last
		case "ack":
			ok = was == "" || was == "no-response"
		case "no-response":
			ok = was == ""
		case "lost":
			ok = was == "" || was == "ack" || was == "output" // it may have taken the job
		default:
			ok = was == "ack" || was == "output"
		}
		if what != "submit" && what != "error" && what != "no-response" && r.Calls[0] != "submit" {
			ok = false
		}
		if !ok {
			r.tb.Errorf("callback %s is at the wrong place in %v", call, r.Calls)
		}
		state[node] = what
	}
	if len(r.Calls) == 0 || r.Calls[len(r.Calls)-1] != last {
		r.tb.Errorf("the last callback is not %s: %v", last, r.Calls)
	}
}

// CheckResult compares a result with the callbacks.
func (r *Recorder) CheckResult(result *consulexec.Result) {
	r.tb.Helper()
	if result.ID == "" || result.Started.IsZero() || result.Ended.Before(result.Started) || time.Now().Before(result.Ended) {
		r.tb.Errorf("run %q began at %v and ended at %v", result.ID, result.Started, result.Ended)
	}
	if acked := slices.ContainsFunc(result.Nodes, func(n consulexec.NodeResult) bool { return !n.Acked.IsZero() }); acked && !result.Submitted {
		r.tb.Errorf("nothing was submitted, but nodes have acknowledged: %+v", result.Nodes)
	}
	submitted := slices.Contains(r.Calls, "submit") // without that there is no callback for a node
	r.checkJSON(result)
	for _, n := range result.Nodes {
		if at := n.Exited; !at.IsZero() && (at.Before(result.Started) || at.After(result.Ended)) {
			r.tb.Errorf("node %s ended at %v, the run was from %v to %v", n.Node, at, result.Started, result.Ended)
		}
		all := r.Output[n.Node]
		if !bytes.HasPrefix(all, n.Output) || n.OutputBytes != int64(len(all)) || !n.Truncated && len(n.Output) < len(all) {
			r.tb.Errorf("node %s: output of %d bytes kept, %d counted, %d in callbacks", n.Node, len(n.Output), n.OutputBytes, len(all))
		}
		ended := n.State == consulexec.StateExited || n.State == consulexec.StateLost || n.State == consulexec.StateKilled
		if submitted && n.Acked.IsZero() == slices.Contains(r.Calls, "ack "+n.Node) || n.Exited.IsZero() == ended {
			r.tb.Errorf("node %s is %v, but acked %v and exited %v", n.Node, n.State, n.Acked, n.Exited)
		}
		call := map[consulexec.State]string{
			consulexec.StateExited:     fmt.Sprintf("exit %s %d", n.Node, n.ExitCode),
			consulexec.StateLost:       "lost " + n.Node,
			consulexec.StateNoResponse: "no-response " + n.Node,
		}[n.State]
		if call != "" && submitted && !slices.Contains(r.Calls, call) {
			r.tb.Errorf("node %s is %v, but no callback is %q: %v", n.Node, n.State, call, r.Calls)
		}
	}
}

// checkJSON checks that a result survives JSON.
func (r *Recorder) checkJSON(result *consulexec.Result) {
	r.tb.Helper()
	var back consulexec.Result
	text, err := json.Marshal(result)
	if err == nil {
		err = json.Unmarshal(text, &back)
	}
	again, _ := json.Marshal(back)
	if err != nil || !bytes.Equal(text, again) || fmt.Sprint(back.Err()) != fmt.Sprint(result.Err()) || !reflect.DeepEqual(back.Groups(), result.Groups()) {
		r.tb.Errorf("error %v: the result\n%.2000s\ncomes back from JSON as\n%.2000s", err, text, again)
	}
}

// CheckNothingLeft checks that the run left no session and no key in any datacenter.
func (r *Recorder) CheckNothingLeft(e *consulexec.Exec) {
	r.tb.Helper()
	datacenters, err := r.client.Catalog().Datacenters()
	if err != nil {
		r.tb.Fatal(err)
	}
	for _, dc := range datacenters {
		r.checkNothingLeftIn(dc, e)
	}
}

func (r *Recorder) checkNothingLeftIn(dc string, e *consulexec.Exec) {
	r.tb.Helper()
	q := &api.QueryOptions{Datacenter: dc}
	live, _, err := r.client.Session().List(q)
	if err != nil {
		r.tb.Fatal(err)
	}
	for _, s := range live {
		if strings.Contains(s.Name, e.ID()) {
			r.tb.Errorf("session %s (%s) is left in %s", s.ID, s.Name, dc)
		}
	}
	mine := r.Sessions()
	if mine == nil {
		return // there are no keys without a session
	}
	keys, _, err := r.client.KV().Keys("", "", q)
	if err != nil {
		r.tb.Fatal(err)
	}
	for _, key := range keys {
		if slices.ContainsFunc(mine, func(id string) bool { return strings.Contains(key, id) }) {
			r.tb.Errorf("key %s is left in %s", key, dc)
		}
	}
}

// Sessions returns the IDs of the run's sessions so far.
func (r *Recorder) Sessions() []string {
	r.sessions.mu.Lock()
	defer r.sessions.mu.Unlock()
	return slices.Clone(r.sessions.ids)
}

// sessions is a log handler that collects the IDs of a run's sessions.
type sessions struct {
	mu  sync.Mutex // guards ids
	ids []string
}

func (s *sessions) Enabled(context.Context, slog.Level) bool { return true }
func (s *sessions) WithAttrs([]slog.Attr) slog.Handler       { return s }
func (s *sessions) WithGroup(string) slog.Handler            { return s }

func (s *sessions) Handle(_ context.Context, record slog.Record) error {
	record.Attrs(func(a slog.Attr) bool {
		if a.Key == "session" {
			s.mu.Lock()
			defer s.mu.Unlock()
			if id := a.Value.String(); !slices.Contains(s.ids, id) {
				s.ids = append(s.ids, id)
			}
		}
		return true
	})
	return nil
}

// States returns the states of a result's nodes as text.
func States(result *consulexec.Result) string {
	var all []string
	for _, n := range result.Nodes {
		state := n.State.String()
		if n.State == consulexec.StateExited {
			state = fmt.Sprint("exit ", n.ExitCode)
		}
		all = append(all, n.Node+": "+state)
	}
	return strings.Join(all, ", ")
}
