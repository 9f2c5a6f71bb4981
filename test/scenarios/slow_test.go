package scenarios

// The tests in this file run while Consul answers every request, but late. At any latency at which a run can
// start a command, it must also be able to kill it.

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/consul"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

// A slowdown says how Consul is slow, and from when on.
type slowdown struct {
	latency time.Duration
	scope   slowScope
	onset   onset
}

// A slowScope says what takes long.
type slowScope string

const (
	slowRequests slowScope = "requests" // a request that is given up has no effect
	slowWrites   slowScope = "writes"   // the same, but reads are quick
	slowAnswers  slowScope = "answers"  // each request has its effect at once
)

// An onset is the moment at which Consul becomes slow.
type onset string

const (
	beforeRun    onset = "before the run"
	atStart      onset = "as the command starts"
	afterItsWork onset = "after its work"
)

// slowdowns are a sample. slow_long_test.go has the complete matrix.
var slowdowns = []slowdown{
	{latency: 850 * time.Millisecond, scope: slowRequests, onset: beforeRun},
	{latency: 1700 * time.Millisecond, scope: slowRequests, onset: afterItsWork},
	{latency: 2200 * time.Millisecond, scope: slowAnswers, onset: atStart},
	{latency: 3 * time.Second, scope: slowWrites, onset: afterItsWork},
	{latency: 6 * time.Second, scope: slowAnswers, onset: atStart},
	{latency: 9700 * time.Millisecond, scope: slowRequests, onset: beforeRun},
}

// isModerate reports whether a run can still do everything. Otherwise it may leave a session to its TTL.
func (s slowdown) isModerate() bool {
	return s.latency <= 3*time.Second
}

// begin makes the cluster slow.
func (s slowdown) begin(c *cluster) {
	switch s.scope {
	case slowRequests:
		c.Fault(exectest.Fault{Delay: s.latency})
	case slowWrites:
		isWrite := func(r *http.Request) bool { return r.Method != http.MethodGet }
		c.Fault(exectest.Fault{Match: isWrite, Delay: s.latency})
	case slowAnswers:
		c.Fault(exectest.Fault{Do: answersLate(s.latency)})
	}
}

// answersLate returns an action that executes a request at once, and delays its answer.
func answersLate(delay time.Duration) exectest.Action {
	return func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		answer := httptest.NewRecorder()
		next.ServeHTTP(answer, r)

		select {
		case <-time.After(delay):
		case <-r.Context().Done():
			panic(http.ErrAbortHandler)
		}

		maps.Copy(w.Header(), answer.Header())
		w.WriteHeader(answer.Code)
		w.Write(answer.Body.Bytes())
	}
}

// slowCallLimit ends a call that makes no progress.
const slowCallLimit = 20 * time.Minute

// A slowCluster has the node "a", whose command works for 20 s, and then runs until it is killed.
type slowCluster struct {
	*cluster
	slowdown slowdown

	hasWorked chan struct{} // closed after those 20 s
	mayExit   chan struct{} // closing it lets the command exit with 0
}

// forEachSlowdown runs test once for each slowdown, on a slowCluster that also has the other nodes.
func forEachSlowdown(t *testing.T, test func(*testing.T, *slowCluster), others ...nodeSpec) {
	for _, s := range slowdowns {
		t.Run(fmt.Sprintf("%s take %v %s", s.scope, s.latency, s.onset), func(t *testing.T) {
			t.Parallel()
			slow := &slowCluster{slowdown: s}
			nodes := append([]nodeSpec{node("a", slow.command)}, others...)

			withCluster(t, nodes, func(t *testing.T, c *cluster) {
				slow.cluster = c
				slow.hasWorked = make(chan struct{})
				slow.mayExit = make(chan struct{})
				slow.reach(beforeRun)
				test(t, slow)
			})
		})
	}
}

func (c *slowCluster) reach(moment onset) {
	if moment == c.slowdown.onset {
		c.slowdown.begin(c.cluster)
	}
}

func (c *slowCluster) command(ctx context.Context, j *exectest.Job) int {
	c.reach(atStart)
	io.WriteString(j.Output, "hello\n")
	sleeps(20*time.Second)(ctx, j)
	c.reach(afterItsWork)
	close(c.hasWorked)

	select {
	case <-ctx.Done():
	case <-c.mayExit:
	}
	io.WriteString(j.Output, "bye\n")
	return 0
}

