package recordstore

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec/internal/consul"
)

// This file writes the changes that a Writer has collected to Consul.

const (
	// writeDelay is how long Run collects changes before it writes them. That leaves another second
	// for the write itself, within the two seconds that docs/ids-and-rollouts.md promises.
	writeDelay = time.Second

	// maxWriteBytes limits the total size of the keys and values in a transaction. Base64 encoding
	// adds a third, and Consul accepts 512 KB.
	maxWriteBytes = 300 << 10

	// maxWriteOps leaves room in each transaction for the checks of a guard, and for the summary.
	maxWriteOps = consul.MaxTxnOps - 3

	// maxConflicts is how many times a transaction may find the summary changed before the write
	// gives up. Two conflicts can occur without another writer: one caused by an earlier attempt,
	// and one by a stale read.
	maxConflicts = 3
)

// Run writes changes in the background, a second after the first unsaved change. It returns when
// ctx ends or the session loses the lock, and retries after any other failure. Call Run on its own
// goroutine.
func (w *Writer) Run(ctx context.Context) {
	client := w.store.client
	op := w.operation()

	for {
		select {
		case <-ctx.Done():
			return
		case <-w.wake:
		}

		// Retry the whole write rather than a single request, so that each attempt uses the latest
		// values, and Flush can run between attempts.
		for consul.Sleep(ctx, writeDelay) {
			err := w.write(ctx, keepNewMark, w.whileLocked, func(request func(context.Context) error) error {
				return client.Try(ctx, op, request)
			})
			if errors.Is(err, consul.ErrSessionLost) {
				return
			}
			if err == nil {
				break
			}
			client.Log.Debug("the record of the ID is not up to date", "error", err)
		}
	}
}

// Flush writes the changes now. It fails with consul.ErrSessionLost if the session has lost the
// lock.
func (w *Writer) Flush(ctx context.Context) error {
	return w.flush(ctx, keepNewMark, w.whileLocked)
}

// FlushLast is the final Flush of a session. Unlike Flush, it also succeeds if the session has
// already ended, unless another call has checkpointed that session or stopped the run. Only FlushLast
// or Close may follow.
func (w *Writer) FlushLast(ctx context.Context) error {
	return w.flushLast(ctx, keepNewMark)
}

// Close is the FlushLast of a call that is about to return the results in the record. It also
// deletes the key "new", so that later calls know that those results were returned.
func (w *Writer) Close(ctx context.Context) error {
	return w.flushLast(ctx, deleteNewMark)
}

func (w *Writer) flushLast(ctx context.Context, policy markPolicy) error {
	err := w.flush(ctx, policy, w.whileLocked)
	if errors.Is(err, consul.ErrSessionLost) {
		return w.flush(ctx, policy, w.untilCheckpointed)
	}
	return err
}

func (w *Writer) flush(ctx context.Context, policy markPolicy, guard guard) error {
	client := w.store.client
	return w.write(ctx, policy, guard, func(request func(context.Context) error) error {
		return client.Do(ctx, w.operation(), request)
	})
}

func (w *Writer) operation() consul.Operation {
	return w.store.operation("save the state of nodes in the record of the ID")
}

// A markPolicy says what a write does with the key "new".
type markPolicy int

const (
	keepNewMark markPolicy = iota
	deleteNewMark
)

// A guard returns the checks that make a transaction fail if the record is no longer the Writer's
// to change.
type guard func(context.Context) ([]*api.KVTxnOp, error)

var errLockLost = fmt.Errorf("%w: it no longer holds the lock", consul.ErrSessionLost)

// whileLocked is the guard for a session that holds the lock.
func (w *Writer) whileLocked(context.Context) ([]*api.KVTxnOp, error) {
	return []*api.KVTxnOp{w.store.checkHolder(w.session)}, nil
}

// untilCheckpointed is the guard for a session that has ended. No call can take the lock while its
// value still names that session, so the Writer's changes are still the newest. A successor needs
// no lock to supersede the run, so the guard also checks the stop mark.
func (w *Writer) untilCheckpointed(ctx context.Context) ([]*api.KVTxnOp, error) {
	lock, err := w.store.get(ctx, lockKey)
	if err != nil {
		return nil, err
	}
	if lock == nil || parseHolder(lock.Value).Session != w.session {
		return nil, errLockLost
	}
	return []*api.KVTxnOp{
		checkIndex(w.store.key(lockKey), lock.ModifyIndex),
		checkIndex(w.store.key(stopKey), w.view.Contents.stopIndex),
	}, nil
}

