package recordstore

import (
	"context"
	"net/http"
	"testing"

	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/consul"
)

// The tests in this file take the steps of a call by the exported methods, as package recordsync does.

// acquire takes steps 1 to 3, and returns the session, which has a fence session.
func (call *testCall) acquire(names ...string) *consul.Session {
	t := call.c.t
	t.Helper()

	session, err := consul.CreateSession(t.Context(), call.store.client, remoteSessionName, true)
	must(t, err)
	must(t, session.EnsureFenceSession(t.Context()))
	open := func(context.Context) (*consul.Session, error) { return session, nil }
	must(t, call.Acquire(t.Context(), open, func(string) {}))

	call.session = session.ID
	call.writer = call.NewWriter(session.ID)
	call.writer.SetAccepted()
	call.writer.SetTargets(targetsIn(Pending, names...))
	must(t, call.SaveSelection(t.Context(), call.writer))
	return session
}

func TestCrashBetweenAckAndCheckpointLosesNoNode(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		crashed := c.newCall()
		crashed.acquire("a", "b")
		must(t, crashed.Check(t.Context(), crashed.session))
		crashed.ack("a")
		crashed.endSession()

		stored, err := Read(t.Context(), c.newClient(), testPrefix, testID)
		must(t, err)
		checkNames(t, "the saved nodes", stored.AckedNames())

		next := c.newCall()
		next.acquire()
		checkNames(t, "the acked nodes", next.AckedNames(), "a")
		checkNames(t, "the awaited nodes", next.view.Awaited(), "b")
		checkError(t, crashed.Check(t.Context(), crashed.session), consul.ErrSessionLost)
	})
}

func TestAcquireRetriesIfItIsOvertaken(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		c.before(transactions, func() { c.newCall().leaveAcks("a") })
		call := c.newCall()
		call.acquire()
		checkNames(t, "the acked nodes", call.AckedNames(), "a")
	})
}

func TestReleaseKeepsItsOrderAndMayBeRepeated(t *testing.T) {
	steps := map[string]matcher{"session": sessionDestructions, "checkpoint": transactions}
	for name, failing := range steps {
		runWithCluster(t, name, func(t *testing.T, c *cluster) {
			call := c.newCall()
			session := call.acquire("a", "fenced")
			fences := session.FenceSession().ID
			call.ack("a")
			c.acquire(call.layout().Ack("", "fenced"), fences)

			wasReleased := false
			onReleased := func() {
				wasReleased = true
				checkEqual(t, "the session exists", c.hasSession(session.ID), false)
				checkNames(t, "the nodes before the checkpoint", c.read().AckedNames())
			}

			c.once(failing, exectest.Respond(http.StatusForbidden, "Permission denied"))
			checkError(t, call.Release(t.Context(), session, MidCall, onReleased), consul.ErrPermissionDenied)
			checkEqual(t, "onReleased was called", wasReleased, name == "checkpoint")
			checkEqual(t, "the fences exist after the failure", c.hasSession(fences), true)

			must(t, call.Release(t.Context(), session, MidCall, onReleased))
			checkNames(t, "the nodes", c.read().AckedNames(), "a")
			checkEqual(t, "the fences exist at the end", c.hasSession(fences), false)
		})
	}
}

func TestSelectionIsSavedOnceForEachSession(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		call := c.newCall()
		session := call.acquire("a")
		call.ack("a")
		call.writer.SetOutcome("a", running)
		saveAgain := func() { must(t, call.SaveSelection(t.Context(), call.writer)) }
		checkEqual(t, "the requests before a further offer", c.countRequests(saveAgain), 0)
		must(t, call.Release(t.Context(), session, MidCall, func() {}))

		call.acquire("b")
		checkNames(t, "the awaited nodes", c.read().view.Awaited(), "b")
	})
}
