package recordstore

import (
	"fmt"
	"maps"
	"net/http"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec/exectest"
)

// The tests in this file interrupt an operation before each of its requests in turn. They do not know
// what those are, so they also cover requests that are added or split later.

// forEachRequest runs a test for each request that a call makes in it, and once without interruption.
func forEachRequest(t *testing.T, name string, test func(t *testing.T, c *cluster, interrupt interrupter)) {
	wasInterrupted := true
	for n := 1; wasInterrupted; n++ {
		wasInterrupted = false
		runWithCluster(t, fmt.Sprintf("%s/request %d", name, n), func(t *testing.T, c *cluster) {
			test(t, c, func(call *testCall, action exectest.Action) {
				const token = "interrupted"
				call.store.client.Token = token
				isOfCall := func(r *http.Request) bool { return r.Header.Get("X-Consul-Token") == token }
				do := func(w http.ResponseWriter, r *http.Request, next http.Handler) {
					wasInterrupted = true
					action(w, r, next)
				}
				c.server.Fault(exectest.Fault{Match: startingWith(n, isOfCall), Times: 1, Do: do})
			})
		})
	}
}

// An interrupter lets an action answer one request of a call.
type interrupter func(*testCall, exectest.Action)

// A release counts from the side of the nodes how often they start the command.
type release struct {
	c      *cluster
	starts map[string]int
	saved  []string // the nodes for which a write of the outcome has succeeded
}

// offer takes the steps of a session up to its end, and returns at the first error. It saves the outcome
// of the first node, and leaves only acks of the others.
func (r *release) offer(call *testCall, names ...string) error {
	ctx := r.c.t.Context()
	defer call.endSession()

	for {
		if err := call.waitUnlocked(ctx); err != nil {
			return err
		}
		locked, err := call.tryLock()
		if err != nil {
			return err
		}
		if locked {
			break
		}
	}
	if call.StoppedBy != nil {
		return ErrStopped
	}

	writer := call.NewWriter(call.session)
	writer.SetAccepted()
	writer.SetTargets(targetsIn(Pending, names...))
	if err := writer.Flush(ctx); err != nil {
		return err
	}

	for _, name := range names {
		if call.HasAcked(name) {
			continue
		}
		ack := &api.KVPair{Key: call.layout().Ack("", name), Session: call.session}
		if _, _, err := r.c.store.client.API.KV().Acquire(ack, nil); err != nil {
			return err // the session is gone
		}
		r.starts[name]++
	}

	writer.SetOutcome(names[0], failed)
	if err := writer.Flush(ctx); err != nil {
		return err
	}
	r.saved = append(r.saved, names[0])
	return nil
}

// run makes a call with two sessions. It returns at the first error, as if the call had crashed.
func (r *release) run(call *testCall) error {
	ctx := r.c.t.Context()
	if err := r.offer(call, "a", "b"); err != nil {
		return err
	}
	if err := call.checkpoint(ctx); err != nil {
		return err
	}
	if err := r.offer(call, "c", "a", "b", "d"); err != nil {
		return err
	}
	return call.close(ctx, true)
}

// check compares the record with the nodes.
func (r *release) check() {
	t := r.c.t
	t.Helper()

	record := r.c.takeOver()
	checkNames(t, "Acked", record.AckedNames(), slices.Sorted(maps.Keys(r.starts))...)
	checkCounts(t, record.summary.Counts, record.count())
	for name, count := range r.starts {
		checkEqual(t, "the starts on "+name, count, 1)
	}
	for _, name := range r.saved {
		checkEqual(t, "the outcome of "+name, record.Acked[KeyOf(name)].Outcome, failed)
	}
}

// forEachRequestOfARollout interrupts a first call, and one that follows a crash.
func forEachRequestOfARollout(t *testing.T, name string, fault func(*release, *testCall) exectest.Action) {
	for history, hasCrashed := range map[string]bool{"first call": false, "after a crash": true} {
		forEachRequest(t, name+"/"+history, func(t *testing.T, c *cluster, interrupt interrupter) {
			r := &release{c: c, starts: make(map[string]int)}
			if hasCrashed {
				must(t, r.offer(c.newCall(), "x", "a"))
			}
			call := c.newCall()
			interrupt(call, fault(r, call))

			t.Log("the interrupted call:", r.run(call))
			r.check()

			if !c.has(stopKey) {
				must(t, r.run(c.newCall()))
				r.check()
			}
		})
	}
}

