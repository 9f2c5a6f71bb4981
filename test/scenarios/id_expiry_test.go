package scenarios

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
)

// idExpired is a part of the error of a call that comes after the TTL of its ID.
const idExpired = "the ID has expired"

func TestExpiredIDIsRefusedUntilAMonthLater(t *testing.T) {
	withCluster(t, []nodeSpec{node("a", succeeds), node("b", succeeds)}, func(t *testing.T, c *cluster) {
		runOn := func(name, id string) (*consulexec.Result, error) {
			return c.runUnchecked(consulexec.WithID(id, time.Hour), consulexec.WithNodes(name))
		}
		runOn("a", "x")

		for range 3 {
			time.Sleep(20 * time.Hour)
			runOn("a", fmt.Sprint(time.Now())) // a call with any other ID sweeps old records

			result, err := runOn("b", "x")
			checkErrorText(t, err, idExpired)
			checkErrorIs(t, err, consulexec.ErrIDExpired)
			checkFlag(t, "Submitted", result.Submitted, false)
			checkFlag(t, "Retryable", result.Retryable, false)
			checkFlag(t, "Replayed", result.Replayed, false)
			c.checkTimesRun(0, "b")
		}

		for i := range 2 {
			time.Sleep(40 * 24 * time.Hour)
			runOn("a", fmt.Sprint("other ", i))
		}

		// The last record has its head, lock, summary, call, targets and node, and the tombstone before
		// it the first three. Each is in two indexes.
		if keys := c.Keys("_rexec/ids/"); len(keys) != 13 {
			t.Errorf("the records have %d keys, want 13 once old ones are swept: %q", len(keys), keys)
		}

		result, err := runOn("b", "x")
		checkNoError(t, err)
		checkFlag(t, "Replayed", result.Replayed, false)
		c.checkTimesRun(1, "b")
	})
}

// The first caller dies before any node has acknowledged its job. So the next call
// counts as the first one, even after the TTL and with another command.
func TestIDThatReachedNoNodeDoesNotExpire(t *testing.T) {
	withCluster(t, []nodeSpec{node("a", succeeds, exectest.MissEvents(1))}, func(t *testing.T, c *cluster) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		dieOnSubmit := consulexec.OnSubmit(func() {
			c.failFor(time.Minute, allRequests, refuse)
			cancel()
		})
		c.runContext(ctx, withID, consulexec.WithArgs("another"), dieOnSubmit)

		time.Sleep(2 * time.Hour)
		_, err := c.run(withID)

		checkNoError(t, err)
	})
}

func TestConcurrentSweepsKeepAnIDExpired(t *testing.T) {
	withCluster(t, []nodeSpec{node("a", succeeds), node("b", succeeds)}, func(t *testing.T, c *cluster) {
		c.run(withID, consulexec.WithNodes("a"))
		time.Sleep(30 * time.Hour)

		// Slow reads make the sweeps of these calls overlap.
		recordReads := exectest.Path("GET", "/v1/kv/_rexec/ids/")
		c.Fault(exectest.Fault{Match: recordReads, Delay: 10 * time.Millisecond})
		var calls sync.WaitGroup
		for i := range 8 {
			calls.Go(func() {
				c.runUnchecked(consulexec.WithID(fmt.Sprint(i), time.Hour), consulexec.WithNodes("b"))
			})
			time.Sleep(15 * time.Millisecond)
		}
		calls.Wait()

		_, err := c.runUnchecked(withID, consulexec.WithNodes("a"))
		checkErrorText(t, err, idExpired)
		c.checkTimesRun(1, "a")
	})
}

func TestIDThatExpiresDuringTheGateEndsTheCall(t *testing.T) {
	nodes := []nodeSpec{node("a", succeeds), node("b", succeeds), node("c", succeeds)}
	withCluster(t, nodes, func(t *testing.T, c *cluster) {
		c.run(withID, consulexec.WithNodes("a"))

		waitUntilSwept := func(context.Context, []string, *consulexec.Result) error {
			time.Sleep(30 * time.Hour)
			_, err := c.run(consulexec.WithID("another", time.Hour), consulexec.WithNodes("c"))
			return err
		}
		result, err := c.run(withID, consulexec.WithNodes("a", "b"), consulexec.WithGate(waitUntilSwept))

		checkErrorText(t, err, idExpired)
		checkFlag(t, "Replayed", result.Replayed, false) // no earlier call has reported this error
	})
}
