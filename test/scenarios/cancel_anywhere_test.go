package scenarios

import (
	"context"
	"net/http"
	"sync/atomic"
	"testing"
	"time"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
)

// A cancellableCall is a call on a fleet in which n01 takes a second, and n02 is silent.
type cancellableCall struct {
	before func(*cluster) // may be nil
	call   func(context.Context, *cluster)

	// extraTime is for a call that has the session of another run to clean up, too.
	extraTime time.Duration
}

// A request that does not get the caller's context is retried for half a minute.
func TestCallReturnsSoonWhicheverRequestHangsAsItsContextEnds(t *testing.T) {
	t.Parallel()
	run := func(opts ...consulexec.Option) func(context.Context, *cluster) {
		return func(ctx context.Context, c *cluster) {
			consulexec.Run(ctx, "x", append(opts, c.client())...)
		}
	}
	onN01 := matching("n01")
	nextID := consulexec.WithID("next", time.Hour)
	limits := options{batchesOfOne, inOneGroup, consulexec.WithMinHealthyTime(time.Second)}
	rollout := func(more ...consulexec.Option) options { return append(append(more, onN01), limits...) }
	crash := func(c *cluster) { c.crashOnMatching("n01", limits...) }
	slowGate := gateThat(func([]string) { time.Sleep(time.Minute) })

	tests := map[string]cancellableCall{
		"a plain run": {call: run(onFleet, consulexec.WithoutServers(), instancesLike("web"))},
		"a lost node": {
			before: func(c *cluster) { c.atStartOn("n01", func() { c.KillAgent("n01") }) },
			call:   run(onN01),
		},
		"unknown nodes": {call: run(consulexec.WithoutDiscovery())},
		"a recovery": {
			before: func(c *cluster) { time.AfterFunc(time.Second/2, c.destroySessions) },
			call:   run(onN01, withRecovery),
		},
		"a gate":         {call: run(checkedWeb(slowGate)...)},
		"a deploy":       {call: run(rollout(withID, approvingGate)...)},
		"a resumed call": {before: crash, call: run(rollout(withID)...)},
		"a rollback": {
			before:    crash,
			call:      run(rollout(nextID, consulexec.WithRollbackOf(runID))...),
			extraTime: 5 * time.Second,
		},
		"a stopped call": {
			before: func(c *cluster) {
				crash(c)
				c.stop()
			},
			call: run(rollout(withID)...),
		},
		"Plan": {
			before: crash,
			call: func(ctx context.Context, c *cluster) {
				newExec(c.t, rollout(nextID, c.client())...).Plan(ctx)
			},
		},
		"Targets": {
			before: crash,
			call: func(ctx context.Context, c *cluster) {
				newExec(c.t, rollout(nextID, c.client())...).Targets(ctx)
			},
		},
		"Stop": {
			before: crash,
			call:   func(ctx context.Context, c *cluster) { consulexec.Stop(ctx, runID, c.client()) },
		},
		"OutputOf": {
			before: crash,
			call:   func(ctx context.Context, c *cluster) { consulexec.OutputOf(ctx, runID, c.client()) },
		},
		"Status": {
			before: crash,
			call:   func(ctx context.Context, c *cluster) { consulexec.Status(ctx, runID, c.client()) },
		},
	}
	for name, test := range tests {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			numAnswered := int64(0)
			for test.cancelAfter(t, numAnswered) {
				numAnswered++
			}
			checkFlag(t, "whether the call makes a request", numAnswered > 0, true)
		})
	}
}

// cancelAfter makes the call on a new cluster that answers only so many requests, and cancels it during the
// next one. It reports whether the call has got that far.
func (cc cancellableCall) cancelAfter(t *testing.T, numAnswered int64) (wasCancelled bool) {
	limit := 6*time.Second + cc.extraTime // Run promises about 5 s
	nodes := withAgents(uniformFleet(2, sleeps(time.Second)), exectest.WithService("web"), 1, 2)

	withCluster(t, withAgents(nodes, execDisabled, 2), func(t *testing.T, c *cluster) {
		if cc.before != nil {
			cc.before(c)
		}
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()

		var numRequests atomic.Int64
		var last exectest.Request
		c.fail(allRequests, func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			number := numRequests.Add(1)
			if number <= numAnswered {
				next.ServeHTTP(w, r)
				return
			}
			if number == numAnswered+1 {
				last = exectest.Request{Time: time.Now(), Method: r.Method, Path: r.URL.Path}
				cancel()
			}
			hang(w, r, next)
		})

		cc.call(ctx, c)

		wasCancelled = ctx.Err() != nil
		if wasCancelled && time.Since(last.Time) > limit {
			t.Errorf("cancelled in request %d, %s %s, the call took another %v, want at most %v",
				numAnswered+1, last.Method, last.Path, time.Since(last.Time), limit)
		}
	})
	return wasCancelled
}
