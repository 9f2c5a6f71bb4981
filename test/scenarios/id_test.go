package scenarios

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/test/testutil"
)

// deploy is the ID of orders that outlive their callers, and theID their option.
const deploy = "deploy 7/ä"

var theID = consulexec.WithID(deploy, time.Hour)

// outcome says what a call reports of its nodes.
func outcome(result *consulexec.Result) string {
	text := fmt.Sprint(result.ID, result.Submitted, result.Done, result.Err())
	for _, n := range result.Nodes {
		text += fmt.Sprintf("; %s: %v %d, %d bytes %.4x, %v %v", n.Node, n.State, n.ExitCode, n.OutputBytes, sha256.Sum256(n.Output), n.TimedOut, n.Truncated)
	}
	return text
}

// TestID repeats calls. Nodes that have taken the command report the same again, and do not run it a
// second time. Those that were silent, down, skipped, not selected or not there run it later.
func TestID(t *testing.T) {
	names, one := consulexec.WithNodes, consulexec.WithBatches("1")
	web := exectest.WithService("web")
	type call struct {
		options options
		states  string
		says    string // "replayed", "retry" or both
	}
	for name, test := range map[string]struct {
		nodes   []node
		between func(w *world, call int) // what happens before each call, from 0
		calls   []call
	}{
		"the same": {nodes: []node{on("a", exectest.Answer(strings.Repeat("line\n", 60_000), 0)), on("b", exectest.Answer("down\n", 3)), on("c", sleeps(time.Minute))}, calls: []call{
			{options{consulexec.WithCommandTimeout(5 * time.Second)}, "a: exit 0, b: exit 3, c: exit 124", ""},
			{options{consulexec.WithCommandTimeout(5 * time.Second)}, "a: exit 0, b: exit 3, c: exit 124", "replayed"},
		}},
		"in other words": {nodes: []node{on("a", up)}, calls: []call{
			{options{consulexec.WithArgs([]string{}...), consulexec.WithEnv(map[string]string{}), names("a")}, "a: exit 0", ""},
			{options{consulexec.WithArgs(), consulexec.WithEnv(nil), names("a", "a")}, "a: exit 0", "replayed"},
		}},
		"silent at first": {nodes: []node{on("a", up), on("b", up, exectest.MissEvents(3))}, calls: []call{
			{nil, "a: exit 0, b: no response", "retry"}, {nil, "a: exit 0, b: exit 0", ""}, {nil, "a: exit 0, b: exit 0", "replayed"},
		}},
		"down at first": {nodes: []node{on("a", up), on("b", up, down)},
			between: func(w *world, call int) {
				if call == 2 {
					w.Start("b")
				}
			},
			calls: []call{
				{nil, "a: exit 0, b: no response", "retry"}, {nil, "a: exit 0, b: no response", "replayed retry"},
				{options{consulexec.WithoutDown()}, "a: exit 0, b: exit 0", ""},
			}},
		"all down at first": {nodes: []node{on("a", up), on("b", up, down)}, between: func(w *world, call int) {
			if call == 1 {
				w.Start("b")
			}
		}, calls: []call{{options{names("b")}, "b: no response", "retry"}, {options{names("b")}, "b: exit 0", ""}}},
		"other nodes": {nodes: []node{on("a", up), on("b", up, web), on("c", up, web), on("d", up)}, calls: []call{
			{options{consulexec.WithService("web")}, "b: exit 0, c: exit 0", ""},
			{options{names("a", "b")}, "a: exit 0, b: exit 0", ""},
			{options{names("b", "a")}, "a: exit 0, b: exit 0", "replayed"},
			{options{consulexec.WithService("web")}, "a: exit 0, b: exit 0, c: exit 0", "replayed"},
			{nil, "a: exit 0, b: exit 0, c: exit 0, d: exit 0", ""},
		}},
		"a dead one that has run it": {nodes: []node{on("a", exectest.Answer("well\n", 4)), on("b", up)},
			between: func(w *world, call int) {
				if call == 1 {
					w.Kill("a")
				}
			},
			calls: []call{
				{options{names("a")}, "a: exit 4", ""},
				{options{consulexec.WithoutDown()}, "a: exit 4, b: exit 0", ""},
				{options{names("a")}, "a: exit 4", "replayed"},
			}},
		"a limit of failures": {nodes: []node{on("a", fails), on("b", fails), on("c", up)}, calls: []call{
			{options{one, consulexec.WithMaxFailures(1)}, "a: exit 1, b: skipped, c: skipped", ""},
			{options{one, consulexec.WithMaxFailures(1)}, "a: exit 1, b: skipped, c: skipped", "replayed"},
			{options{one, consulexec.WithMaxFailures(2)}, "a: exit 1, b: exit 1, c: skipped", ""},
			{options{one, consulexec.WithMaxFailures(3)}, "a: exit 1, b: exit 1, c: exit 0", ""},
		}},
		"failures bar one that is down": {nodes: []node{on("a", fails), on("b", up, down)}, calls: []call{
			{options{one}, "a: exit 1, b: no response", ""},
			{options{one, consulexec.WithMaxFailures(1)}, "a: exit 1, b: no response", "replayed"},
			{options{one, consulexec.WithMaxFailures(2)}, "a: exit 1, b: no response", "replayed retry"},
			{nil, "a: exit 1, b: no response", "replayed retry"},
		}},
		"a batch fails after a later canary": {nodes: []node{on("a", fails), on("b", up), on("c", up)}, calls: []call{
			{options{names("c")}, "c: exit 0", ""},
			{options{one}, "a: exit 1, b: skipped, c: exit 0", ""},
			{options{one}, "a: exit 1, b: skipped, c: exit 0", "replayed"},
		}},
		"it kills its canary": {nodes: []node{on("first", up, off), on("a", testutil.Dies(time.Second)), on("b", testutil.Dies(time.Second)), on("c", up)}, calls: []call{
			{options{one, consulexec.WithNodeRegexp("^.$")}, "a: lost, b: skipped, c: skipped", ""},
			{options{one, consulexec.WithNodeRegexp("^.$")}, "a: lost, b: skipped, c: skipped", "replayed"},
		}},
		"it restarts the machine": {nodes: []node{on("a", up), on("b", sleeps(time.Minute))},
			between: func(w *world, call int) {
				if call == 0 {
					time.AfterFunc(10*time.Second, func() { w.Reboot("b") })
				}
			},
			calls: []call{{nil, "a: exit 0, b: lost", ""}, {nil, "a: exit 0, b: lost", "replayed"}}},
		"nobody matches": {nodes: []node{on("a", up)}, calls: []call{{options{consulexec.WithNodeRegexp("x")}, "", ""}}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			in(t, test.nodes, func(t *testing.T, w *world) {
				var first *consulexec.Result
				for i, call := range test.calls {
					if test.between != nil {
						test.between(w, i)
					}
					rec := w.recorder()
					result, _ := rec.Loop(t.Context(), "x", nil, append(call.options, theID, consulexec.WithToken(own))...)
					w.check(result)
					var says []string
					for text, is := range map[string]bool{"replayed": result.Replayed, "retry": result.Retryable} {
						if is {
							says = append(says, text)
						}
					}
					slices.Sort(says)
					if got := testutil.States(result); got != call.states || strings.Join(says, " ") != call.says {
						t.Errorf("call %d: %s, %s, error %v\nwant %s, %s", i, got, says, result.Err(), call.states, call.says)
					}
					if name == "the same" && i == 0 {
						first = result
					} else if name == "the same" && (outcome(result) != outcome(first) || !result.Nodes[0].Replayed) {
						t.Errorf("first  %.300s\nlater %.300s", outcome(first), outcome(result))
					}
				}
			})
		})
	}
}

