package recordstore

import (
	"context"
	"fmt"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec/internal/deploygroup"
)

// Supersede replaces the group and stops the call's predecessors, provided that the session holds the lock.
// It returns false if any of them has changed since the read. An attempt whose answer was lost does that too.
func (l *Lock) Supersede(
	ctx context.Context, session string, s *Succession, group deploygroup.Group,
) (bool, error) {
	var ops []*api.KVTxnOp
	if s.own.Group != "" && s.History.Group.Newest() != s.own.ID {
		value := group.Marshal()
		if _, err := deploygroup.Parse(value); err != nil {
			return false, s.unusableGroup(fmt.Sprintf("cannot be stored (%v)", err))
		}
		ops = append(ops, &api.KVTxnOp{Verb: api.KVCAS, Key: s.groupKey(), Value: value, Index: s.groupIndex})
	}
	for _, p := range s.ToSupersede() {
		ops = append(ops, supersedeOps(p, l.view.call)...)
	}
	if ops == nil {
		return true, nil
	}

	// From now on the run must not start over, even if no node acknowledges the command. It has to get its
	// own stop mark one day, and its rollback needs the nodes that it has selected. The value is for sweeps.
	markTakeover := &api.KVTxnOp{Verb: api.KVSet, Key: l.store.key(takeoverKey), Value: []byte(s.own.Group)}

	ops = append(ops, markTakeover, l.store.checkHolder(session), l.store.checkNotStopped())
	failed, err := l.store.transact(ctx, "supersede the previous run", ops...)
	if len(failed) > 0 {
		return false, l.Check(ctx, session)
	}
	return err == nil, err
}

// supersedeOps returns the operations that stop a run for a successor, provided that no call has taken its
// lock since it was read.
func supersedeOps(p *Predecessor, successor Call) []*api.KVTxnOp {
	ops := []*api.KVTxnOp{p.checkHead(), p.checkLockUnchanged()}
	if p.headIndex == 0 {
		return ops
	}

	mark := StopMark{User: successor.User, At: time.Now(), IsImplicit: true}
	if p.StoppedBy != nil && isPlausible(p.StoppedBy.At) {
		mark = *p.StoppedBy
	}
	mark.Successor = []byte(successor.ID)

	key := p.layout.key(stopKey)
	return append(ops, &api.KVTxnOp{Verb: api.KVCAS, Key: key, Value: marshal(mark), Index: p.stopIndex})
}
