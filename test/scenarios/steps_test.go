package scenarios

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/test/testutil"
)

// nine are the nodes n1 to n9.
func nine(command exectest.Handler) (nodes []node) {
	for i := range 9 {
		nodes = append(nodes, on(fmt.Sprint("n", i+1), command))
	}
	return nodes
}

// TestSteps has nodes fail in each way, in runs that go step by step.
func TestSteps(t *testing.T) {
	one, most, limit := consulexec.WithConcurrency(1), consulexec.WithMaxFailures, consulexec.WithMaxNodes
	least, names := consulexec.WithMinNodes, consulexec.WithNodes
	mixed := []node{on("first", up), on("a", testutil.Dies(time.Second)), on("b", up, off), on("c", fails), on("d", up), on("e", up)}
	some := []node{on("first", up), on("a", up, off), on("b", fails), on("c", up), on("d", up, exectest.AckAfter(8*time.Second)), on("e", up)}
	others := consulexec.WithNodeRegexp("^.$") // the first one holds the session
	tell(t, map[string]story{
		"one failure": {nodes: mixed, options: options{others, one, most(1)},
			states: "a: lost, b: skipped, c: skipped, d: skipped, e: skipped", err: "stopped by WithMaxFailures(1)"},
		"fewer than may be": {nodes: mixed, options: options{others, one, most(4)},
			states: "a: lost, b: no response, c: exit 1, d: exit 0, e: exit 0", err: "3 of 5 nodes failed"},
		"down at the start": {nodes: []node{on("a", up), on("down", up, down)}, options: options{names("down", "a"), most(1)},
			states: "a: exit 0, down: no response", err: "1 of 2 nodes is down"},
		"too few are left": {nodes: []node{on("a", fails), on("b", up)}, options: options{one, most(1), least(2)},
			states: "a: exit 1, b: skipped", err: "stopped by WithMaxFailures(1); 1 exited, fewer than WithMinNodes(2)", most: 3 * time.Second},
		"one node": {nodes: some, options: options{others, limit(1)},
			states: "a: no response, b: exit 1, c: skipped, d: skipped, e: skipped", err: "consulexec: 1 of 5 nodes failed: b: exit status 1"},
		"three nodes in a row": {nodes: some, options: options{others, limit(3), one},
			states: "a: no response, b: exit 1, c: exit 0, d: no response, e: exit 0", err: "consulexec: 1 of 5 nodes failed: b: exit status 1"},
		"one, in another order": {nodes: some, options: options{limit(1), names("e", "d", "c")}, states: "c: skipped, d: skipped, e: exit 0"},
		"one, and not the first": {nodes: some, options: options{limit(1), names("z", "d", "c"), most(1)},
			states: "c: exit 0, d: no response, z: no response"},
		"more than answer": {nodes: some, options: options{others, limit(4)},
			states: "a: no response, b: exit 1, c: exit 0, d: no response, e: exit 0", err: "b: exit status 1; a: no response (most likely disable_remote_exec"},
		"more than there are": {options: options{limit(2)}, states: "a: exit 0"},
	})
	for name, canary := range map[string]node{"exit 1": on("a", fails), "no response": on("a", up, off), "lost": on("a", testutil.Dies(time.Second))} {
		for way, more := range map[string]options{"": nil, " with an ID": {theID}} {
			tell(t, map[string]story{"a canary is " + name + way: {
				nodes: []node{on("first", up), canary, on("b", up)}, options: append(more, others, consulexec.WithBatches("1", "100%")),
				states: "a: " + name + ", b: skipped", err: "all nodes of a batch had failed", most: 3 * time.Minute,
			}})
		}
	}
}

