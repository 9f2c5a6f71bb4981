package scenarios

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/test/testutil"
)

// TestStop stops an order in each of its phases. All calls, later ones too, report their own nodes and
// who has stopped it, and no command goes on.
func TestStop(t *testing.T) {
	for name, test := range map[string]struct {
		after   time.Duration
		gate    time.Duration // how long it decides
		states  string
		stopped string // what Stop says
	}{
		"in a batch":    {3 * time.Second, 0, "a: exit 0, b: killed, c: exit 0, d: skipped", "a: exit 0, b: killed, c: exit 0"},
		"in a gate":     {10 * time.Second, time.Minute, "a: skipped, b: skipped, c: skipped, d: skipped", ""},
		"in the second": {90 * time.Second, time.Minute, "a: exit 0, b: skipped, c: skipped, d: skipped", "a: exit 0"},
		"after the end": {10 * time.Minute, 0, "a: exit 0, b: exit 0, c: exit 0, d: exit 0", "a: exit 0, b: exit 0, c: exit 0, d: exit 0"},
	} {
		t.Run(name, func(t *testing.T) {
			in(t, []node{on("a", up), on("b", sleeps(5*time.Minute)), on("c", up), on("d", up)}, func(t *testing.T, w *world) {
				theID := consulexec.WithID(deploy, 24*time.Hour)
				woken := time.Duration(0) // how long the gate waited that was stopped
				call := options{theID, consulexec.WithBatches("1", "2", "1"), consulexec.WithGate(func(ctx context.Context, _ []string, _ *consulexec.Result) error {
					began := time.Now()
					select {
					case <-time.After(test.gate):
					case <-ctx.Done():
						woken = time.Since(began)
					}
					return ctx.Err()
				})}
				first := w.recorder().New("x", append(call, consulexec.WithToken(own))...)
				if err := first.Start(t.Context()); err != nil {
					t.Fatal(err)
				}
				time.Sleep(test.after)
				for range 2 {
					stopped, err := consulexec.Stop(t.Context(), first.ID(), w.reach(), consulexec.WithToken(own))
					if got := testutil.States(stopped); err != nil || got != test.stopped {
						t.Errorf("Stop says %v: %s, want %s", err, got, test.stopped)
					}
				}
				result, _ := first.Wait()
				later, _ := w.run(call...)
				for i, r := range []*consulexec.Result{result, later} {
					wasOver := i == 0 && name == "after the end"
					if got := testutil.States(r); got != test.states || errors.Is(r.Err(), consulexec.ErrStopped) == wasOver || r.Retryable || r.Done != wasOver {
						t.Errorf("a caller hears %v: %s", r.Err(), got)
					}
				}
				if n := w.ran(w.names...); n != strings.Count(test.stopped, ":") || woken >= max(test.gate, 1) || (woken > 0) != (test.gate > 0) {
					t.Errorf("%d nodes have run the command; the gate was woken after %v", n, woken)
				}
			})
		})
	}
}

// TestStopFails stops a run while an agent is down. Its error names the node, until a later
// call has ended the command there.
func TestStopFails(t *testing.T) {
	in(t, []node{on("a", forever), on("b", forever)}, func(t *testing.T, w *world) {
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		defer cancel()
		first, _ := w.runUntil(ctx, theID)
		w.Kill("b")
		result, err := consulexec.Stop(t.Context(), first.ID, w.reach(), consulexec.WithToken(own))
		if err == nil || !strings.Contains(err.Error(), "1 of 2 nodes may still run the command: b: ") || w.did["a"].running || !w.did["b"].running {
			t.Errorf("%s, error %v", testutil.States(result), err)
		}
		w.Start("b")
		result, err = consulexec.Stop(t.Context(), first.ID, w.reach(), consulexec.WithToken(own))
		if got := testutil.States(result); err != nil || got != "a: killed, b: killed" || w.did["b"].running {
			t.Errorf("%s, error %v", got, err)
		}
	})
}

