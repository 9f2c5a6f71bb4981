package idempotency

import (
	"cmp"
	"context"
	"encoding/hex"
	"slices"
	"strings"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec/internal/consul"
	"github.com/consulexec/consulexec/internal/keys"
	"github.com/consulexec/consulexec/internal/nodes"
)

// acksPerTxn is how many acks fit into a transaction. Each takes two operations, and the rest is
// for the check of the lock and for deleting the session's folder.
const acksPerTxn = consul.MaxTxnOps/2 - 2

// An unusedPolicy says what a checkpoint does with a record that has no node.
type unusedPolicy int

const (
	keepUnused   unusedPolicy = iota // the call may open another session
	deleteUnused                     // the call is over, so the next one is the first again
)

// SaveOutcomes writes the nodes that have acknowledged the command, and their outcomes, where the
// record does not have them yet. It writes nothing once the session has lost the lock, because
// the next holder may report the same outcomes as new.
func (r *Record) SaveOutcomes(ctx context.Context, session string, all []*nodes.Node) error {
	var writes []*api.KVTxnOp
	for _, n := range all {
		outcome, hasAcked := n.Outcome()
		recorded, isRecorded := r.Acked[KeyOf(n.Name)]
		if !hasAcked || (isRecorded && !outcome.Replaces(recorded.Outcome)) {
			continue
		}

		// Keep the recorded spelling of the name, or the node would have two keys.
		writes = append(writes, r.writeNode(cmp.Or(recorded.Name, n.Name), outcome))
	}

	for group := range slices.Chunk(writes, consul.MaxTxnOps-1) {
		ops := append([]*api.KVTxnOp{r.checkHolder(session)}, group...)
		failed, err := r.store.transact(ctx, "save the outcomes of nodes", ops...)
		if err != nil || len(failed) > 0 {
			return err
		}
		r.changed = true
	}
	return nil
}

// writeNode returns the operation that records a node which has acknowledged the command.
func (r *Record) writeNode(name string, outcome nodes.Outcome) *api.KVTxnOp {
	key := r.store.key(nodesFolder + hex.EncodeToString([]byte(name)))
	return &api.KVTxnOp{Verb: api.KVSet, Key: key, Value: outcome.Marshal()}
}

// Checkpoint records the nodes that have acknowledged the command under this call's session,
// which must be gone. Afterwards Acked has all of them, whichever call has made the checkpoint.
func (r *Record) Checkpoint(ctx context.Context) error {
	return r.checkpoint(ctx, keepUnused)
}

// Close is the Checkpoint of a call that is over. If no node has acknowledged the command, it also
// deletes the record.
func (r *Record) Close(ctx context.Context) error {
	return r.checkpoint(ctx, deleteUnused)
}

func (r *Record) checkpoint(ctx context.Context, policy unusedPolicy) error {
	if !r.hasLocked {
		return nil
	}
	for {
		if err := r.read(ctx); err != nil {
			return err
		}
		if r.headIndex == 0 || r.lockHolder != "" {
			return nil // the record is deleted, or the next holder has made the checkpoint
		}

		isDone, err := r.checkpointLastHolder(ctx, policy)
		if isDone || err != nil {
			return err
		}
	}
}

// An ack is a key "ack" in the folder of a session. It is an agent's if no session holds it any
// more. Otherwise it is a fence, whose session lives longer.
type ack struct {
	key  string
	node string
}

// checkpointLastHolder records the acks in the folder of the last lock holder's session, and then
// deletes that folder. It returns false if the record has changed since it was read.
func (r *Record) checkpointLastHolder(ctx context.Context, policy unusedPolicy) (isDone bool, err error) {
	pending, err := r.listNewAcks(ctx)
	if err != nil {
		return false, err
	}

	for {
		size := min(len(pending), acksPerTxn)
		group, rest := pending[:size], pending[size:]

		ops := []*api.KVTxnOp{r.checkUnchanged()}
		for _, a := range group {
			// Without a session, this check passes only if none holds the key.
			checkNoFence := &api.KVTxnOp{Verb: api.KVCheckSession, Key: a.key}
			ops = append(ops, checkNoFence, r.writeNode(a.node, nodes.Outcome{}))
		}
		if len(rest) == 0 {
			ops = append(ops, r.forgetLastHolder()...)
		}
		if policy == deleteUnused && len(pending) == 0 && r.isUnused() {
			ops = append(ops, r.deleteRecord()...)
		}

		failed, err := r.store.transact(ctx, "checkpoint the acks of nodes", ops...)
		if err != nil {
			return false, err
		}

		// Without acks, every operation that can fail is a check of the record.
		_, lockHasChanged := failed[0]
		if lockHasChanged || (len(group) == 0 && len(failed) > 0) {
			return false, nil
		}
		if len(failed) > 0 {
			// Some acks were fences. Repeat the transaction without them.
			pending = append(withoutFences(group, failed), rest...)
			continue
		}

		for _, a := range group {
			r.Acked[KeyOf(a.node)] = Node{Name: a.node}
		}
		if len(rest) == 0 {
			r.lastHolder = ""
			return true, nil
		}
		pending = rest
	}
}

// listNewAcks returns the acks in the last holder's folder whose nodes are not recorded yet.
func (r *Record) listNewAcks(ctx context.Context) ([]ack, error) {
	if r.lastHolder == "" {
		return nil, nil
	}
	folder := r.store.sessionFolder(r.lastHolder)
	names, err := r.store.list(ctx, folder, "", consul.SessionLifetime)
	if err != nil {
		return nil, err
	}

	var acks []ack
	for _, name := range names {
		key := keys.Parse(strings.TrimPrefix(name, folder), r.lastHolder)
		if key.Kind == keys.Ack && !r.HasAcked(key.Node) {
			acks = append(acks, ack{key: name, node: key.Node})
		}
	}
	return acks, nil
}

// withoutFences returns the acks of a failed transaction whose checks have passed.
func withoutFences(group []ack, failed consul.TxnErrors) []ack {
	var acks []ack
	for i, a := range group {
		checkIndex := 1 + 2*i // after the check of the lock, each ack has two operations
		if failed[checkIndex] == "" {
			acks = append(acks, a)
		}
	}
	return acks
}

// forgetLastHolder returns the operations that end a checkpoint.
func (r *Record) forgetLastHolder() []*api.KVTxnOp {
	if r.lastHolder == "" {
		return nil
	}
	return []*api.KVTxnOp{
		{Verb: api.KVDeleteTree, Key: r.store.sessionFolder(r.lastHolder)},
		{Verb: api.KVSet, Key: r.LockKey()},
	}
}

// isUnused reports whether the record holds nothing that a later call needs.
func (r *Record) isUnused() bool {
	return len(r.Acked) == 0 && r.StoppedBy == nil && !r.Head.isTombstone()
}

// deleteRecord returns the operations that delete the record.
func (r *Record) deleteRecord() []*api.KVTxnOp {
	return []*api.KVTxnOp{
		r.checkNotStopped(), // Stop writes its mark without the lock, and it must not be lost
		{Verb: api.KVDeleteTree, Key: r.store.folder()},
		{Verb: api.KVDelete, Key: r.store.expiryKey(r.Head.expiresAt())},
	}
}
