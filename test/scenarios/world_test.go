package scenarios

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/test/testutil"
)

func on(name string, command exectest.Handler, agent ...exectest.NodeOption) nodeSpec {
	return nodeSpec{name, command, agent}
}

var (
	up      = testutil.Up
	off     = exectest.ExecDisabled()
	path    = exectest.Path
	forever = sleeps(24 * time.Hour)
)

// What Consul, or something before it, does with requests.
var (
	denied  exectest.Action = exectest.Denied
	eof                     = exectest.Respond(500, "rpc error making call: EOF")
	busy                    = exectest.Respond(429, "slow down")
	crowded                 = exectest.Respond(429, "Your IP is issuing too many concurrent connections")
)

// Requests that a fault can match.
var (
	creates = path("PUT", "/v1/session/create")
	renews  = path("PUT", "/v1/session/renew/")
	fires   = path("PUT", "/v1/event/fire/")
	looks   = path("GET", "/v1/health/")
	all     = path("", "")
)

// silent returns a command whose agent gives up at once. It takes d.
func silent(d time.Duration) exectest.Handler {
	return func(ctx context.Context, j *exectest.Job) int {
		io.WriteString(j.Output, "up\n")
		j.Silence()
		return sleeps(d)(ctx, j)
	}
}

// A world is a cluster that knows what its nodes have done.
type world struct {
	*exectest.Server
	t      *testing.T
	names  []string
	did    map[string]*deeds
	faults []func() // end them
	cancel func()   // ends the context of a story

	repeated bool // there are several calls with the same ID
}

// deeds are what the commands of a node have done.
type deeds struct {
	mu      sync.Mutex // guards the fields below
	runs    int
	running bool
	status  int
	printed strings.Builder
}

// record returns a command that also records what it does.
func (d *deeds) record(command exectest.Handler) exectest.Handler {
	return func(ctx context.Context, j *exectest.Job) int {
		d.mu.Lock()
		d.runs++
		d.running = true
		d.mu.Unlock()
		output := io.MultiWriter(d, j.Output)
		if j.Stderr == j.Output {
			j.Stderr = output
		}
		j.Output = output
		status := command(ctx, j)
		d.mu.Lock()
		defer d.mu.Unlock()
		d.running, d.status = false, status
		return status
	}
}

func (d *deeds) Write(output []byte) (int, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.printed.Write(output)
}

// in runs a test in a world with these nodes and options.
func in(t *testing.T, nodes []nodeSpec, test func(t *testing.T, w *world), more ...exectest.Option) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		w := &world{t: t, did: make(map[string]*deeds)}
		for _, n := range nodes {
			w.names, w.did[n.name] = append(w.names, n.name), new(deeds)
			more = append(more, testutil.Node(n.name, w.did[n.name].record(n.command), n.agent...))
		}
		w.Server = exectest.NewServer(more...)
		defer w.Close()
		test(t, w)
	})
}

// fault has requests fail until calm.
func (w *world) fault(match func(*http.Request) bool, do exectest.Action) {
	w.faults = append(w.faults, w.Fault(exectest.Fault{Match: match, Do: do}))
}

// away has requests fail for a while.
func (w *world) away(d time.Duration, match func(*http.Request) bool, do exectest.Action) {
	time.AfterFunc(d, w.Fault(exectest.Fault{Match: match, Do: do}))
}

// calm ends all faults.
func (w *world) calm() {
	for _, end := range w.faults {
		end()
	}
}

// endSessions ends all sessions, as if Consul had forgotten them.
func (w *world) endSessions() {
	for _, id := range w.Sessions() {
		w.DestroySession(id)
	}
}

// soon returns what happens a second later, when all nodes have taken the job.
func soon(do func(*world)) func(*world) {
	return func(w *world) { time.AfterFunc(time.Second, func() { do(w) }) }
}

// deleteKeys deletes all keys of runs.
func (w *world) deleteKeys() {
	for _, key := range w.Keys("_rexec/") {
		w.Delete(key)
	}
}

// left returns what runs have left in Consul, besides the records of IDs.
func (w *world) left() []string {
	record := func(key string) bool { return strings.HasPrefix(key, "_rexec/ids/") }
	return slices.DeleteFunc(append(w.Keys(""), w.Sessions()...), record)
}

// count returns how many requests there were of this kind.
func (w *world) count(method, prefix string) (n int) {
	for _, r := range w.Requests() {
		if r.Method == method && strings.HasPrefix(r.Path, prefix) {
			n++
		}
	}
	return n
}

// ran returns how often the nodes have run the command, in all.
func (w *world) ran(names ...string) (n int) {
	for _, name := range names {
		w.did[name].mu.Lock()
		n += w.did[name].runs
		w.did[name].mu.Unlock()
	}
	return n
}

const (
	own    = "token-of-the-run"
	shared = "token-of-the-client" // no request of a run has it
)