// startRun starts a run, and returns when the command has done its work.
func (c *slowCluster) startRun(opts ...consulexec.Option) (<-chan *consulexec.Result, context.CancelFunc) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.t.Context(), slowCallLimit)
	c.t.Cleanup(cancel)

	results := make(chan *consulexec.Result, 1)
	go func() {
		result, _ := c.runContext(ctx, opts...)
		results <- result
	}()

	select {
	case <-c.hasWorked:
	case result := <-results:
		c.t.Fatalf("the run has ended before its command, with the error %v", result.Err())
	}
	return results, cancel
}

// checkStop calls Stop, and checks that it kills the command.
func (c *slowCluster) checkStop() {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.t.Context(), slowCallLimit)
	defer cancel()

	result, err := consulexec.Stop(ctx, runID, withRunToken(c.client())...)

	checkNoError(c.t, err)
	checkStates(c.t, result, "a: killed")
	checkFlag(c.t, "whether the command is running", c.isRunning("a"), false)
}

// checkCleanUp checks that nothing is left in Consul, at the latest when the sessions have expired.
func (c *slowCluster) checkCleanUp() {
	c.t.Helper()
	if c.slowdown.isModerate() {
		c.checkNoLeftovers("after the call")
		return
	}

	time.Sleep(time.Minute)
	if sessions := c.Sessions(); len(sessions) > 0 {
		c.t.Errorf("sessions are left a minute after the call, want none: %q", sessions)
	}
}

func TestSlowConsulLetsARunComplete(t *testing.T) {
	t.Parallel()
	for name, opts := range map[string]options{"without an ID": nil, "with an ID": {withID}} {
		t.Run(name, func(t *testing.T) {
			forEachSlowdown(t, func(t *testing.T, c *slowCluster) {
				results, _ := c.startRun(opts...)

				close(c.mayExit)
				result := <-results

				checkNoError(t, result.Err())
				c.checkAllOutput(result)
				c.checkCleanUp()
			})
		})
	}
}

// Without a kill, the promise to return comes before the clean-up.
func TestSlowConsulDoesNotHoldUpACancelledRun(t *testing.T) {
	t.Parallel()
	forEachSlowdown(t, func(t *testing.T, c *slowCluster) {
		results, cancel := c.startRun()

		cancelledAt := time.Now()
		cancel()
		result := <-results

		checkTookAtMost(t, result, cancelledAt.Sub(result.Started)+5*time.Second)
		time.Sleep(time.Minute)
		c.checkNoLeftovers("a minute after the run")
	})
}

func TestSlowConsulLetsAKillThrough(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name        string
		others      []nodeSpec
		options     options
		losesOutput bool
		wantStates  string
	}{
		{name: "in place", wantStates: "a: killed"},
		{name: "with recovery", options: options{withRecovery}, wantStates: "a: killed"},
		{
			name:       "with an offer that is still open",
			others:     []nodeSpec{node("b", succeeds, execDisabled)},
			options:    options{consulexec.WithAckTimeout(time.Hour)},
			wantStates: "a: killed, b: no response",
		},
		{
			name:        "under a new session",
			options:     options{consulexec.WithoutDiscovery()},
			losesOutput: true,
			wantStates:  "a: killed",
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			forEachSlowdown(t, func(t *testing.T, c *slowCluster) {
				results, cancel := c.startRun(slices.Concat(test.options, options{killOnCancel})...)

				cancel()
				result := <-results

				checkStates(t, result, test.wantStates)
				c.checkCleanUp()

				if n, _ := result.Node("a"); !test.losesOutput || !n.OutputMissing {
					checkText(t, "the output", string(n.Output), "hello\nbye\n")
				}
			}, test.others...)
		})
	}
}

// After a request has missed its deadline, the library's own client may ping the agent. That takes up to a
// second of the next request's time.
func TestSlowConsulLetsAKillThroughTheLibraryClient(t *testing.T) {
	t.Parallel()
	forEachSlowdown(t, func(t *testing.T, c *slowCluster) {
		wall := newFirewall(c.cluster, overHTTP)
		defer wall.shutDown()
		wall.useLibraryClient(c.cluster)
		results, cancel := c.startRun(killOnCancel, consulexec.WithClient(wall.client))
		time.Sleep(time.Minute) // the session has to be renewed

		cancel()
		result := <-results

		checkFlag(t, "whether the command is running", c.isRunning("a"), false)
		checkStates(t, result, "a: killed")
	})
}

