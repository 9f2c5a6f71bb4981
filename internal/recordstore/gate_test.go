package recordstore

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/consul"
	"github.com/consulexec/consulexec/internal/nodes"
)

func TestGateMarkStaysUntilItIsRemoved(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		ctx, cancel := context.WithCancel(t.Context())
		mark, err := c.newCall().succeedOn("a").ShowAtGate(ctx, "gate", Wait{For: Health})
		checkError(t, err, nil)
		sessions := c.server.Sessions()

		cancel()
		time.Sleep(2 * time.Minute)
		checkEqual(t, "Wait", c.status().Wait.For, Health)
		checkNames(t, "the sessions", c.server.Sessions(), sessions...)

		must(t, mark.Remove(t.Context()))
		time.Sleep(time.Second)
		checkNames(t, "the marks after Remove", c.keys(gatesFolder))
		checkNames(t, "the sessions after Remove", c.server.Sessions())
	})
}

func TestApprovalMattersMoreThanHealth(t *testing.T) {
	for _, waits := range [][]Condition{{Approval, Health}, {Health, Approval}, {"unknown"}} {
		runWithCluster(t, fmt.Sprint(waits), func(t *testing.T, c *cluster) {
			c.newCall().succeedOn("a")

			for _, wait := range waits {
				c.newCall().showAtGate(wait)
			}

			checkEqual(t, "Wait", c.status().Wait.For, Approval)
		})
	}
}

func TestOnlyTheLiveMarkOfAnotherCallKeepsARecord(t *testing.T) {
	marks := map[string]func(*testCall){
		"its own":           func(call *testCall) { call.showAtGate(Approval) },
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
		call.showAtGate(Approval)

		repair := c.always(nil, exectest.RefuseConnection)
		time.Sleep(29 * time.Second)
		checkNames(t, "the marks in the outage", c.keys(gatesFolder))

		time.Sleep(time.Minute)
		repair()
		time.Sleep(10 * time.Second)
		checkEqual(t, "Wait", c.status().Wait.For, Approval)
		checkAtMost(t, "the lag of the call's clock", time.Since(call.store.client.Clock.Now()), 0)
	})
}

func TestGateMarkIsSetAfterAFailedAttempt(t *testing.T) {
	for n, name := range []string{"its session", "its key"} {
		runWithCluster(t, name, func(t *testing.T, c *cluster) {
			call := c.newCall().succeedOn("a")
			c.once(startingWith(n+1, nil), exectest.Deny)

			mark, err := call.ShowAtGate(t.Context(), "gate", Wait{For: Approval})
			checkError(t, err, consul.ErrPermissionDenied)
			time.Sleep(10 * time.Second)

			checkEqual(t, "Wait", c.status().Wait.For, Approval)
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

			mark, err := call.ShowAtGate(ctx, "gate", Wait{For: Approval})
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
		mark := call.showAtGate(Approval)
		call.store.client.Token = "rotated"

		must(t, mark.Remove(t.Context()))

		requests := c.server.Requests()
		checkEqual(t, "the token", requests[len(requests)-1].Token, "rotated")
	})
}

func TestGateMarkCreatesNoRecord(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		c.newCall().showAtGate(Approval)

		checkNames(t, "the keys", c.keys(""))
	})
}

func TestRemovedGateMarkKeepsNoConnections(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		call := c.newCall().succeedOn("a")
		connection := &consul.Connection{Client: c.server.Client()}
		pool := connection.Open()
		call.store.client.Pool = pool

		must(t, call.showAtGate(Approval).Remove(t.Context()))
		pool.Release()

		next := connection.Open()
		defer next.Release()
		checkEqual(t, "the old pool is still in use", next == pool, false)
	})
}

func TestGateMarkOutlivesAStreamOfUpdatesAndAFailedOne(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		mark := c.newCall().succeedOn("a").showAtGate(Health)
		sessions := c.server.Sessions()

		for i := range 60 {
			mark.Update(Wait{For: Health, Node: fmt.Sprint(i)})
			time.Sleep(time.Second)
		}
		c.once(transactions, exectest.Deny)
		mark.Update(Wait{For: Health, Node: "last"})
		time.Sleep(time.Minute)

		checkEqual(t, "Wait", c.status().Wait, Wait{For: Health, Node: "last"})
		checkNames(t, "the sessions", c.server.Sessions(), sessions...)
	})
}

func TestGateMarkPausesBetweenFailedUpdates(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		mark := c.newCall().succeedOn("a").showAtGate(Health)
		c.always(transactions, exectest.Deny)

		mark.Update(Wait{For: Health, Node: "a"})

		checkAtMost(t, "the requests", c.countRequests(func() { time.Sleep(time.Minute) }), 60)
	})
}

func TestFailingCheckMattersMoreThanALaterEnd(t *testing.T) {
	passing := Wait{For: Health, Until: time.Unix(1, 0)}
	later := Wait{For: Health, Until: time.Unix(2, 0)}
	failing := Wait{For: Health, Check: &nodes.Check{ID: "web"}}
	failingLater := Wait{For: Health, Check: failing.Check, Until: later.Until}
	approval := Wait{For: Approval}

	checkEqual(t, "failing first", failing.with(passing), failing)
	checkEqual(t, "failing last", passing.with(failing), failing)
	checkEqual(t, "later first", later.with(passing), later)
	checkEqual(t, "later last", passing.with(later), later)
	checkEqual(t, "both failing, later first", failingLater.with(failing), failingLater)
	checkEqual(t, "both failing, later last", failing.with(failingLater), failingLater)
	checkEqual(t, "with an approval", failing.with(approval), approval)
}

func TestForgedGateMarkStaysWithinLimits(t *testing.T) {
	long := strings.Repeat("x", 2*maxTextLength)
	forged := Wait{
		For:   Health,
		Node:  long,
		Check: &nodes.Check{Output: long},
		Until: time.Date(9999, 12, 31, 23, 0, 0, 0, time.UTC),
	}

	short := long[:maxTextLength]
	want := Wait{For: Health, Node: short, Check: &nodes.Check{Output: short}}
	checkEqual(t, "the wait", parseWait(marshal(forged)), want)
}
