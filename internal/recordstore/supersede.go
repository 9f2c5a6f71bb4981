package recordstore

import (
	"context"
	"fmt"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec/internal/deploygroup"
)

// Supersede makes the call's run take over from its predecessors. In one transaction, it stops the
// runs that [Succession.ToSupersede] returns and, if the run is entering a deploy group, stores group
// as that group's new value. The transaction requires that session holds the lock and that the call's
// own ID is not stopped. Otherwise Supersede fails as [Lock.Check] does.
//
// Supersede returns false if the group or one of those runs has changed since s was read. That also
// happens if an earlier attempt at the transaction succeeded, but its answer was lost.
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
		for _, name := range s.absentGroups {
			ops = append(ops, &api.KVTxnOp{Verb: api.KVCheckNotExists, Key: l.store.groupKey(name)})
		}
	}
	for _, p := range s.ToSupersede() {
		ops = append(ops, supersedeOps(p, l.view.call)...)
	}
	if ops == nil {
		return true, nil
	}

	// Write the key "takeover", so that the record no longer counts as unused, even if no node
	// acknowledges the command. A later call must not discard the record and start over, because
	// the next run has to write a stop mark into it, and a rollback needs the nodes that this run
	// selected. The key's value tells a sweep which group the run belongs to.
	markTakeover := &api.KVTxnOp{Verb: api.KVSet, Key: l.store.key(takeoverKey), Value: []byte(s.own.Group)}

	ops = append(ops, markTakeover, l.store.checkHolder(session), l.store.checkNotStopped())
	failed, err := l.store.transact(ctx, "supersede the previous run", ops...)
	if len(failed) > 0 {
		return false, l.Check(ctx, session)
	}
	return err == nil, err
}

// supersedeOps returns the operations that stop the run p on behalf of successor. They fail if a
// call has taken p's lock since p was read.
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