// The run reads one transaction of keys for each round trip, and these nodes write more heartbeats than that.
func TestKillDoesNotWaitBehindABacklogOfHeartbeats(t *testing.T) {
	t.Parallel()
	const timeout = 2 * time.Minute
	withCluster(t, numberedNodes(100, runsForever), func(t *testing.T, c *cluster) {
		time.AfterFunc(5*time.Second, func() { c.Fault(exectest.Fault{Delay: 3 * time.Second}) })
		time.AfterFunc(timeout-time.Millisecond, func() { c.failTimes(1, eventFires, lostInGossip) })

		result, _ := c.runWithTimeout(timeout, killOnCancel)

		for _, n := range result.Nodes {
			if n.State != consulexec.StateKilled {
				t.Errorf("%s is %v (%v), want it killed", n.Node, n.State, n.Err)
			}
		}
		checkTookAtMost(t, result, timeout+2*time.Minute)
	})
}

// At the ack, the job is still in Consul, so its deletion is the first request that is slow.
func TestKillKeepsTheOutputIfConsulBecomesSlowAtTheAck(t *testing.T) {
	t.Parallel()
	withCluster(t, []nodeSpec{node("a", chatters)}, func(t *testing.T, c *cluster) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()

		result, _ := c.runContext(ctx, killOnCancel, consulexec.OnAck(func(string) {
			c.Fault(exectest.Fault{Delay: 2 * time.Second})
			cancel()
		}))

		checkStates(t, result, "a: killed")
		c.checkAllOutput(result)
	})
}

func TestLostKillIsRepeatedWithoutWaitingForConsulToBeQuick(t *testing.T) {
	t.Parallel()
	withCluster(t, []nodeSpec{node("a", chatters)}, func(t *testing.T, c *cluster) {
		time.AfterFunc(time.Second, func() {
			c.Fault(exectest.Fault{Match: transactions, Delay: 2 * time.Second})
			c.failTimes(1, eventFires, lostInGossip)
		})

		result, _ := c.runWithTimeout(2*time.Second, killOnCancel)

		checkStates(t, result, "a: killed")
		checkTookAtMost(t, result, consul.SessionLifetime)
		c.checkAllOutput(result)
	})
}

func TestReadThatHangsIsNoBacklog(t *testing.T) {
	t.Parallel()
	const timeout = 3 * time.Second
	withCluster(t, numberedNodes(60, chatters), func(t *testing.T, c *cluster) {
		var hasHung atomic.Bool
		hangsOnceIfFull := func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			isFull := bytes.Count(testutil.PeekBody(r), []byte(`"get"`)) == consul.MaxTxnOps
			if isFull && hasHung.CompareAndSwap(false, true) {
				hang(w, r, next)
				return
			}
			next.ServeHTTP(w, r)
		}
		time.AfterFunc(timeout-time.Millisecond, func() {
			c.Fault(exectest.Fault{Match: kvReads, Delay: 800 * time.Millisecond}) // so that keys pile up
			c.fail(transactions, hangsOnceIfFull)
		})

		result, _ := c.runWithTimeout(timeout, killOnCancel)

		checkFlag(t, "whether a read has hung", hasHung.Load(), true)
		c.checkAllOutput(result)
	})
}

func TestSlowConsulLetsStopThrough(t *testing.T) {
	t.Parallel()
	t.Run("while the call is at work", func(t *testing.T) {
		forEachSlowdown(t, func(t *testing.T, c *slowCluster) {
			results, _ := c.startRun(withID)

			c.checkStop()

			checkErrorIs(t, (<-results).Err(), consulexec.ErrStopped)
			c.checkCleanUp()
		})
	})

	t.Run("if it may not end the session of the call", func(t *testing.T) {
		forEachSlowdown(t, func(t *testing.T, c *slowCluster) {
			results, _ := c.startRun(withID, asSlowCaller)
			c.hideSessionsFromStop(false)

			c.checkStop()

			checkErrorIs(t, (<-results).Err(), consulexec.ErrStopped)
		})
	})

	t.Run("after the call was cancelled", func(t *testing.T) {
		forEachSlowdown(t, func(_ *testing.T, c *slowCluster) {
			results, cancel := c.startRun(withID)
			cancel()
			<-results

			c.checkStop()
		})
	})
}

