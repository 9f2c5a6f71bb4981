package scenarios

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/testsupport/testenv"
)

func TestCallWaitsForAnotherWithItsIDForOverAnHour(t *testing.T) {
	t.Parallel()
	opts := options{consulexec.WithID(runID, 24*time.Hour), consulexec.WithHeartbeat(time.Minute)}
	withCluster(t, []nodeSpec{node("a", sleeps(61*time.Minute))}, func(t *testing.T, c *cluster) {
		var first sync.WaitGroup
		defer first.Wait()
		first.Go(func() { c.runUnchecked(opts...) })
		time.Sleep(time.Second)

		_, err := c.runUnchecked(opts...)

		checkNoError(t, err)
	})
}

// Ten callers use one ID at once, half of them with another command. Meanwhile Consul
// is unreachable for 50 s. The command that comes first wins.
func TestConcurrentCallsShareOneOutcome(t *testing.T) {
	t.Parallel()
	nodes := []nodeSpec{node("a", succeeds), node("b", sleeps(5*time.Minute))}
	withCluster(t, nodes, func(t *testing.T, c *cluster) {
		results := make([]*consulexec.Result, 10)
		var calls sync.WaitGroup
		for i := range results {
			calls.Go(func() {
				command := strings.Repeat("x", 1+i%2)
				results[i], _ = consulexec.Run(t.Context(), command, withRunToken(c.client(), withID)...)
				c.checkTruthful(results[i])
			})
		}
		time.Sleep(time.Minute)
		c.failFor(50*time.Second, allRequests, refuse)
		calls.Wait()

		conflicts, notReplayed := 0, 0
		outcomes := make(map[string]int)
		for _, result := range results {
			if errors.Is(result.Err(), consulexec.ErrIDConflict) {
				conflicts++
				checkFlag(t, "Submitted of a call with a conflict", result.Submitted, false)
				continue
			}

			checkNoError(t, result.Err())
			checkStates(t, result, "a: exit 0, b: exit 0")
			outcomes[describeOutcome(result)]++
			if !result.Replayed {
				notReplayed++
			}
		}

		if conflicts != 5 {
			t.Errorf("%d calls got ErrIDConflict, want the 5 with the other command", conflicts)
		}
		if len(outcomes) != 1 {
			t.Errorf("the calls with the same command have %d outcomes, want one: %v",
				len(outcomes), outcomes)
		}
		if notReplayed != 1 {
			t.Errorf("%d calls have Replayed false, want exactly one", notReplayed)
		}
	})
}

// Four callers use one ID, and the first one, which holds the lock, has a failure.
func TestExactlyOneSuccessfulCallIsNotReplayed(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	firstCaller := fromToken("0")
	failures := []struct {
		name string
		do   func(*cluster)
	}{
		{name: "the lock holder dies", do: failing(firstCaller, refuse)},
		{name: "the lock holder's session ends", do: (*cluster).destroySessions},
		{
			name: "the lock holder becomes slow",
			do:   func(c *cluster) { c.Fault(exectest.Fault{Match: firstCaller, Delay: time.Second}) },
		},
	}
	// No renewal is due at these times, so the order of events is always the same.
	delays := []time.Duration{time.Second, 11 * time.Second, 59 * time.Second}
	nodes := []nodeSpec{node("a", succeeds), node("b", sleeps(time.Minute))}

	for _, failure := range failures {
		for _, delay := range delays {
			t.Run(fmt.Sprint(failure.name, " after ", delay), func(t *testing.T) {
				t.Parallel()
				withCluster(t, nodes, func(t *testing.T, c *cluster) {
					time.AfterFunc(delay, func() { failure.do(c) })

					var calls sync.WaitGroup
					var notReplayed atomic.Int32
					for i := range 4 {
						calls.Go(func() {
							time.Sleep(time.Duration(i) * 100 * time.Millisecond)
							result, err := c.runUnchecked(withID, consulexec.WithToken(fmt.Sprint(i)))
							c.checkTruthful(result)
							if err == nil && !result.Replayed {
								notReplayed.Add(1)
							}
						})
					}
					calls.Wait()

					if got := notReplayed.Load(); got != 1 {
						t.Errorf("%d successful calls have Replayed false, want exactly one", got)
					}
					c.checkTimesRun(2, "a", "b")
				})
			})
		}
	}
}