// TestIDSpent repeats a call when the time of its order is over. The ID is free again a month later.
func TestIDSpent(t *testing.T) {
	in(t, []node{on("a", up), on("b", up)}, func(t *testing.T, w *world) {
		call := func(id string, option consulexec.Option) (*consulexec.Result, error) {
			return consulexec.Run(t.Context(), "x", w.reach(), consulexec.WithToken(own), consulexec.WithID(id, time.Hour), option)
		}
		a, b := consulexec.WithNodes("a"), consulexec.WithNodes("b")
		call("x", a)
		for range 3 { // another order makes Consul forget its nodes
			time.Sleep(20 * time.Hour)
			call(fmt.Sprint(time.Now()), a)
			result, err := call("x", b)
			if err == nil || kindsOf(err) != "" || !strings.Contains(err.Error(), "the ID has expired") || !result.Submitted || result.Retryable || result.Replayed || w.ran("b") > 0 {
				t.Errorf("submitted %v, retry %v, replayed %v, error %v", result.Submitted, result.Retryable, result.Replayed, err)
			}
		}
		for i := range 2 {
			time.Sleep(40 * 24 * time.Hour)
			call(fmt.Sprint("other ", i), a)
		}
		if keys := w.Keys("_rexec/ids/"); len(keys) > 8 {
			t.Errorf("left: %q", keys)
		}
		if result, err := call("x", b); err != nil || w.ran("b") != 1 || result.Replayed {
			t.Errorf("error %v, replayed %v", err, result.Replayed)
		}
	})
}

