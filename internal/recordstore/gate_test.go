package recordstore

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/consul"
)

func TestGateMarkStaysUntilItIsRemoved(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		ctx, cancel := context.WithCancel(t.Context())
		mark, err := c.newCall().succeedOn("a").ShowAtGate(ctx, "gate", ForHealth)
		checkError(t, err, nil)
		sessions := c.server.Sessions()

		cancel()
		time.Sleep(2 * time.Minute)
		checkEqual(t, "Wait", c.status().Wait, ForHealth)
		checkNames(t, "the sessions", c.server.Sessions(), sessions...)

		must(t, mark.Remove(t.Context()))
		time.Sleep(time.Second)
		checkNames(t, "the marks after Remove", c.keys(gatesFolder))
		checkNames(t, "the sessions after Remove", c.server.Sessions())
	})
}

func TestApprovalMattersMoreThanHealth(t *testing.T) {
	for _, waits := range [][]Wait{{ForApproval, ForHealth}, {ForHealth, ForApproval}, {"unknown"}} {
		runWithCluster(t, fmt.Sprint(waits), func(t *testing.T, c *cluster) {
			c.newCall().succeedOn("a")

			for _, wait := range waits {
				c.newCall().showAtGate(wait)
			}

			checkEqual(t, "Wait", c.status().Wait, ForApproval)
		})
	}
}

func TestOnlyTheLiveMarkOfAnotherCallKeepsARecord(t *testing.T) {
	marks := map[string]func(*testCall){
		"its own":           func(call *testCall) { call.showAtGate(ForApproval) },
		"without a session": func(call *testCall) { call.c.put(gatesFolder+"forged/mark", "approval") },
	}
	for name, setMark := range marks {
		runWithCluster(t, name, func(t *testing.T, c *cluster) {
			call := c.newCall().begin("a")
			setMark(call)

			call.finish()

			checkNames(t, "the keys", c.keys(""))
		})
	}
}

func TestGateMarkGoesInAnOutageAndReturns(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		call := c.newCall().succeedOn("a")
		call.showAtGate(ForApproval)

		repair := c.always(nil, exectest.RefuseConnection)
		time.Sleep(29 * time.Second)
		checkNames(t, "the marks in the outage", c.keys(gatesFolder))

		time.Sleep(time.Minute)
		repair()
		time.Sleep(10 * time.Second)
		checkEqual(t, "Wait", c.status().Wait, ForApproval)
		checkAtMost(t, "the lag of the call's clock", time.Since(call.store.client.Clock.Now()), 0)
	})
}

func TestGateMarkIsSetAfterAFailedAttempt(t *testing.T) {
	for n, name := range []string{"its session", "its key"} {
		runWithCluster(t, name, func(t *testing.T, c *cluster) {
			call := c.newCall().succeedOn("a")
			c.once(startingWith(n+1, nil), exectest.Deny)

			mark, err := call.ShowAtGate(t.Context(), "gate", ForApproval)
			checkError(t, err, consul.ErrPermissionDenied)
			time.Sleep(10 * time.Second)

			checkEqual(t, "Wait", c.status().Wait, ForApproval)
			must(t, mark.Remove(t.Context()))
			checkNames(t, "the sessions", c.server.Sessions())
		})
	}
}

func TestCancelledGateMarkLeavesNoSession(t *testing.T) {
	delays := map[string]time.Duration{"the session comes late": time.Second / 2, "or never": time.Hour}
	for name, delay := range delays {
		runWithCluster(t, name, func(t *testing.T, c *cluster) {
			call := c.newCall().succeedOn("a")
			c.server.Fault(exectest.Fault{Times: 1, Delay: delay})
			ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
			defer cancel()

			mark, err := call.ShowAtGate(ctx, "gate", ForApproval)
			checkError(t, err, context.DeadlineExceeded)
			must(t, mark.Remove(t.Context()))

			time.Sleep(time.Second)
			checkNames(t, "the sessions", c.server.Sessions())
		})
	}
}

func TestGateMarkIsRemovedWithTheNewestToken(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		call := c.newCall().succeedOn("a")
		mark := call.showAtGate(ForApproval)
		call.store.client.Token = "rotated"

		must(t, mark.Remove(t.Context()))

		requests := c.server.Requests()
		checkEqual(t, "the token", requests[len(requests)-1].Token, "rotated")
	})
}

func TestGateMarkCreatesNoRecord(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		c.newCall().showAtGate(ForApproval)

		checkNames(t, "the keys", c.keys(""))
	})
}

func TestRemovedGateMarkKeepsNoConnections(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		call := c.newCall().succeedOn("a")
		connection := &consul.Connection{Client: c.server.Client()}
		pool := connection.Open()
		call.store.client.Pool = pool

		must(t, call.showAtGate(ForApproval).Remove(t.Context()))
		pool.Release()

		next := connection.Open()
		defer next.Release()
		checkEqual(t, "the old pool is still in use", next == pool, false)
	})
}