// The node acknowledges the job while the first call cleans up. A second call is
// quicker, and checkpoints that ack. The first call must still report it.
func TestLateAckIsReportedIfAnotherCallCheckpointsIt(t *testing.T) {
	t.Parallel()
	nodes := []nodeSpec{node("a", succeeds, exectest.AckAfter(500*time.Millisecond))}
	withCluster(t, nodes, func(t *testing.T, c *cluster) {
		time.AfterFunc(100*time.Millisecond, func() {
			c.runUnchecked(withID, consulexec.WithToken("other"))
		})
		time.AfterFunc(300*time.Millisecond, func() {
			writesOfFirst := func(r *http.Request) bool { return fromToken(runToken)(r) && r.Method == "PUT" }
			c.Fault(exectest.Fault{Match: writesOfFirst, Delay: 300 * time.Millisecond})
		})

		result, _ := c.runWithTimeout(400*time.Millisecond, withID)

		checkStates(t, result, "a: running")
		time.Sleep(time.Minute) // lets the second call end
	})
}

// Caller A is interrupted at one request after the other, each time on a new cluster.
// To save time, each subtest takes every fourth request.
func TestSecondCallFinishesARunInterruptedAtAnyRequest(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	tests := []struct {
		name         string
		firstRequest int
		dies         bool // Consul gets no further request of A, so A can't clean up
	}{
		{name: "cancelled", firstRequest: 1},
		{name: "dead", firstRequest: 3, dies: true},
	}
	nodes := []nodeSpec{node("a", succeeds), node("b", succeeds, exectest.AckAfter(time.Second))}

	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			for at := test.firstRequest; ; at += 4 {
				var requests int
				withCluster(t, nodes, func(_ *testing.T, c *cluster) {
					requests = interruptAndResume(c, at, test.dies)
				})
				if requests >= at {
					continue
				}

				// A has finished before that request.
				if at < 40 {
					t.Errorf("a complete run made only %d requests, want about 40 or more", requests)
				}
				return
			}
		})
	}
}

// interruptAndResume cancels caller A at its request number at, and checks that caller
// B finishes the run. It returns how many requests A has made.
func interruptAndResume(c *cluster, at int, dies bool) (requests int) {
	var gateCalls []string
	call := func(ctx context.Context, caller string) *consulexec.Result {
		gate := func(_ context.Context, next []string, _ *consulexec.Result) error {
			gateCalls = append(gateCalls, caller+" about "+next[0])
			return nil
		}
		result, _ := c.runContext(ctx, withID, consulexec.WithToken(caller),
			batchesOfOne, consulexec.WithGate(gate), consulexec.WithMaxFailures(9))
		return result
	}

	ctx, cancel := context.WithCancel(c.t.Context())
	defer cancel()
	var interrupted string
	c.fail(func(r *http.Request) bool {
		if !fromToken("A")(r) {
			return false
		}
		requests++
		if requests == at {
			interrupted = r.Method + " " + r.URL.Path
			cancel()
		}
		return dies && requests >= at
	}, refuse)
	call(ctx, "A")

	result := call(c.t.Context(), "B")
	c.checkComplete(result)
	checkFlag(c.t, "Done of caller B", result.Done, true)
	if c.t.Failed() {
		c.t.Fatalf("A was interrupted at request %d (%s); the gates were asked: %q; B's error: %v",
			at, interrupted, gateCalls, result.Err())
	}
	return requests
}