// TestIDUnused has a caller die before any node has taken its command. The next call is the first,
// however late it comes.
func TestIDUnused(t *testing.T) {
	in(t, []node{on("a", up, exectest.MissEvents(1))}, func(t *testing.T, w *world) {
		ctx, cancel := context.WithCancel(t.Context())
		w.runUntil(ctx, theID, consulexec.WithArgs("another"), consulexec.OnSubmit(func() {
			w.away(time.Minute, all, refuse)
			cancel()
		}))
		time.Sleep(2 * time.Hour)
		if _, err := w.run(theID); err != nil {
			t.Error(err)
		}
	})
}

// TestIDStaysSpent has several calls with other IDs forget an old order at the same time.
func TestIDStaysSpent(t *testing.T) {
	in(t, []node{on("a", up), on("b", up)}, func(t *testing.T, w *world) {
		w.run(theID, consulexec.WithNodes("a"))
		time.Sleep(30 * time.Hour)
		w.Fault(exectest.Fault{Match: path("GET", "/v1/kv/_rexec/ids/"), Delay: 10 * time.Millisecond})
		var calls sync.WaitGroup
		for i := range 8 {
			calls.Go(func() {
				consulexec.Run(t.Context(), "x", w.reach(), consulexec.WithID(fmt.Sprint(i), time.Hour), consulexec.WithNodes("b"))
			})
			time.Sleep(15 * time.Millisecond)
		}
		calls.Wait()
		_, err := consulexec.Run(t.Context(), "x", w.reach(), theID, consulexec.WithNodes("a"))
		if !strings.Contains(fmt.Sprint(err), "the ID has expired") || w.ran("a") != 1 {
			t.Errorf("a has run the command %d times; error %v", w.ran("a"), err)
		}
	})
}

// TestIDSpentInGate has a gate that waits until Consul has forgotten the order. That is news.
func TestIDSpentInGate(t *testing.T) {
	in(t, []node{on("a", up), on("b", up), on("c", up)}, func(t *testing.T, w *world) {
		w.run(theID, consulexec.WithNodes("a"))
		result, err := w.run(theID, consulexec.WithNodes("a", "b"), consulexec.WithGate(func(context.Context, []string, *consulexec.Result) error {
			time.Sleep(30 * time.Hour)
			_, err := w.run(consulexec.WithID("another", time.Hour), consulexec.WithNodes("c"))
			return err
		}))
		if !strings.Contains(fmt.Sprint(err), "the ID has expired") || result.Replayed {
			t.Errorf("replayed %v, error %v", result.Replayed, err)
		}
	})
}

// TestIDAtOnce has callers at once, every second one with another command, and then Consul is away
// for 50 s. Those with the command of the first to come get the same outcome, and one has the news.
func TestIDAtOnce(t *testing.T) {
	t.Parallel()
	in(t, []node{on("a", exectest.Answer("up\n", 0)), on("b", sleeps(5*time.Minute))}, func(t *testing.T, w *world) {
		outcomes := make([]string, 10)
		var calls sync.WaitGroup
		var news atomic.Int32
		for i := range outcomes {
			calls.Go(func() {
				result, err := consulexec.Run(t.Context(), strings.Repeat("x", 1+i%2), w.reach(), consulexec.WithToken(own), theID)
				if w.check(result); errors.Is(err, consulexec.ErrIDConflict) {
					outcomes[i] = fmt.Sprint("taken, submitted ", result.Submitted)
				} else if outcomes[i] = outcome(result); !result.Replayed {
					news.Add(1)
				}
			})
		}
		time.Sleep(time.Minute)
		w.away(50*time.Second, all, refuse)
		calls.Wait()
		slices.Sort(outcomes)
		same, taken := slices.Compact(outcomes[:5]), slices.Compact(outcomes[5:])
		if len(same)+len(taken) != 2 || !strings.Contains(same[0], "<nil>; a:") || taken[0] != "taken, submitted false" || news.Load() != 1 {
			t.Errorf("%d have news; outcomes:\n%s", news.Load(), strings.Join(outcomes, "\n"))
		}
	})
}

