package recordsync

import (
	"cmp"
	"slices"

	"github.com/consulexec/consulexec/internal/catalog"
	"github.com/consulexec/consulexec/internal/consul"
	"github.com/consulexec/consulexec/internal/nodes"
	"github.com/consulexec/consulexec/internal/recordstore"
	"github.com/consulexec/consulexec/internal/rollout"
	"github.com/consulexec/consulexec/internal/runsession"
	"github.com/consulexec/consulexec/internal/settings"
)

// A view is the record as one call sees it. It changes nothing.
type view struct {
	cfg     *settings.Settings
	client  *consul.Client
	nodes   *nodes.Set
	rollout *rollout.Rollout
	record  *recordstore.Record

	named    map[recordstore.NodeKey]bool // the names of WithNodes
	excluded map[string]bool              // the names of WithoutNodes

	// What the catalog said at the start of the call, or nil. See catalog.Nodes.
	agents    catalog.Agents
	providers catalog.Entries

	hasRestored bool // the nodes have the record's results
}

func newView(
	cfg *settings.Settings, sessions *runsession.Manager, rollout *rollout.Rollout, uuid string,
) view {
	v := view{
		cfg:      cfg,
		client:   sessions.Client,
		nodes:    rollout.Nodes(),
		rollout:  rollout,
		record:   recordstore.New(sessions.Client, callOf(cfg, uuid, sessions.OutageLimit)),
		named:    make(map[recordstore.NodeKey]bool),
		excluded: make(map[string]bool),
	}
	for _, name := range cfg.Names {
		v.named[recordstore.KeyOf(name)] = true
	}
	for _, name := range cfg.Without {
		v.excluded[name] = true
	}
	return v
}

// Head returns what the first call has set for all later ones.
func (v *view) Head() recordstore.Head { return v.record.Head }

// Knows reports whether any call has selected, excluded or started the node with this name.
func (v *view) Knows(name string) bool { return v.record.Knows(name) }

// Started returns the nodes that have acknowledged the command in any call, as Status has them.
func (v *view) Started() []*nodes.Node { return v.record.AckedNodes() }

// IsOutcomeOpen reports whether a node that has started may still report how its command has ended.
func (v *view) IsOutcomeOpen(name string) bool {
	return !v.record.Acked[recordstore.KeyOf(name)].Outcome.IsFinal()
}

// IsStopped reports whether the call has seen that the run is stopped or superseded.
func (v *view) IsStopped() bool { return v.record.StoppedBy != nil }

// isExcluded reports whether the call writes off the node with exactly this name.
func (v *view) isExcluded(name string) bool {
	return v.excluded[name]
}

// isMember reports whether the recorded node with this name belongs in the call's Result.
func (v *view) isMember(name string) bool {
	isNamed := v.cfg.Names == nil || v.named[recordstore.KeyOf(name)]
	return isNamed && !v.isExcluded(name)
}

// history returns what the record says about the nodes that have acknowledged the command.
func (v *view) history() rollout.History {
	// The record may spell a name as its agent does, and not as the catalog or the caller does.
	spelling := make(map[recordstore.NodeKey]string)
	for name := range v.agents {
		spelling[recordstore.KeyOf(name)] = name
	}
	for _, n := range v.nodes.All() {
		if !n.IsUnexpected() {
			spelling[recordstore.KeyOf(n.Name)] = n.Name
		}
	}

	history := nodes.History{
		Members:     make(map[string]nodes.Outcome),
		Outsiders:   make(map[string]nodes.Outcome),
		WrittenOff:  make(map[string]nodes.Outcome),
		Unreachable: make(map[string]bool),
		Judged:      make(map[string]bool),
		Own:         make(map[string]bool),
		Stopped:     v.IsStopped(),
	}
	health := make(map[string]rollout.HealthHistory)

	// After a gate or an outage, what the catalog said at the start is out of date.
	knowsHealth := v.agents != nil && !v.hasRestored

	for key, n := range v.record.Acked {
		name := cmp.Or(spelling[key], n.Name)
		history.Unreachable[name] = knowsHealth && !v.agents.IsAlive(name)
		history.Judged[name] = v.judges(name, n)
		health[name] = v.record.HealthHistoryOf(n)
		history.Own[name] = v.record.HasStarted(n)
		switch {
		case v.isMember(name):
			history.Members[name] = n.Outcome
		case v.isExcluded(name):
			history.WrittenOff[name] = n.Outcome
		default:
			history.Outsiders[name] = n.Outcome
		}
	}

	// Two nodes whose names differ only in spelling share one entry, and neither may run twice.
	for _, n := range v.nodes.Members() {
		recorded, hasAcked := v.record.Acked[recordstore.KeyOf(n.Name)]
		if hasAcked && !n.IsUnexpected() {
			history.Members[n.Name] = recorded.Outcome
		}
	}
	return rollout.History{Nodes: history, Health: health, Progress: v.record.Progress()}
}

// RestoreHealth tells the nodes what the record says about their health. It is for the calls that do not
// judge that themselves: those of OutputOf, and those with a stopped ID.
func (v *view) RestoreHealth() {
	for _, n := range v.nodes.Members() {
		recorded := v.record.Acked[recordstore.KeyOf(n.Name)]
		n.RestoreHealth(v.record.HealthOf(recorded))
	}
}

// judges reports whether the call waits for the health of a recorded node even if it does not select it.
// That is so if the node's call was for the same service. A call without one, such as that for a canary
// by name, counts as being for the services that the node has.
func (v *view) judges(name string, n recordstore.Node) bool {
	if v.cfg.MinHealthyTime == 0 {
		return false
	}
	service := v.record.ServiceOf(n)
	return service == v.cfg.Service || (service == "" && v.providers.Has(name))
}

// Targets returns the nodes of EventTargets: all members but those that are down and have not run
// the command.
func (v *view) Targets() []string {
	var names []string
	for _, n := range v.nodes.Members() {
		if n.Phase != nodes.Down {
			names = append(names, n.Name)
		}
	}
	return names
}

// Uncontacted returns the nodes of a stopped run that Status has and the call has not: those that have
// never started, and those that it has written off. It returns nil unless the call has had the lock.
func (v *view) Uncontacted() []*nodes.Node {
	if !v.hasRestored {
		return nil
	}

	isMember := make(map[string]bool)
	for _, n := range v.nodes.Members() {
		isMember[n.Name] = true
	}

	status := recordstore.Status{Nodes: v.record.Nodes()}
	status.Conclude()
	return slices.DeleteFunc(status.Nodes, func(n *nodes.Node) bool { return isMember[n.Name] })
}
