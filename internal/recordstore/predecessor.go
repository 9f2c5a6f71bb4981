package recordstore

import (
	"cmp"
	"maps"
	"slices"

	"github.com/consulexec/consulexec/internal/deploygroup"
	"github.com/consulexec/consulexec/internal/nodes"
)

// A Predecessor is an earlier run, as one read of its record has found it. That record need not exist.
type Predecessor struct {
	ID string
	*Contents
}

// How far the run has got.

// RunAtWork returns whose call is at work: the ID of this run, or of another that waits for its commands.
func (p *Predecessor) RunAtWork() string { return cmp.Or(p.lock.awaitedBy(), p.ID) }

// IsUnfinished reports whether the run has neither succeeded nor been stopped.
func (p *Predecessor) IsUnfinished() bool {
	return !p.IsStopped() && !p.count().haveAllSucceeded()
}

func (p *Predecessor) isSwept() bool {
	return p.headIndex == 0 || p.Head.isTombstone()
}

// successor returns the ID of the run that has superseded this one, or "".
func (p *Predecessor) successor() string {
	if p.StoppedBy == nil {
		return ""
	}
	return string(p.StoppedBy.Successor)
}

// IsUnchangedFrom reports whether another read is of the same run, and has as many nodes in each state.
func (p *Predecessor) IsUnchangedFrom(earlier *Predecessor) bool {
	return p.ID == earlier.ID && maps.Equal(p.count(), earlier.count())
}

// Unended returns the nodes on which processes of the command may be running, in no particular order.
func (p *Predecessor) Unended() []Node {
	var unended []Node
	for _, n := range p.Acked {
		if n.Outcome.Node(n.Name).MayRun() || n.Outcome.Reasons.Has(nodes.Survivors) {
			unended = append(unended, n)
		}
	}
	return unended
}

// Its nodes and options.

// Dropped returns the nodes that a call has selected, and that the run has then done without, as WithoutDown
// does. They have not started, and no call has excluded them.
func (p *Predecessor) Dropped() []string {
	var names []string
	for name, t := range p.targets.byName {
		if t.WasListed && len(t.Selections) == 0 && !t.WasExcluded && !p.HasAcked(name) {
			names = append(names, name)
		}
	}
	return names
}

// IsForAllOf reports whether a call was a rollout to all nodes of a service.
func (p *Predecessor) IsForAllOf(service string) bool {
	for _, call := range p.calls {
		if call.Service == service && call.isForWholeService() {
			return true
		}
	}
	return false
}

// Unknown returns those of the nodes that no call has selected, excluded or started, in any spelling.
func (p *Predecessor) Unknown(names []string) []string {
	isTarget := make(map[NodeKey]bool)
	for _, t := range p.targets.byName {
		isTarget[t.key] = true
	}

	isKnown := func(name string) bool { return isTarget[KeyOf(name)] || p.HasAcked(name) }
	return slices.DeleteFunc(slices.Clone(names), isKnown)
}

// VouchesFor reports whether the run shows that exactly this name is no typo.
func (p *Predecessor) VouchesFor(name string) bool {
	return p.WasListed(name) || p.WasExcluded(name) || p.Acked[KeyOf(name)].Name == name
}

// HasSelectedWith reports whether a call in which an option had this value has selected the node.
func (p *Predecessor) HasSelectedWith(name, option, value string) bool {
	if n, hasAcked := p.Acked[KeyOf(name)]; hasAcked && p.calls[n.call].valueOf(option) == value {
		return true
	}

	t := p.targets.byName[name]
	if t == nil {
		return false
	}
	for _, call := range p.calls {
		if call.valueOf(option) == value && slices.Contains(t.Selections, call.Selection) {
			return true
		}
	}
	return false
}

// HasStartedWith reports whether a call with this expression for instances has started a node.
func (p *Predecessor) HasStartedWith(instanceIDs string) bool {
	for _, n := range p.Acked {
		if p.calls[n.call].InstanceIDs == instanceIDs {
			return true
		}
	}
	return false
}

// MissingInRollback is [View.MissingSafeguards] for the options of a rollback of this run.
func (p *Predecessor) MissingInRollback(options []Option) []Option {
	needed := limits
	if p.calls.newest().waitsForHealth() {
		needed = append([]string{"WithService"}, limits...) // it says which checks count
	}
	return only(p.calls.missingIn(options), needed)
}

// What it means for its deploy group.

// run returns what the group has to learn of the run. It returns nil if p is nil.
func (p *Predecessor) run() *deploygroup.Run {
	if p == nil {
		return nil
	}

	run := &deploygroup.Run{
		ID:           p.ID,
		IsSwept:      p.isSwept(),
		HasSucceeded: p.HasSucceeded(),
		Started:      make(map[string]deploygroup.Change),
		Excluded:     p.Excluded(),
	}
	for _, n := range p.AckedNodes() {
		if !n.HasRefused() {
			run.Started[n.Name] = p.changeOf(n)
		}
	}
	return run
}

// changeOf returns how the run has left a node that it has started.
func (p *Predecessor) changeOf(n *nodes.Node) deploygroup.Change {
	call := p.calls[p.Acked[KeyOf(n.Name)].call]

	change := deploygroup.Change{
		Instances: deploygroup.Instances{Service: call.Service, IDs: call.InstanceIDs},
		Tag:       call.valueOf("WithTagRegexp"),
		IsSuspect: n.State() != nodes.StateSucceeded,
	}
	if t := p.targets.byName[n.Name]; t != nil {
		change.Passing = t.Baseline.Passing
	}
	return change
}