// reach returns how runs reach the cluster.
func (w *world) reach() consulexec.Option {
	config := w.Config()
	config.Token = shared
	client, err := api.NewClient(config)
	if err != nil {
		w.t.Fatal(err)
	}
	return consulexec.WithClient(client)
}

// recorder returns a recorder for a run.
func (w *world) recorder() *testutil.Recorder {
	rec := testutil.NewRecorder(w.t, w.Client())
	rec.Reach = w.reach()
	return rec
}

// run makes a run and checks it.
func (w *world) run(options ...consulexec.Option) (*consulexec.Result, error) {
	w.t.Helper()
	return w.runUntil(w.t.Context(), options...)
}

// runUntil is run with a context.
func (w *world) runUntil(ctx context.Context, options ...consulexec.Option) (*consulexec.Result, error) {
	w.t.Helper()
	rec := w.recorder()
	e := rec.New("x", append([]consulexec.Option{consulexec.WithToken(own)}, options...)...)
	result, err := e.Run(ctx)
	rec.CheckCalls(result)
	rec.CheckResult(result)
	w.check(result)
	return result, err
}

// kinds are the errors that programs tell apart.
var kinds = map[string]error{
	"unavailable": consulexec.ErrUnavailable,
	"denied":      consulexec.ErrPermissionDenied,
	"no targets":  consulexec.ErrNoTargets,
	"taken":       consulexec.ErrIDConflict,
	"stopped":     consulexec.ErrStopped,
	"deadline":    context.DeadlineExceeded,
	"cancelled":   context.Canceled,
}

// kindsOf returns the names of an error's kinds.
func kindsOf(err error) string {
	var names []string
	for name, kind := range kinds {
		if errors.Is(err, kind) {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return strings.Join(names, " and ")
}

// check compares what a caller was told with what the nodes did.
func (w *world) check(result *consulexec.Result) {
	w.t.Helper()
	time.Sleep(10 * time.Millisecond) // a command starts right after the ack
	for _, n := range result.Nodes {
		if result.ID == runID && w.repeated && (n.State == consulexec.StateSkipped || n.State == consulexec.StateNoResponse) {
			continue // another call may have run it there since
		}
		if d := w.did[n.Node]; d != nil {
			d.mu.Lock()
			if wrong := d.wrong(n); wrong != "" {
				w.t.Errorf("%s is %v with status %d, %d bytes of output and error %v: %s", n.Node, n.State, n.ExitCode, n.OutputBytes, n.Err, wrong)
			}
			d.mu.Unlock()
		}
	}
	for _, r := range w.Requests() {
		if r.Token == shared {
			w.t.Errorf("%s %s does not have the run's own token", r.Method, r.Path)
		}
	}
}

// checkWhole checks that all nodes that have run the command are reported as exited.
func (w *world) checkWhole(result *consulexec.Result) {
	w.t.Helper()
	for _, n := range result.Nodes {
		if n.State != consulexec.StateExited && w.did[n.Node] != nil && w.ran(n.Node) > 0 {
			w.t.Errorf("%s has run the command, and is %v, %v", n.Node, n.State, n.Err)
		}
	}
}

// checkSafe checks that the only caller is not told that the command ran nowhere if it did.
func (w *world) checkSafe(result *consulexec.Result) {
	w.t.Helper()
	safe := false
	for _, kind := range []string{"unavailable", "denied", "no targets", "taken"} {
		safe = safe || errors.Is(result.Err(), kinds[kind])
	}
	if w.ran(w.names...) > 0 && (safe || !result.Submitted) || safe && result.Submitted {
		w.t.Errorf("%d nodes have run the command; submitted %v, error %v", w.ran(w.names...), result.Submitted, result.Err())
	}
}

// wrong returns what is wrong in the result of a node, or nothing.
func (d *deeds) wrong(n consulexec.NodeResult) string {
	printed := d.printed.String()
	switch {
	case d.runs > 1:
		return fmt.Sprintf("it ran the command %d times", d.runs)
	case d.runs == 0:
		if !n.Acked.IsZero() || n.State == consulexec.StateExited || n.State == consulexec.StateKilled {
			return "it did not run the command"
		}
	case n.State == consulexec.StateNoResponse, n.State == consulexec.StateSkipped:
		return "it ran the command"
	case n.State == consulexec.StateKilled && d.running:
		return "it still runs the command"
	case n.State == consulexec.StateExited && n.ExitCode != 255 && !n.TimedOut && (d.running || d.status != n.ExitCode): // 255: its agent gave up
		return fmt.Sprintf("its command ended with %d", d.status)
	case n.State != consulexec.StateExited, n.ExitCode == 255, strings.Contains(fmt.Sprint(n.Err), "output is missing"):
	case !strings.HasPrefix(printed, string(n.Output)), !n.Truncated && len(n.Output) < len(printed):
		return fmt.Sprintf("it printed %d bytes", len(printed))
	}
	return ""
}
