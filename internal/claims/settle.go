package claims

import (
	"cmp"
	"context"
	"encoding/hex"
	"slices"
	"strings"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec/internal/consul"
	"github.com/consulexec/consulexec/internal/nodes"
	"github.com/consulexec/consulexec/internal/reader"
)

// Report notes what this call knows of its nodes, as long as its session drives the order. Later
// another call may have the same news.
func (o *Order) Report(ctx context.Context, session string, all []*nodes.Node) error {
	var news []*api.KVTxnOp
	for _, n := range all {
		end, taken := n.End()
		if before, known := o.Taken[KeyOf(n.Name)]; taken && (!known || end.State != before.End.State) {
			news = append(news, o.note(cmp.Or(before.Name, n.Name), end))
		}
	}
	for group := range slices.Chunk(news, consul.MaxTxnOps-1) {
		refusals, err := o.transact(ctx, "note how nodes have ended", append([]*api.KVTxnOp{o.drivenBy(session)}, group...))
		if err != nil || len(refusals) > 0 {
			return err
		}
		o.news = true
	}
	return nil
}

// note returns the operation that notes a node which has taken the command.
func (o *Order) note(node string, end nodes.End) *api.KVTxnOp {
	return &api.KVTxnOp{Verb: api.KVSet, Key: o.key("nodes/" + hex.EncodeToString([]byte(node))), Value: end.Marshal()}
}

// Settle notes which nodes have taken the command under the session of this call, which is gone. If
// there are none at all, and last says that the call is over, nothing stays of the record.
func (o *Order) Settle(ctx context.Context, last bool) error {
	for settled := !o.drove; !settled; {
		err := o.read(ctx)
		if err != nil || o.head == 0 || o.driver != "" {
			return err // another call goes on with it
		}
		if settled, err = o.settle(ctx, last); err != nil {
			return err
		}
	}
	return nil
}

// base returns the folder of a session's keys.
func (o *Order) base(session string) string { return strings.TrimSuffix(o.ids, "ids/") + session + "/" }

// An ack is the key by which a node has taken a job.
type ack struct{ node, dispatch, key string }

// settle notes who has taken the command from the session that has driven the order last. No agent can
// write under it any more. An ack without a session is that of an agent, and all others are fences. It
// returns false if the record has changed since it was read.
func (o *Order) settle(ctx context.Context, last bool) (settled bool, err error) {
	var acks []ack
	base := o.base(o.unsettled)
	if o.unsettled != "" {
		keys, err := o.list(ctx, base, "", consul.SessionLife)
		if err != nil {
			return false, err
		}
		for _, key := range keys {
			k := reader.ParseKey(strings.TrimPrefix(key, base), o.unsettled)
			if _, known := o.Taken[KeyOf(k.Node)]; k.Kind == reader.Ack && !known {
				acks = append(acks, ack{k.Node, k.Dispatch, key})
			}
		}
		slices.SortStableFunc(acks, func(a, b ack) int { return len(a.dispatch) - len(b.dispatch) }) // 9 before 10
	}
	for {
		ops, group := []*api.KVTxnOp{o.unchanged()}, acks[:min(len(acks), consul.MaxTxnOps/2-2)]
		for _, a := range group {
			ops = append(ops, &api.KVTxnOp{Verb: api.KVCheckSession, Key: a.key}, o.note(a.node, nodes.End{}))
		}
		done := len(group) == len(acks)
		if done && o.unsettled != "" {
			ops = append(ops, &api.KVTxnOp{Verb: api.KVDeleteTree, Key: base}, &api.KVTxnOp{Verb: api.KVSet, Key: o.Drive()})
		}
		if last && len(acks)+len(o.Taken) == 0 && o.Stop == nil && !o.Spent {
			ops = append(ops, &api.KVTxnOp{Verb: api.KVDeleteTree, Key: o.key("")}, &api.KVTxnOp{Verb: api.KVDelete, Key: o.expiry(o.Began.Add(o.Keep))})
		}
		refusals, err := o.transact(ctx, "note who has taken the command", ops)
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
			o.Taken[KeyOf(a.node)] = Node{Name: a.node}
		}
		if done {
			o.unsettled = ""
			return true, nil
		}
	}
}