func TestNoNodeStartsTwiceWhereverACallFails(t *testing.T) {
	faults := map[string]exectest.Action{"it dies": exectest.Deny, "an answer is lost": exectest.DropResponse}
	for name, fault := range faults {
		forEachRequestOfARollout(t, name, func(*release, *testCall) exectest.Action { return fault })
	}
}

func TestCallOutlastsAShortOutageWhereverItComes(t *testing.T) {
	forEachRequest(t, "outage", func(t *testing.T, c *cluster, interrupt interrupter) {
		r := &release{c: c, starts: make(map[string]int)}
		call := c.newCall()
		interrupt(call, func(w http.ResponseWriter, request *http.Request, next http.Handler) {
			time.Sleep(3 * time.Second)
			exectest.RefuseConnection(w, request, next)
		})

		must(t, r.run(call))

		r.check()
	})
}

func TestNoNodeStartsTwiceWhereverACallIsOvertaken(t *testing.T) {
	others := map[string]func(*release){
		"by nobody":                     func(*release) {},
		"by a call that finishes":       func(r *release) { must(r.c.t, r.run(r.c.newCall())) },
		"by a call that starts nothing": func(r *release) { r.c.newCall().begin("a").finish() },
		"by a call that crashes": func(r *release) {
			must(r.c.t, r.offer(r.c.newCall(), "b", "a", "d", "e"))
		},
	}
	for name, other := range others {
		forEachRequestOfARollout(t, name, func(r *release, paused *testCall) exectest.Action {
			return after(func() {
				paused.endSession()
				other(r)
			})
		})
	}
}

func TestLastWriteAndACheckpointAgreeWhereverTheyMeet(t *testing.T) {
	// late has ended its session, and knows the outcome of only one of its nodes.
	late := func(c *cluster) *testCall {
		call := c.newCall().leaveAcks("a", "b")
		call.writer.SetOutcome("a", failed)
		return call
	}
	check := func(t *testing.T, c *cluster, next *testCall, writeErr error) {
		t.Helper()
		record := c.read()
		checkNames(t, "Acked", record.AckedNames(), "a", "b")
		checkCounts(t, record.summary.Counts, record.count())
		checkCounts(t, next.count(), record.count())
		isSaved := record.Acked["a"].Outcome.State == failed.State
		checkEqual(t, "the outcome is saved", isSaved, writeErr == nil)
	}

	forEachRequest(t, "the checkpoint is slow", func(t *testing.T, c *cluster, interrupt interrupter) {
		call, next := late(c), c.newCall()
		writeErr := errLockLost
		interrupt(next, after(func() { writeErr = call.writer.FlushLast(t.Context()) }))

		next.lock()

		check(t, c, next, writeErr)
	})
	forEachRequest(t, "the write is slow", func(t *testing.T, c *cluster, interrupt interrupter) {
		call, next := late(c), c.newCall()
		checkpoint := sync.OnceFunc(func() { next.lock() })
		interrupt(call, after(checkpoint))

		writeErr := call.writer.FlushLast(t.Context())
		checkpoint()

		check(t, c, next, writeErr)
	})
}

func TestNoNodeStartsAfterStopWhereverItComes(t *testing.T) {
	forEachRequestOfARollout(t, "stop", func(r *release, _ *testCall) exectest.Action {
		t := r.c.t
		return after(func() {
			t.Log("RequestStop:", r.c.newCall().RequestStop(t.Context()))
			starts := maps.Clone(r.starts)
			t.Cleanup(func() {
				checkEqual(t, "the starts", r.starts, starts)
				checkEqual(t, "the mark exists", r.c.has(stopKey), true)
			})
		})
	})
}

func TestSweepSparesTheNextUseOfAnIDWhereverItIsOvertaken(t *testing.T) {
	forEachRequest(t, "sweep", func(t *testing.T, c *cluster, interrupt interrupter) {
		c.newCall().succeedOn("a")
		c.expire()
		time.Sleep(40 * day)
		c.newCall(withID("other")).succeedOn("a")
		want := []string{"other"}

		slow := c.newCall()
		interrupt(slow, after(func() {
			c.sweep()
			c.newCall().succeedOn("b")
			want = []string{testID, "other"}
		}))
		must(t, Sweep(t.Context(), slow.store.client, testPrefix))

		checkNames(t, "the IDs", idsOf(c.list()), want...)
	})
}