// TestIDNews has callers at once, of which the first has an accident. All nodes run the command once,
// and one of those that return has the news.
func TestIDNews(t *testing.T) {
	for name, accident := range map[string]func(w *world, first func(*http.Request) bool){
		"it dies":          func(w *world, first func(*http.Request) bool) { w.fault(first, refuse) },
		"its session ends": func(w *world, _ func(*http.Request) bool) { w.endSessions() },
		"it is slow to end": func(w *world, first func(*http.Request) bool) {
			w.Fault(exectest.Fault{Match: first, Delay: time.Second})
		},
	} {
		for _, after := range []time.Duration{time.Second, 11 * time.Second, 59 * time.Second} { // no renewal is due then
			t.Run(fmt.Sprint(name, " after ", after), func(t *testing.T) {
				t.Parallel()
				in(t, []node{on("a", up), on("b", sleeps(time.Minute))}, func(t *testing.T, w *world) {
					time.AfterFunc(after, func() { accident(w, func(r *http.Request) bool { return r.Header.Get("X-Consul-Token") == "0" }) })
					var calls sync.WaitGroup
					var news atomic.Int32
					for i := range 4 {
						calls.Go(func() {
							time.Sleep(time.Duration(i) * 100 * time.Millisecond)
							result, err := consulexec.Run(t.Context(), "x", w.reach(), consulexec.WithToken(fmt.Sprint(i)), theID)
							if w.check(result); err == nil && !result.Replayed {
								news.Add(1)
							}
						})
					}
					if calls.Wait(); news.Load() != 1 || w.ran("a", "b") != 2 {
						t.Errorf("%d calls have the news; a and b have run the command %d times", news.Load(), w.ran("a", "b"))
					}
				})
			})
		}
	}
}

// TestIDLastMoment has a node take the job when the call is over, and another call settle that first.
func TestIDLastMoment(t *testing.T) {
	in(t, []node{on("a", up, exectest.AckAfter(500*time.Millisecond))}, func(t *testing.T, w *world) {
		time.AfterFunc(300*time.Millisecond, func() {
			w.Fault(exectest.Fault{Match: func(r *http.Request) bool {
				return r.Header.Get("X-Consul-Token") == own && r.Method == "PUT"
			}, Delay: 300 * time.Millisecond})
		})
		time.AfterFunc(100*time.Millisecond, func() { consulexec.Run(t.Context(), "x", w.reach(), consulexec.WithToken("other"), theID) })
		ctx, cancel := context.WithTimeout(t.Context(), 400*time.Millisecond)
		defer cancel()
		if result, err := w.runUntil(ctx, theID); testutil.States(result) != "a: running" {
			t.Errorf("%s, error %v", testutil.States(result), err)
		}
		time.Sleep(time.Minute)
	})
}

// TestIDNotAsked has a repeated call fail before the nodes have answered. Their ends are known.
func TestIDNotAsked(t *testing.T) {
	in(t, []node{on("a", up), on("b", fails)}, func(t *testing.T, w *world) {
		w.run(theID)
		w.fault(fires, denied)
		result, err := w.run(theID)
		if got := testutil.States(result); got != "a: exit 0, b: exit 1" || !result.Nodes[0].Truncated || result.Done {
			t.Errorf("%s, error %v", got, err)
		}
	})
}

// TestIDRefused has Consul refuse sessions. The error is the same before and after other calls.
func TestIDRefused(t *testing.T) {
	in(t, []node{on("a", up)}, func(t *testing.T, w *world) {
		for range 2 {
			refuses := w.Fault(exectest.Fault{Match: creates, Do: denied})
			if result, err := w.run(theID); kindsOf(err) != "denied" || result.Submitted || result.Retryable {
				t.Errorf("submitted %v, retry %v, error %v", result.Submitted, result.Retryable, err)
			}
			refuses()
			w.run(theID)
		}
	})
}

