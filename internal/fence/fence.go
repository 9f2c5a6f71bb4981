// Package fence prevents nodes from starting a job that was offered to them.
//
// An agent locks its key "ack" before it starts a command, and gives up if it cannot (see
// docs/internals/protocol.md, "Locking acks"). To fence a node, a run tries to lock that key first,
// with a second session called the fence session. The agent and the run cannot both get the lock,
// so either the node has acknowledged the job, or it never will. A successful fence makes it safe
// to offer the job again, or to report that the node did not run the command.
//
// Start with [Locker.Lock].
package fence

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec/internal/consul"
	"github.com/consulexec/consulexec/internal/keys"
)

const (
	// nodesPerTxn leaves room in each transaction for the operation that checks Locker.Lease.
	nodesPerTxn = consul.MaxTxnOps - 1

	// parallelTxns is how many transactions are in flight at once. Consul commits
	// concurrent transactions together, which is much faster for thousands of nodes.
	parallelTxns = 8
)

// A Locker fences nodes out of one dispatch, that is, one job of a session. The job must not have
// been deleted yet.
type Locker struct {
	Session  *consul.Session // the run's session, under which agents write
	Layout   keys.Layout     // the layout of that session's keys
	Dispatch string

	// Lease is a key that Session holds. Each transaction checks that Session still holds it. Once
	// the session is gone, an agent's ack is no longer locked, so without this check a fence could
	// succeed for a node that has already started the command.
	Lease string
}

// A Result says what happened to the nodes passed to [Locker.Lock]. A node that is in neither list
// has acknowledged the job, or was left undecided because of an error.
type Result struct {
	Fenced  []string // nodes that can no longer acknowledge the job
	Foreign []string // nodes whose acks another program has locked, so their state is unknown
}

// Lock fences the named nodes. Even if it returns an error, the Result contains the nodes that were
// decided by then. Lock creates the fence session if necessary, unless names is empty.
func (l Locker) Lock(ctx context.Context, names []string) (Result, error) {
	var result Result
	if len(names) == 0 {
		return result, nil
	}
	if err := l.Session.EnsureFenceSession(ctx); err != nil {
		return result, err
	}

	for wave := range slices.Chunk(names, nodesPerTxn*parallelTxns) {
		if err := l.lockInParallel(ctx, wave, &result); err != nil {
			return result, err
		}
	}
	return result, nil
}

// lockInParallel makes one transaction for each group of nodes, all at once, and adds
// their outcomes to result. It returns the first error.
func (l Locker) lockInParallel(ctx context.Context, names []string, result *Result) error {
	var (
		transactions sync.WaitGroup
		mu           sync.Mutex // guards result and firstErr
		firstErr     error
	)
	for group := range slices.Chunk(names, nodesPerTxn) {
		transactions.Go(func() {
			decided, err := l.lockGroup(ctx, group)

			mu.Lock()
			defer mu.Unlock()
			result.Fenced = append(result.Fenced, decided.Fenced...)
			result.Foreign = append(result.Foreign, decided.Foreign...)
			if firstErr == nil {
				firstErr = err
			}
		})
	}
	transactions.Wait()
	return firstErr
}

// An attempt holds the nodes of one transaction, grouped by what is known about their acks.
type attempt struct {
	unlocked []string // not known to be locked; the transaction locks these acks
	locked   []string // already locked; the transaction checks that the agents hold these acks
	foreign  []string // locked by another program; the transaction omits these acks
}

// lockGroup fences a group of nodes that is small enough for one transaction.
//
// The whole transaction fails if any ack is already locked. lockGroup then repeats the transaction, but
// instead of locking that ack, it checks whether the node's agent or another program holds the lock.
func (l Locker) lockGroup(ctx context.Context, names []string) (Result, error) {
	client := l.Session.Client
	current := attempt{unlocked: names}
	for {
		failed, err := client.Apply(ctx, l.operation(), l.txnOps(current)...)
		if err != nil {
			return Result{}, err
		}
		if len(failed) == 0 {
			client.Log.Debug("fenced", "dispatch", l.Dispatch, "nodes", current.unlocked)
			return Result{Fenced: current.unlocked, Foreign: current.foreign}, nil
		}

		current, err = l.nextAttempt(ctx, current, failed)
		if err != nil {
			return Result{}, err
		}
	}
}

// txnOps returns the operations of an attempt: first the check of the lease, then the locks, and
// then the checks of the acks that are already locked. nextAttempt relies on this order.
func (l Locker) txnOps(a attempt) []*api.KVTxnOp {
	ops := []*api.KVTxnOp{{Verb: api.KVCheckSession, Key: l.Lease, Session: l.Session.ID}}
	for _, name := range a.unlocked {
		ops = append(ops, &api.KVTxnOp{
			Verb:    api.KVLock,
			Key:     l.Layout.Ack(l.Dispatch, name),
			Session: l.Session.FenceSession().ID,
		})
	}
	for _, name := range a.locked {
		ops = append(ops, &api.KVTxnOp{
			Verb:    api.KVCheckSession,
			Key:     l.Layout.Ack(l.Dispatch, name),
			Session: l.Session.ID,
		})
	}
	return ops
}

// nextAttempt regroups the nodes of a failed transaction according to why their operations failed.
// It returns an error if the transaction failed because a session is gone.
func (l Locker) nextAttempt(
	ctx context.Context, last attempt, failed consul.TxnErrors,
) (attempt, error) {
	const leaseIndex, firstLockIndex = 0, 1
	next := attempt{foreign: last.foreign}

	for i, name := range last.unlocked {
		reason, hasFailed := failed[firstLockIndex+i]
		switch {
		case !hasFailed:
			next.unlocked = append(next.unlocked, name)
		case strings.Contains(reason, "lock is already held"):
			next.locked = append(next.locked, name)
		case strings.Contains(reason, "due to lock delay"):
			// A session that held the ack has just ended. If the run's own session still exists,
			// the session that ended belonged to another program.
			if _, err := l.Session.Read(ctx); err != nil {
				return attempt{}, err
			}
			next.foreign = append(next.foreign, name)
		default:
			return attempt{}, l.sessionLost(reason)
		}
	}

	firstCheckIndex := firstLockIndex + len(last.unlocked)
	for i, name := range last.locked {
		if _, hasFailed := failed[firstCheckIndex+i]; hasFailed {
			next.foreign = append(next.foreign, name)
		} else {
			next.locked = append(next.locked, name)
		}
	}

	if reason, hasFailed := failed[leaseIndex]; hasFailed {
		return attempt{}, l.sessionLost(reason)
	}
	return next, nil
}

func (l Locker) operation() consul.Operation {
	return consul.Operation{
		Action:     "lock out nodes under " + l.Layout.Job(l.Dispatch),
		Permission: "key:write and key:read on " + l.Layout.Folder(),
	}
}

func (l Locker) sessionLost(reason string) error {
	return fmt.Errorf("%s: %w: %s", l.operation().Action, consul.ErrSessionLost, reason)
}
