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

// SaveOutcomes notes what this call knows of its nodes, as long as its session drives the order. Later
// another call may have the same news.
func (o *Record) SaveOutcomes(ctx context.Context, session string, all []*nodes.Node) error {
	var news []*api.KVTxnOp
	for _, n := range all {
		end, taken := n.Outcome()
		if before, known := o.Acked[KeyOf(n.Name)]; taken && (!known || end.State != before.Outcome.State) {
			news = append(news, o.saveOp(cmp.Or(before.Name, n.Name), end))
		}
	}
	for group := range slices.Chunk(news, consul.MaxTxnOps-1) {
		refusals, err := o.transact(ctx, "save the outcomes of nodes", append([]*api.KVTxnOp{o.lockedBy(session)}, group...))
		if err != nil || len(refusals) > 0 {
			return err
		}
		o.changed = true
	}
	return nil
}

// saveOp returns the operation that notes a node which has taken the command.
func (o *Record) saveOp(node string, end nodes.Outcome) *api.KVTxnOp {
	return &api.KVTxnOp{Verb: api.KVSet, Key: o.key("nodes/" + hex.EncodeToString([]byte(node))), Value: end.Marshal()}
}

// Checkpoint notes which nodes have taken the command under the session of this call, which is gone. If
// there are none at all, and last says that the call is over, nothing stays of the record.
func (o *Record) Checkpoint(ctx context.Context, last bool) error {
	for settled := !o.hasLocked; !settled; {
		err := o.read(ctx)
		if err != nil || o.headIndex == 0 || o.lockHolder != "" {
			return err // another call goes on with it
		}
		if settled, err = o.checkpoint(ctx, last); err != nil {
			return err
		}
	}
	return nil
}

// base returns the folder of a session's keys.
func (o *Record) base(session string) string {
	return keys.Layout{Prefix: strings.TrimSuffix(o.ids, "/ids/"), Session: session}.Folder()
}

// An ack is the key by which a node has taken a job.
type ack struct{ node, dispatch, key string }

// checkpoint notes who has taken the command from the session that has driven the order last. No agent can
// write under it any more. An ack without a session is that of an agent, and all others are fences. It
// returns false if the record has changed since it was read.
func (o *Record) checkpoint(ctx context.Context, last bool) (settled bool, err error) {
	var acks []ack
	base := o.base(o.lastHolder)
	if o.lastHolder != "" {
		listed, err := o.list(ctx, base, "", consul.SessionLifetime)
		if err != nil {
			return false, err
		}
		for _, key := range listed {
			k := keys.Parse(strings.TrimPrefix(key, base), o.lastHolder)
			if _, known := o.Acked[KeyOf(k.Node)]; k.Kind == keys.Ack && !known {
				acks = append(acks, ack{k.Node, k.Dispatch, key})
			}
		}
		slices.SortStableFunc(acks, func(a, b ack) int { return len(a.dispatch) - len(b.dispatch) }) // 9 before 10
	}
	for {
		ops, group := []*api.KVTxnOp{o.unchanged()}, acks[:min(len(acks), consul.MaxTxnOps/2-2)]
		for _, a := range group {
			ops = append(ops, &api.KVTxnOp{Verb: api.KVCheckSession, Key: a.key}, o.saveOp(a.node, nodes.Outcome{}))
		}
		done := len(group) == len(acks)
		if done && o.lastHolder != "" {
			ops = append(ops, &api.KVTxnOp{Verb: api.KVDeleteTree, Key: base}, &api.KVTxnOp{Verb: api.KVSet, Key: o.LockKey()})
		}
		if last && len(acks)+len(o.Acked) == 0 && o.StoppedBy == nil && !o.Expired {
			ops = append(ops, &api.KVTxnOp{Verb: api.KVDeleteTree, Key: o.key("")}, &api.KVTxnOp{Verb: api.KVDelete, Key: o.expiry(o.Created.Add(o.TTL))})
		}
		refusals, err := o.transact(ctx, "checkpoint the acks of nodes", ops)
		if _, changed := refusals[0]; err != nil || changed {
			return false, err
		}
		var taken []ack
		for i, a := range group {
			if refusals[1+2*i] == "" {
				taken = append(taken, a)
			}
		}
		if acks = acks[len(group):]; len(refusals) > 0 {
			acks = append(taken, acks...)
			continue
		}
		for _, a := range taken {
			o.Acked[KeyOf(a.node)] = Node{Name: a.node}
		}
		if done {
			o.lastHolder = ""
			return true, nil
		}
	}
}