// TestIDEveryMoment ends a caller at each of its requests in turn: by its context, or as if its
// machine had died. Another one goes on with the run, batch by batch.
func TestIDEveryMoment(t *testing.T) {
	for first, name := range []string{"cancelled", "dead"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			for at, over := 1+2*first, false; !over; at += 4 {
				in(t, []node{on("a", up), on("b", up, exectest.AckAfter(time.Second))}, func(t *testing.T, w *world) {
					asked := ""
					call := func(ctx context.Context, token string) *consulexec.Result {
						gate := func(_ context.Context, next []string, _ *consulexec.Result) error {
							asked += token + " about " + next[0] + ", "
							return nil
						}
						steps := options{consulexec.WithBatches("1"), consulexec.WithGate(gate), consulexec.WithMaxFailures(9)}
						result, _ := w.runUntil(ctx, append(steps, theID, consulexec.WithToken(token))...)
						return result
					}
					ctx, cancel := context.WithCancel(t.Context())
					defer cancel()
					n, last := 0, ""
					w.fault(func(r *http.Request) bool {
						if r.Header.Get("X-Consul-Token") != "A" {
							return false
						}
						if n++; n == at {
							last = r.Method + " " + r.URL.Path
							cancel()
						}
						return n >= at && name == "dead"
					}, refuse)
					call(ctx, "A")
					if over = n < at; over && at < 40 {
						t.Errorf("%d requests", n)
					}
					result := call(t.Context(), "B")
					if w.checkWhole(result); !result.Done || t.Failed() {
						t.Fatalf("A ended at request %d, %s; gates: %s; then %v", at, last, asked, result.Err())
					}
				})
			}
		})
	}
}

// TestIDForgotten has nodes or Consul forget what they knew of the command.
func TestIDForgotten(t *testing.T) {
	t.Parallel()
	in(t, []node{on("a", sleeps(time.Minute)), on("b", sleeps(time.Minute))}, func(t *testing.T, w *world) {
		time.AfterFunc(10*time.Second, func() { w.deleteKeys(); w.endSessions() })
		story{options: options{theID, consulexec.WithConcurrency(1)}, states: "a: exit 0, b: exit 0", most: 5 * time.Minute}.tell(w)
	})
	in(t, []node{on("a", sleeps(time.Minute)), on("b", up)}, func(t *testing.T, w *world) {
		a := consulexec.WithNodes("a")
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		w.runUntil(ctx, theID, a)
		w.Reboot("a")
		story{options: options{theID, a}, states: "a: lost", err: "now has no trace of it"}.tell(w)
		no := consulexec.WithGate(func(context.Context, []string, *consulexec.Result) error { return errors.New("ill") })
		story{options: options{theID, no}, states: "a: lost, b: skipped", err: "ill"}.tell(w)
	})
	in(t, []node{on("a", sleeps(time.Minute))}, func(t *testing.T, w *world) { // another call begins anew
		var other sync.WaitGroup
		defer other.Wait()
		other.Go(func() {
			time.Sleep(10 * time.Second)
			w.deleteKeys()
			time.AfterFunc(time.Second, w.endSessions)
			consulexec.Run(t.Context(), "x", w.reach(), consulexec.WithToken(own), theID)
		})
		result, err := consulexec.Run(t.Context(), "x", w.reach(), consulexec.WithToken(own), theID)
		if !strings.Contains(fmt.Sprint(err), "another call has started over") || kindsOf(err) != "" {
			t.Errorf("%s, error %v", testutil.States(result), err)
		}
	})
}

