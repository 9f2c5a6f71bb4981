package recordstore

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec/internal/consul"
	"github.com/consulexec/consulexec/internal/deploygroup"
	"github.com/consulexec/consulexec/internal/nodes"
)

// A Predecessor is an earlier run, as one read of its record has found it. That record need not exist.
type Predecessor struct {
	ID     string
	record *Record
}

// ReadPredecessor reads the record of another run, without its lock.
func ReadPredecessor(ctx context.Context, client *consul.Client, prefix, id string) (*Predecessor, error) {
	record := New(client, Call{Prefix: prefix, ID: id})
	if err := record.Peek(ctx); err != nil {
		return nil, err
	}
	if record.hasLostHead() {
		return nil, record.damaged("it has no head")
	}
	return &Predecessor{ID: id, record: record}, nil
}

// How far the run has got.

// IsAtWork reports whether a call holds the lock, or waits without it and may continue. A call sets its
// gate mark before it gives up the lock and removes it after it has the lock again, so one read is enough.
func (p *Predecessor) IsAtWork() bool {
	isWaiting := p.record.othersWait.For != "" && p.record.StoppedBy == nil
	return p.record.IsLocked() || isWaiting
}

// RunAtWork returns whose call that is: the ID of this run, or of another that waits for its commands.
func (p *Predecessor) RunAtWork() string { return cmp.Or(p.record.awaitedBy(), p.ID) }

// IsStillAtWork is IsAtWork by a new read, whose size does not depend on the number of nodes. It may be
// stale.
func (p *Predecessor) IsStillAtWork(ctx context.Context) (bool, error) {
	s := p.record.store
	trees := []string{s.key(lockKey), s.key(gatesFolder), s.key(stopKey)}
	pairs, err := lister{index: s}.readTrees(ctx, trees)
	if err != nil {
		return false, err
	}

	now := Predecessor{record: &Record{store: s}}
	if err := now.record.parseKeys(pairs); err != nil {
		return false, err
	}
	return now.IsAtWork(), nil
}

// IsStopped reports whether the run is stopped or superseded.
func (p *Predecessor) IsStopped() bool { return p.record.StoppedBy != nil }

// IsUnfinished reports whether the run has neither succeeded nor been stopped.
func (p *Predecessor) IsUnfinished() bool {
	counts := p.record.count()
	if p.isSwept() {
		counts = p.record.summary.Counts
	}
	return p.record.StoppedBy == nil && !counts.haveAllSucceeded()
}

func (p *Predecessor) isSwept() bool {
	return p.record.headIndex == 0 || p.record.foundHead.isTombstone()
}

// successor returns the ID of the run that has superseded this one, or "".
func (p *Predecessor) successor() string {
	if p.record.StoppedBy == nil {
		return ""
	}
	return string(p.record.StoppedBy.Successor)
}

// IsUnchangedFrom reports whether another read is of the same run, and has as many nodes in each state.
func (p *Predecessor) IsUnchangedFrom(earlier *Predecessor) bool {
	return p.ID == earlier.ID && maps.Equal(p.record.count(), earlier.record.count())
}

// Unended returns the nodes on which processes of the command may be running, in no particular order.
func (p *Predecessor) Unended() []Node {
	var unended []Node
	for _, n := range p.record.Acked {
		if n.Outcome.Node(n.Name).MayRun() || n.Outcome.Reasons.Has(nodes.Survivors) {
			unended = append(unended, n)
		}
	}
	return unended
}

// Its nodes and options.

// CheckHasNodes returns the error that [Record.PeekAtNodes] would.
func (p *Predecessor) CheckHasNodes() error { return p.record.checkHasNodes() }

// Nodes is [Record.Nodes].
func (p *Predecessor) Nodes() []*nodes.Node { return p.record.Nodes() }

// Dropped returns the nodes that a call has selected, and that the run has then done without, as WithoutDown
// does. They have not started, and no call has excluded them.
func (p *Predecessor) Dropped() []string {
	var names []string
	for name, t := range p.record.targets.byName {
		if t.WasListed && len(t.Selections) == 0 && !t.WasExcluded && !p.HasAcked(name) {
			names = append(names, name)
		}
	}
	return names
}