// TestGate asks a gate before each batch, which takes an hour. Meanwhile Consul has nothing of the
// run, and answers nothing. No node runs the command before.
func TestGate(t *testing.T) {
	for name, more := range map[string]options{"plain": nil, "recovery": {consulexec.WithRecovery(time.Minute)}, "ID": {theID}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			in(t, nine(sleeps(time.Second)), func(t *testing.T, w *world) {
				asked := ""
				gate := func(ctx context.Context, next []string, soFar *consulexec.Result) error {
					asked += fmt.Sprintf("%d after %d, ", len(next), len(soFar.Nodes))
					if left := w.left(); len(left) > 0 || w.ran(next...) > 0 || soFar.Err() != nil || soFar.Done {
						t.Errorf("before %q: %q in Consul, %d have run, error %v, done %v", next, left, w.ran(next...), soFar.Err(), soFar.Done)
					}
					w.away(time.Hour+10*time.Second, all, refuse) // the run has to wait
					time.Sleep(time.Hour)
					return nil
				}
				_, err := w.run(append(more, consulexec.WithBatches("1", "10%", "50%"), consulexec.WithGate(gate))...)
				if err != nil || w.ran(w.names...) != 9 {
					t.Errorf("%d nodes have run the command, error %v", w.ran(w.names...), err)
				}
				if want := "1 after 0, 1 after 1, 5 after 2, 2 after 7, "; asked != want {
					t.Errorf("asked about %s, want %s", asked, want)
				}
			})
		})
	}
}

// TestGateEnds has gates that refuse a batch, or do not see its nodes any more.
func TestGateEnds(t *testing.T) {
	const none = "n1: skipped, n2: skipped, n3: skipped"
	ill := fmt.Errorf("web is ill: %w", consulexec.ErrUnavailable)
	batches := consulexec.WithBatches("1", "100%")
	for name, test := range map[string]struct {
		gate   func(w *world, next []string) error
		states string
		err    string
		kinds  string
	}{
		"refuses the first": {func(*world, []string) error { return ill }, none, "consulexec: WithGate: web is ill", "unavailable"},
		"refuses the second": {func(_ *world, next []string) error {
			if next[0] == "n2" {
				return ill // which does not say that no node has run the command
			}
			return nil
		}, "n1: exit 0, n2: skipped, n3: skipped", "consulexec: WithGate: web is ill", ""},
		"runs out of time": {func(*world, []string) error { return context.DeadlineExceeded }, none, "consulexec: WithGate: context deadline exceeded", ""},
		"is cancelled":     {func(w *world, _ []string) error { w.cancel(); return nil }, none, "context canceled", "cancelled"},
		"fails as well":    {func(w *world, _ []string) error { w.cancel(); return errors.New("no answer") }, none, "context canceled", "cancelled"},
		"takes long": {func(w *world, next []string) error {
			time.Sleep(2 * time.Minute)
			if next[0] == "n2" {
				w.Kill("n2")
			}
			return nil
		}, "n1: exit 0, n2: no response, n3: exit 0", "1 of 3 nodes is down", ""},
	} {
		for way, more := range map[string]options{"": nil, " with an ID": {theID}} {
			t.Run(name+way, func(t *testing.T) {
				t.Parallel()
				in(t, nine(up)[:3], func(t *testing.T, w *world) {
					gate := consulexec.WithGate(func(_ context.Context, next []string, _ *consulexec.Result) error { return test.gate(w, next) })
					story{options: append(more, batches, gate), states: test.states, err: test.err, kinds: test.kinds, most: 5 * time.Minute}.tell(w)
				})
			})
		}
	}
}

// TestGateNotAsked ends runs just before the gate would be asked.
func TestGateNotAsked(t *testing.T) {
	t.Parallel()
	in(t, []node{on("a", up), on("b", up, off), on("c", up)}, func(t *testing.T, w *world) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		gate := consulexec.WithGate(func(ctx context.Context, next []string, _ *consulexec.Result) error {
			if ctx.Err() != nil {
				t.Errorf("asked about %q, context: %v", next, ctx.Err())
			}
			return nil
		})
		_, err := w.runUntil(ctx, consulexec.WithBatches("2"), consulexec.OnLost(func(string, error) { cancel() }), gate)
		if !strings.Contains(fmt.Sprint(err), "context canceled") {
			t.Errorf("error %v", err)
		}
		w.recorder().Loop(t.Context(), "x", func(consulexec.Event) bool { return false }, gate)
	})
}