// TestStopAllDown stops an order that waits for a node. The caller's loop ends.
func TestStopAllDown(t *testing.T) {
	in(t, []node{on("a", up), on("b", up, down)}, func(t *testing.T, w *world) {
		consulexec.Stop(t.Context(), deploy, w.reach(), consulexec.WithToken(own))
		result, err := w.run(theID, consulexec.WithNodes("b"))
		if got := testutil.States(result); got != "b: no response" || kindsOf(err) != "stopped" || result.Retryable {
			t.Errorf("%s, retry %v, error %v", got, result.Retryable, err)
		}
	})
}

// TestStopLost stops a run that is over, and has given up a node. The command is ended when the
// node is back.
func TestStopLost(t *testing.T) {
	in(t, []node{on("a", forever), on("b", up)}, func(t *testing.T, w *world) {
		time.AfterFunc(5*time.Second, func() { w.Kill("a") })
		if result, _ := w.run(theID); testutil.States(result) != "a: lost, b: exit 0" {
			t.Error(testutil.States(result))
		}
		for _, want := range []string{"a: running, b: exit 0", "a: killed, b: exit 0", "a: killed, b: exit 0"} {
			result, err := consulexec.Stop(t.Context(), deploy, w.reach(), consulexec.WithToken(own))
			if got := testutil.States(result); got != want || (err == nil) == w.did["a"].running {
				t.Errorf("%s, want %s, error %v", got, want, err)
			}
			w.Start("a")
		}
		if result, err := w.run(theID); testutil.States(result) != "a: killed, b: exit 0" || !result.Replayed {
			t.Errorf("%s, error %v", testutil.States(result), err)
		}
	})
}

// TestStopCancelled ends the context of Stop while a command takes its time to end.
func TestStopCancelled(t *testing.T) {
	slow := func(ctx context.Context, j *exectest.Job) int {
		forever(ctx, j)
		return sleeps(4*time.Second)(context.WithoutCancel(ctx), j)
	}
	in(t, []node{on("a", slow)}, func(t *testing.T, w *world) {
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		defer cancel()
		w.runUntil(ctx, theID)
		ctx, cancel = context.WithTimeout(t.Context(), 3*time.Second)
		defer cancel()
		result, err := consulexec.Stop(ctx, deploy, w.reach(), consulexec.WithToken(own))
		if !errors.Is(err, context.DeadlineExceeded) || !strings.HasSuffix(err.Error(), "1 of 1 nodes may still run the command: a") {
			t.Errorf("%s, error %v", testutil.States(result), err)
		}
	})
}

// TestStopHalf has Stop fail before it can end the session of the caller that drives the run. No
// further batch begins.
func TestStopHalf(t *testing.T) {
	in(t, []node{on("a", sleeps(time.Minute)), on("b", up)}, func(t *testing.T, w *world) {
		time.AfterFunc(10*time.Second, func() {
			w.Fault(exectest.Fault{Match: path("PUT", "/v1/session/destroy/"), Times: 1, Do: denied})
			if _, err := consulexec.Stop(t.Context(), deploy, w.reach(), consulexec.WithToken(own)); err == nil {
				t.Error("no error")
			}
		})
		result, err := w.run(theID, consulexec.WithBatches("1"))
		if got := testutil.States(result); got != "a: exit 0, b: skipped" || !strings.Contains(fmt.Sprint(err), "stopped by ") {
			t.Errorf("%s, error %v", got, err)
		}
	})
}

// TestStopOutage has Stop lose its session before it has stopped the order.
func TestStopOutage(t *testing.T) {
	in(t, []node{on("a", sleeps(10*time.Minute))}, func(t *testing.T, w *world) {
		story{options: options{theID}, ends: time.Second, states: "a: running", err: "deadline", kinds: "deadline"}.tell(w)
		w.away(40*time.Second, path("GET", "/v1/kv/"), hang)
		w.away(40*time.Second, renews, hang)
		result, err := consulexec.Stop(t.Context(), deploy, w.reach(), consulexec.WithToken(own))
		if got := testutil.States(result); err != nil || got != "a: killed" {
			t.Errorf("%s, error %v", got, err)
		}
	})
}