// The call tries to kill the command for longer than it may keep the lock from Stop.
func TestSlowConsulLetsAStoppedCallGiveUpOnADeadNode(t *testing.T) {
	t.Parallel()
	forEachSlowdown(t, func(t *testing.T, c *slowCluster) {
		results, _ := c.startRun(withID)
		c.KillAgent("b")

		c.Put(recordFolder()+"stop", []byte("{}")) // all that is left of a Stop that was interrupted
		result := <-results

		checkStates(t, result, "a: killed, b: running")
		checkErrorIs(t, result.Err(), consulexec.ErrStopped)
	}, node("b", runsForever))
}

func TestKillOutlastsAnOutage(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name    string
		options options
		fault   exectest.Action
		lasts   time.Duration
	}{
		{name: "requests hang", fault: hang, lasts: 16 * time.Second},
		{name: "connections are refused", fault: refuse, lasts: 25 * time.Second},
		{
			name:    "connections are refused, and the run does not know its nodes",
			options: options{consulexec.WithoutDiscovery()},
			fault:   refuse,
			lasts:   20 * time.Second,
		},
	}

	const timeout = 3 * time.Second
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			withCluster(t, []nodeSpec{node("a", runsForever)}, func(t *testing.T, c *cluster) {
				outage := failingFor(test.lasts, allRequests, test.fault)
				time.AfterFunc(timeout-time.Millisecond, func() { outage(c) })

				result, _ := c.runWithTimeout(timeout, append(test.options, killOnCancel)...)

				checkStates(t, result, "a: killed")
			})
		})
	}
}

func TestCancelledRunReturnsWhileConsulIsDead(t *testing.T) {
	t.Parallel()

	// Renewals need no Raft, so they may succeed while all other writes fail.
	raftWrites := func(r *http.Request) bool { return r.Method != http.MethodGet && !sessionRenewals(r) }
	faults := map[string]exectest.Fault{
		"connections are refused": {Do: refuse},
		"requests hang":           {Do: hang},
		"writes hang":             {Match: raftWrites, Do: hang},
		"writes are rate-limited": {Match: raftWrites, Do: exectest.Respond(429, "rate limit exceeded")},
	}
	calls := []struct {
		name    string
		options options
		within  time.Duration
	}{
		{name: "a plain run", within: 5 * time.Second},
		{name: "a run with an ID", options: options{withID}, within: 5 * time.Second},
		{name: "a kill in place", options: options{killOnCancel}, within: 35 * time.Second},
		{
			name:    "a kill under a new session",
			options: options{killOnCancel, consulexec.WithoutDiscovery()},
			within:  35 * time.Second,
		},
	}

	// At the ack, the job is still in Consul, and a kill begins by deleting it.
	for _, moment := range []string{"ack a", "output a"} {
		for name, fault := range faults {
			for _, call := range calls {
				t.Run(moment+"/"+name+"/"+call.name, func(t *testing.T) {
					t.Parallel()
					withCluster(t, []nodeSpec{node("a", chatters)}, func(_ *testing.T, c *cluster) {
						c.checkCancelsWithin(call.within, moment, fault, call.options...)
					})
				})
			}
		}
	}
}

// checkCancelsWithin starts a fault and cancels a run at a callback, and checks how soon the run returns.
func (c *cluster) checkCancelsWithin(
	limit time.Duration, onCall string, fault exectest.Fault, opts ...consulexec.Option,
) {
	c.t.Helper()
	ctx, cancel := context.WithCancel(c.t.Context())
	defer cancel()

	// A kill in place gives up just when a renewal is due. An answer at that very instant could end the
	// outage, so that the next kill would wait for its whole limit.
	delayedRenewals := exectest.Fault{Match: sessionRenewals, Do: answersLate(time.Millisecond)}

	var cancelledAt time.Time
	rec := c.newRecorder()
	rec.Hook = func(call string) {
		if call == onCall && cancelledAt.IsZero() {
			cancelledAt = time.Now()
			c.Fault(fault)
			c.Fault(delayedRenewals)
			cancel()
		}
	}

	_, err := rec.New("x", withRunToken(opts...)...).Run(ctx)

	checkErrorIs(c.t, err, context.Canceled)
	if took := time.Since(cancelledAt); took > limit {
		c.t.Errorf("the run has returned %v after its cancellation, want at most %v", took, limit)
	}
}
