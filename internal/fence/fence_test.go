package fence

import (
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/consul"
	"github.com/consulexec/consulexec/internal/keys"
)

// An openDispatch is a job in a fake cluster, whose acks the test writes in place of
// agents.
type openDispatch struct {
	t      *testing.T
	srv    *exectest.Server
	locker Locker
}

// withDispatch runs test in a synctest bubble, with a dispatch that no node has answered.
func withDispatch(t *testing.T, test func(*testing.T, openDispatch)) {
	synctest.Test(t, func(t *testing.T) {
		srv := exectest.NewServer()
		defer srv.Close()
		connection := &consul.Connection{Client: srv.Client()}
		pool := connection.Open()
		defer pool.Release()
		client := &consul.Client{API: connection.Client, Pool: pool, Log: slog.New(slog.DiscardHandler)}

		// Its keys outlive it, as in a run with an ID.
		session, err := consul.CreateSession(t.Context(), client, "test", true)
		if err != nil {
			t.Fatalf("CreateSession: %v", err)
		}
		layout := keys.Layout{Prefix: "_rexec", Session: session.ID}
		d := openDispatch{t: t, srv: srv, locker: Locker{Session: session, Layout: layout, Lease: "lease"}}
		if !d.acquire(d.locker.Lease, session.ID) {
			t.Fatal("the session could not lock its lease")
		}

		test(t, d)
	})
}

// acquire reports whether a session gets the lock of a key.
func (d openDispatch) acquire(key, session string) bool {
	d.t.Helper()
	acquired, _, err := d.srv.Client().KV().Acquire(&api.KVPair{Key: key, Session: session}, nil)
	if err != nil {
		d.t.Fatalf("lock %s: %v", key, err)
	}
	return acquired
}

// ack does what an agent does before it starts the job. It reports whether it may start.
func (d openDispatch) ack(node string) bool {
	d.t.Helper()
	return d.acquire(d.locker.Layout.Ack("", node), d.locker.Session.ID)
}

// lockAsAnotherProgram locks the ack of a node with a new session, which it returns.
func (d openDispatch) lockAsAnotherProgram(node string) string {
	d.t.Helper()
	session, _, err := d.srv.Client().Session().Create(nil, nil)
	if err != nil {
		d.t.Fatalf("create a session: %v", err)
	}
	d.acquire(d.locker.Layout.Ack("", node), session)
	return session
}

// checkLock fences nodes, and checks the Result.
func (d openDispatch) checkLock(names []string, want Result) {
	d.t.Helper()
	got, err := d.locker.Lock(d.t.Context(), names)
	if err != nil {
		d.t.Fatalf("Lock: got error %v, want none", err)
	}

	slices.Sort(got.Fenced)
	if !slices.Equal(got.Fenced, want.Fenced) {
		d.t.Errorf("got the fenced nodes %q, want %q", got.Fenced, want.Fenced)
	}
	if !slices.Equal(got.Foreign, want.Foreign) {
		d.t.Errorf("got foreign locks on the acks of %q, want %q", got.Foreign, want.Foreign)
	}
}

func TestFencedNodeCannotAcknowledgeTheJob(t *testing.T) {
	withDispatch(t, func(t *testing.T, d openDispatch) {
		d.checkLock([]string{"silent"}, Result{Fenced: []string{"silent"}})

		if d.ack("silent") {
			t.Error("the fenced node has locked its ack, want that to fail")
		}
	})
}

func TestNodeThatHasAcknowledgedIsNotFenced(t *testing.T) {
	withDispatch(t, func(_ *testing.T, d openDispatch) {
		d.ack("acked")

		d.checkLock([]string{"acked", "silent"}, Result{Fenced: []string{"silent"}})
	})
}

func TestAckThatAnotherProgramHasLockedIsForeign(t *testing.T) {
	withDispatch(t, func(_ *testing.T, d openDispatch) {
		d.lockAsAnotherProgram("locked")
		d.srv.DestroySession(d.lockAsAnotherProgram("in-lock-delay"))

		d.checkLock([]string{"locked", "in-lock-delay", "silent"},
			Result{Fenced: []string{"silent"}, Foreign: []string{"in-lock-delay", "locked"}})
	})
}

// The end of the session unlocks the acks of agents, so a fence would overwrite them.
func TestNoNodeIsFencedOnceTheSessionIsGone(t *testing.T) {
	withDispatch(t, func(t *testing.T, d openDispatch) {
		d.checkLock([]string{"first"}, Result{Fenced: []string{"first"}}) // opens the fence session
		d.srv.DestroySession(d.locker.Session.ID)

		got, err := d.locker.Lock(t.Context(), []string{"silent"})

		if !errors.Is(err, consul.ErrSessionLost) || len(got.Fenced) > 0 {
			t.Errorf("got the fenced nodes %q and error %v, want none and ErrSessionLost", got.Fenced, err)
		}
	})
}

func TestLaterSuccessDoesNotHideAFailedTransaction(t *testing.T) {
	var names []string
	for i := range 2 * nodesPerTxn {
		names = append(names, fmt.Sprint("n-", i))
	}

	withDispatch(t, func(t *testing.T, d openDispatch) {
		transactions := exectest.Path("PUT", "/v1/txn")
		d.srv.Fault(exectest.Fault{Match: transactions, Times: 1, Do: exectest.Deny})
		d.srv.Fault(exectest.Fault{Match: transactions, Delay: time.Second})

		got, err := d.locker.Lock(t.Context(), names)

		if err == nil || len(got.Fenced) != nodesPerTxn {
			t.Errorf("got %d fenced nodes and error %v, want half of them and an error", len(got.Fenced), err)
		}
	})
}

func TestMoreNodesAreFencedThanFitIntoConcurrentTransactions(t *testing.T) {
	var names []string
	for i := range consul.MaxTxnOps*parallelTxns + 1 {
		names = append(names, fmt.Sprintf("n-%04d", i))
	}

	withDispatch(t, func(_ *testing.T, d openDispatch) {
		d.checkLock(names, Result{Fenced: names})
	})
}
