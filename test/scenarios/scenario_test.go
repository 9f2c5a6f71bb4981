package scenarios

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

// A scenario is one run, what happens to it, and what its caller must get.
//
// Every scenario also checks what all runs promise: callbacks come in order, the result
// agrees with what the nodes did, and nothing is left in Consul.
type scenario struct {
	name string

	nodes    []nodeSpec        // the default is one node "a", whose command succeeds
	dc2Nodes []exectest.Option // the nodes of a second datacenter, if there is one
	options  options
	timeout  time.Duration // of the run's context; the default is well after maxDuration

	// before is called before the run starts.
	before func(*cluster)

	// do is called inside the first callback that matches onCall, so the run waits for
	// it. onCall is a call as testutil.Recorder spells it: "submit", "ack a", "exit a 0".
	onCall string
	do     func(*cluster)

	wantStates string  // such as "a: exit 0, b: skipped"
	wantErr    string  // a part of the error's text; without this and wantErrIs, the run must succeed
	wantErrIs  []error // all sentinels that errors.Is must find

	minDuration time.Duration // until OnDone or OnError
	maxDuration time.Duration // the default is a minute
	maxEvents   int           // the default is no limit

	// cleanUpMayFail allows the run to leave its session and keys behind. They must be
	// gone once the session's TTL has passed.
	cleanUpMayFail bool

	// keepsRecord allows the record of an ID to stay although no node got the job, as after a gate.
	keepsRecord bool
}

// errCancelCause is the cause with which cluster.cancel cancels a scenario's context.
var errCancelCause = errors.New("cancelled by the test")

// runScenarios runs each scenario as a parallel subtest, on a cluster of its own.
func runScenarios(t *testing.T, scenarios []scenario) {
	t.Helper()
	for _, s := range scenarios {
		t.Run(s.name, func(t *testing.T) {
			t.Parallel()

			nodes := s.nodes
			if nodes == nil {
				nodes = []nodeSpec{node("a", succeeds)}
			}
			var datacenters []exectest.Option
			if s.dc2Nodes != nil {
				datacenters = append(datacenters, exectest.Datacenter("dc2", s.dc2Nodes...))
			}

			withCluster(t, nodes, func(_ *testing.T, c *cluster) { c.runScenario(s) }, datacenters...)
		})
	}
}

// runScenario runs a scenario on this cluster, and returns the recorder of the run. It
// ignores the scenario's name and nodes.
func (c *cluster) runScenario(s scenario) *testutil.Recorder {
	ctx, cancelWithCause := context.WithCancelCause(c.t.Context())
	c.cancel = func() { cancelWithCause(errCancelCause) }
	ctx, cancel := context.WithTimeout(ctx, cmp.Or(s.timeout, s.maxDuration+10*time.Minute))
	defer cancel()

	started := time.Now()
	var lastCallback time.Time // when OnDone or OnError was called
	triggered := false

	rec := c.newRecorder()
	rec.Hook = func(call string) {
		if call == s.onCall && !triggered {
			triggered = true
			s.do(c)
		}
		if call != "done" && call != "error" {
			return
		}

		lastCallback = time.Now()
		if !s.cleanUpMayFail {
			c.checkNoLeftovers("at the last callback")
		}
		c.endFaults()
		time.Sleep(time.Minute) // this must not show in the times of the result
	}
	if s.before != nil {
		s.before(c)
	}

	var result *consulexec.Result
	if s.cleanUpMayFail {
		result, _ = rec.New("x", withRunToken(s.options...)...).Run(ctx)
		rec.CheckCalls(result)
		rec.CheckResult(result)
		time.Sleep(4 * time.Minute)
		c.checkNoLeftovers("four minutes after the run")
	} else {
		result, _ = rec.Loop(ctx, "x", nil, withRunToken(s.options...)...)
	}

	if s.onCall != "" && !triggered {
		c.t.Errorf("the scenario waits for the callback %q, but got only %q", s.onCall, rec.Calls)
	}
	c.checkOutcome(s, result)
	if result.Ended.After(lastCallback) {
		c.t.Errorf("Result.Ended is %v after the last callback began, want it before",
			result.Ended.Sub(lastCallback))
	}
	c.checkCost(s, lastCallback.Sub(started))
	return rec
}

// checkOutcome compares a result with what the scenario wants and what the nodes did.
func (c *cluster) checkOutcome(s scenario, result *consulexec.Result) {
	c.checkTruthful(result)
	c.checkSafeToRepeat(result)
	if keys := c.Keys("_rexec/"); !result.Submitted && !s.keepsRecord && len(keys) > 0 {
		c.t.Errorf("no node got the job, but Consul has %q; want not even the record of an ID", keys)
	}

	err := result.Err()
	checkStates(c.t, result, s.wantStates)
	if s.wantErrIs == nil || s.wantErr != "" {
		checkErrorText(c.t, err, s.wantErr)
	}
	checkErrorIs(c.t, err, s.wantErrIs...)
	if slices.Contains(s.wantErrIs, context.Canceled) && !errors.Is(err, errCancelCause) {
		c.t.Errorf("got the error %q, want one that wraps the context's cause %q", err, errCancelCause)
	}
}

// checkCost checks how long the run of a scenario took, and how many events it fired.
func (c *cluster) checkCost(s scenario, took time.Duration) {
	maxDuration := cmp.Or(s.maxDuration, time.Minute)
	if took < s.minDuration || took > maxDuration {
		c.t.Errorf("the run took %v, want %v to %v", took, s.minDuration, maxDuration)
	}
	if events := c.countEvents(); s.maxEvents > 0 && events > s.maxEvents {
		c.t.Errorf("the run fired %d events, want at most %d", events, s.maxEvents)
	}
}