// TestStopRefuses has calls that stop nothing.
func TestStopRefuses(t *testing.T) {
	in(t, []node{on("a", up)}, func(t *testing.T, w *world) {
		for _, test := range []struct {
			id, want string
			options  options
		}{
			{"", "WithID", nil},
			{"x", "WithNodes", options{consulexec.WithNodes("a")}},
			{"x", "OnDone", options{consulexec.OnDone(func() {})}},
		} {
			result, err := consulexec.Stop(t.Context(), test.id, append(test.options, w.reach())...)
			if err == nil || result == nil || !strings.Contains(err.Error(), test.want) {
				t.Errorf("%q: error %v, want %s", test.id, err, test.want)
			}
		}
		if keys := w.Keys(""); len(keys)+len(w.Sessions()) > 0 {
			t.Errorf("left %v", keys)
		}
		// If nobody has used the ID, nobody will.
		result, err := consulexec.Stop(t.Context(), deploy, w.reach(), consulexec.WithToken(own))
		if err == nil || !strings.Contains(err.Error(), "no call has used this ID") || kindsOf(err) != "" || result.Submitted {
			t.Errorf("submitted %v, error %v", result.Submitted, err)
		}
		if _, err = consulexec.Stop(t.Context(), deploy, w.reach(), consulexec.WithToken(own)); err != nil {
			t.Errorf("the second time: %v", err)
		}
		for range 2 {
			if result, err := w.run(theID); kindsOf(err) != "stopped" || result.Submitted || result.Retryable || w.ran("a") > 0 {
				t.Errorf("submitted %v, retry %v, error %v", result.Submitted, result.Retryable, err)
			}
			time.Sleep(24 * 24 * time.Hour)
		}
	})
}

// TestStopBeforeGateErrs stops a run while its first gate decides, which then refuses. The run
// stays stopped.
func TestStopBeforeGateErrs(t *testing.T) {
	in(t, []node{on("a", up)}, func(t *testing.T, w *world) {
		w.run(theID, consulexec.WithGate(func(context.Context, []string, *consulexec.Result) error {
			if _, err := consulexec.Stop(t.Context(), deploy, w.reach(), consulexec.WithToken(own)); err != nil {
				t.Error(err)
			}
			return errors.New("ill")
		}))
		if _, err := w.run(theID); w.ran("a") > 0 || !strings.Contains(fmt.Sprint(err), "stopped by ") {
			t.Errorf("%d nodes have run the command, error %v", w.ran("a"), err)
		}
	})
}

// TestCanaryGone has the first node go away while the gate decides about it. That is no failed
// batch: the gate hears of it and decides about the next.
func TestCanaryGone(t *testing.T) {
	in(t, []node{on("a", up), on("b", up)}, func(t *testing.T, w *world) {
		asked := 0
		result, err := w.run(theID, consulexec.WithBatches("1"), consulexec.WithGate(func(_ context.Context, _ []string, soFar *consulexec.Result) error {
			if asked++; asked == 1 {
				w.Kill("a")
				time.Sleep(2 * time.Minute)
			} else if soFar.Err() == nil {
				t.Error("the gate does not hear that the first node is gone")
			}
			return nil
		}))
		if got := testutil.States(result); got != "a: no response, b: exit 0" || err == nil || strings.Contains(err.Error(), "stopped") || asked != 2 {
			t.Errorf("%s, error %v, asked %d times", got, err, asked)
		}
	})
}

// TestTokenRenewed has a token file change while the gate waits. The run goes on with the new
// token.
func TestTokenRenewed(t *testing.T) {
	srv := exectest.NewServer(exectest.Node("a", exectest.Run(exectest.Answer("", 0))))
	defer srv.Close()
	file := filepath.Join(t.TempDir(), "token")
	write := func(token string) {
		if err := os.WriteFile(file, []byte(token), 0o600); err != nil {
			t.Error(err)
		}
	}
	write("old")
	t.Setenv(api.HTTPAddrEnvName, srv.URL)
	t.Setenv(api.HTTPTokenFileEnvName, file)
	_, err := consulexec.Run(t.Context(), "x", theID, consulexec.WithGate(func(context.Context, []string, *consulexec.Result) error {
		write("the new one")
		return nil
	}))
	requests := srv.Requests()
	if first, last := requests[0].Token, requests[len(requests)-1].Token; err != nil || first != "old" || last != "the new one" {
		t.Errorf("error %v; the first request has the token %q, the last one %q", err, first, last)
	}
}