// HasAcked is [Record.HasAcked].
func (p *Predecessor) HasAcked(name string) bool { return p.record.HasAcked(name) }

// Knows is [Record.Knows].
func (p *Predecessor) Knows(name string) bool { return p.record.Knows(name) }

// VouchesFor reports whether the run shows that exactly this name is no typo.
func (p *Predecessor) VouchesFor(name string) bool {
	r := p.record
	return r.WasListed(name) || r.WasExcluded(name) || r.Acked[KeyOf(name)].Name == name
}

// HasSelectedWith reports whether a call in which an option had this value has selected the node.
func (p *Predecessor) HasSelectedWith(name, option, value string) bool {
	r := p.record
	if n, hasAcked := r.Acked[KeyOf(name)]; hasAcked && r.calls[n.call].valueOf(option) == value {
		return true
	}

	t := r.targets.byName[name]
	if t == nil {
		return false
	}
	for _, call := range r.calls {
		if call.valueOf(option) == value && slices.Contains(t.Selections, call.Selection) {
			return true
		}
	}
	return false
}

// HasStartedWith reports whether a call with this expression for instances has started a node.
func (p *Predecessor) HasStartedWith(instanceIDs string) bool {
	for _, n := range p.record.Acked {
		if p.record.calls[n.call].InstanceIDs == instanceIDs {
			return true
		}
	}
	return false
}

// Groups is [Record.Groups].
func (p *Predecessor) Groups() []string { return p.record.Groups() }

// MissingInRollback is [Record.MissingSafeguards] for the options of a rollback of this run.
func (p *Predecessor) MissingInRollback(options []Option) []Option {
	return p.record.calls.missingIn(options, limits)
}

// Superseding it.

// run returns what the group has to learn of the run. It returns nil if p is nil.
func (p *Predecessor) run() *deploygroup.Run {
	if p == nil {
		return nil
	}

	r := p.record
	run := &deploygroup.Run{
		ID:           p.ID,
		IsSwept:      p.isSwept(),
		HasSucceeded: r.HasSucceeded(),
		Started:      make(map[string]deploygroup.Change),
	}
	for _, n := range r.AckedNodes() {
		if !n.HasRefused() {
			run.Started[n.Name] = p.changeOf(n)
		}
	}
	for name, t := range r.targets.byName {
		if t.WasExcluded {
			run.Excluded = append(run.Excluded, name)
		}
	}
	return run
}

// changeOf returns how the run has left a node that it has started.
func (p *Predecessor) changeOf(n *nodes.Node) deploygroup.Change {
	r := p.record
	call := r.calls[r.Acked[KeyOf(n.Name)].call]

	change := deploygroup.Change{
		Instances: deploygroup.Instances{Service: call.Service, IDs: call.InstanceIDs},
		Tag:       call.valueOf("WithTagRegexp"),
		IsSuspect: n.State() != nodes.StateSucceeded,
	}
	if t := r.targets.byName[n.Name]; t != nil {
		change.Passing = t.Baseline.Passing
	}
	return change
}

// supersedeOps returns the operations that stop the run for a successor, provided that no call has taken its
// lock since it was read.
func (p *Predecessor) supersedeOps(successor Call) []*api.KVTxnOp {
	r := p.record
	ops := []*api.KVTxnOp{r.checkHead(), r.checkUnchanged()}
	if r.headIndex == 0 {
		return ops
	}

	mark := StopMark{User: successor.User, At: time.Now(), IsImplicit: true}
	if r.StoppedBy != nil && isPlausible(r.StoppedBy.At) {
		mark = *r.StoppedBy
	}
	mark.Successor = []byte(successor.ID)

	key := r.store.key(stopKey)
	return append(ops, &api.KVTxnOp{Verb: api.KVCAS, Key: key, Value: marshal(mark), Index: r.stopIndex})
}