// TestIDGateOutlives has a gate that waits while another call goes on with the order. That one finishes
// it, or is gone before its end.
func TestIDGateOutlives(t *testing.T) {
	for _, test := range []struct {
		other, wait time.Duration
		states, err string
	}{
		{time.Hour, time.Second, "a: exit 0, b: exit 0", "<nil>"},
		{time.Hour, 30 * time.Minute, "a: exit 0, b: exit 0", "<nil>"},
		{time.Hour, 30 * time.Hour, "a: exit 0, b: exit 0", "<nil>"},
		{10 * time.Second, 2 * time.Minute, "a: exit 0, b: lost", "consulexec: 1 of 2 nodes failed: b: lost (silent"},
	} {
		t.Run(fmt.Sprint(test), func(t *testing.T) {
			t.Parallel()
			in(t, []node{on("a", up), on("b", sleeps(time.Minute))}, func(t *testing.T, w *world) {
				gate := consulexec.WithGate(func(_ context.Context, _ []string, soFar *consulexec.Result) error {
					if len(soFar.Nodes) > 0 {
						ctx, cancel := context.WithTimeout(t.Context(), test.other)
						defer cancel()
						w.runUntil(ctx, theID, consulexec.WithBatches("1"))
						w.Kill("b")
						time.Sleep(test.wait)
					}
					return nil
				})
				result, err := w.run(theID, consulexec.WithBatches("1"), gate)
				if got := testutil.States(result); got != test.states || !strings.HasPrefix(fmt.Sprint(err), test.err) {
					t.Errorf("%s, error %v", got, err)
				}
			})
		})
	}
}

// TestIDGateErrs has a gate that refuses the second batch. That ends only this call: the next one asks
// its own gate again.
func TestIDGateErrs(t *testing.T) {
	in(t, []node{on("a", up), on("b", up)}, func(t *testing.T, w *world) {
		ill := errors.New("ill")
		for i, test := range []struct {
			refused int // the batch, from 1
			states  string
		}{{1, "a: skipped, b: skipped"}, {2, "a: exit 0, b: skipped"}, {2, "a: exit 0, b: skipped"}, {0, "a: exit 0, b: exit 0"}} {
			result, err := w.run(theID, consulexec.WithBatches("1"), consulexec.WithGate(func(_ context.Context, next []string, _ *consulexec.Result) error {
				if test.refused == 2 && next[0] == "b" || test.refused == 1 {
					return ill
				}
				return nil
			}))
			if got := testutil.States(result); got != test.states || errors.Is(err, ill) != (test.refused > 0) || result.Retryable {
				t.Errorf("call %d: %s, error %v, want %s", i, got, err, test.states)
			}
			if keys := w.Keys(""); test.refused == 1 && len(keys) > 0 {
				t.Errorf("left %q", keys)
			}
		}
	})
}

// TestIDForged has an agent write into the record. That runs nothing anywhere.
func TestIDForged(t *testing.T) {
	for name, forge := range map[string]func(w *world, folder string){
		"a run with a command": func(w *world, folder string) {
			w.Put(folder+"head", []byte(`{"Version": 4, "Run": "x'; touch /tmp/forged; '"}`))
		},
		"an old form":  func(w *world, folder string) { w.Put(folder+"head", []byte(`{"Version": 3}`)) },
		"no form":      func(w *world, folder string) { w.Put(folder+"head", []byte(`x`)) },
		"another lock": func(w *world, folder string) { w.Put(folder+"lock", []byte("ids")) },
		"other nodes": func(w *world, folder string) {
			w.Put(fmt.Sprintf("%snodes/%x", folder, "b"), []byte(`{"State":"exited"}`))
			w.Put(fmt.Sprintf("%snodes/%x", folder, "../x"), nil)
			w.Put(folder+"nodes/x", nil)
		},
	} {
		t.Run(name, func(t *testing.T) {
			in(t, []node{on("a", up), on("b", up)}, func(t *testing.T, w *world) {
				w.run(theID, consulexec.WithNodes("a"))
				key := w.Keys("_rexec/ids/")[0]
				forge(w, key[:strings.LastIndex(key, "/")+1])
				result, err := w.run(theID, consulexec.WithNodes("a"))
				if isForm := strings.Contains(name, "form") || strings.Contains(name, "command"); isForm != strings.Contains(fmt.Sprint(err), `delete the folder "_rexec/ids/`) || !isForm && err != nil {
					t.Errorf("%s, error %v", testutil.States(result), err)
				}
				if w.ran("a") != 1 || w.ran("b") != 0 {
					t.Errorf("a ran the command %d times, b %d times", w.ran("a"), w.ran("b"))
				}
			})
		})
	}
}