// A sender makes a request, as [consul.Client.Try] or [consul.Client.Do] does.
type sender func(request func(context.Context) error) error

// write writes all unsaved changes, in as many transactions as necessary.
func (w *Writer) write(ctx context.Context, policy markPolicy, guard guard, send sender) error {
	select {
	case w.writing <- struct{}{}:
		defer func() { <-w.writing }()
	case <-ctx.Done():
		return consul.ContextError(ctx)
	}

	ops, current := w.snapshot(policy)
	for len(ops) > 0 {
		size := fitIntoTransaction(ops)
		current.IsAhead = size < len(ops)
		err := send(func(ctx context.Context) error { return w.transact(ctx, guard, current, ops[:size]) })
		if err != nil {
			return err
		}
		w.markSaved(ops[:size])
		w.savedProgress = current.Progress
		ops = ops[size:]
	}
	return nil
}

// snapshot returns the operations that bring the record up to date, and the summary that describes
// the record once they have all been applied.
func (w *Writer) snapshot(policy markPolicy) ([]*api.KVTxnOp, summary) {
	w.mu.Lock()
	defer w.mu.Unlock()

	// Set the key "new" before the results are written, and delete it only after them. If the call
	// dies in between, the next call then knows that there are results that no call has returned.
	var ops []*api.KVTxnOp
	mark := w.store.key(newKey)
	if w.hasNew && len(w.unsaved) > 0 {
		ops = append(ops, &api.KVTxnOp{Verb: api.KVSet, Key: mark, Value: []byte(w.view.call.RunName)})
	}
	for _, key := range slices.Sorted(maps.Keys(w.unsaved)) {
		ops = append(ops, &api.KVTxnOp{Verb: api.KVSet, Key: w.store.key(key), Value: w.unsaved[key]})
	}
	if policy == deleteNewMark && (w.hasNew || w.view.Contents.newMark.exists) {
		ops = append(ops, &api.KVTxnOp{Verb: api.KVDelete, Key: mark})
	}

	// If only the progress changed, a transaction is still needed. The progress is part of the
	// summary, which every transaction writes, so any operation will do.
	if len(ops) == 0 && w.view.Contents.summary.Progress != w.savedProgress {
		ops = append(ops, &api.KVTxnOp{Verb: api.KVGet, Key: w.store.key(lockKey)})
	}
	if len(ops) == 0 {
		return nil, summary{}
	}
	return ops, w.view.Contents.summarize(time.Now())
}

// fitIntoTransaction returns how many of the operations go into the next transaction.
func fitIntoTransaction(ops []*api.KVTxnOp) int {
	size := 0
	for i, op := range ops {
		size += len(op.Key) + len(op.Value)
		if i == maxWriteOps || (i > 0 && size > maxWriteBytes) {
			return i
		}
	}
	return len(ops)
}

// markSaved records that ops were applied. A key whose value changed again in the meantime remains
// unsaved.
func (w *Writer) markSaved(ops []*api.KVTxnOp) {
	w.mu.Lock()
	defer w.mu.Unlock()

	for _, op := range ops {
		key := w.store.relative(op.Key)
		if bytes.Equal(w.unsaved[key], op.Value) {
			delete(w.unsaved, key)
		}
	}
}

// transact applies ops, provided that the guard allows it.
//
// A request that failed may still reach Consul later, and could then overwrite an outcome with an
// older one. To prevent that, each transaction also replaces the summary by compare-and-set. Once a
// newer transaction has changed the summary, the late one fails.
func (w *Writer) transact(ctx context.Context, guard guard, current summary, ops []*api.KVTxnOp) error {
	for range maxConflicts {
		checks, err := guard(ctx)
		if err != nil {
			return err
		}

		w.numWrites++
		current.Write = w.numWrites
		replaceSummary := &api.KVTxnOp{
			Verb:  api.KVCAS,
			Key:   w.store.key(summaryKey),
			Value: marshal(current),
			Index: w.summaryIndex,
		}

		all := slices.Concat(checks, []*api.KVTxnOp{replaceSummary}, ops)
		results, failed, err := w.store.client.Transact(ctx, all)
		if err != nil {
			return err
		}
		if len(failed) == 0 {
			w.summaryIndex = indexOf(replaceSummary.Key, results)
			return nil
		}
		if hasAnyFailed(failed, len(checks)) {
			return errLockLost
		}

		pair, err := w.store.get(ctx, summaryKey)
		if err != nil {
			return err
		}
		w.summaryIndex = 0
		if pair != nil {
			w.summaryIndex = pair.ModifyIndex
		}
	}
	return errors.New("something else keeps writing to the record")
}
