package recordsync

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/consulexec/consulexec/internal/catalog"
	"github.com/consulexec/consulexec/internal/consul"
	"github.com/consulexec/consulexec/internal/explain"
	"github.com/consulexec/consulexec/internal/nodes"
	"github.com/consulexec/consulexec/internal/recordstore"
	"github.com/consulexec/consulexec/internal/rollout"
	"github.com/consulexec/consulexec/internal/settings"
)

// A restorer applies the contents of a record to the nodes of one call. It never changes the record.
type restorer struct {
	cfg     *settings.Settings
	client  *consul.Client
	nodes   *nodes.Set
	rollout *rollout.Rollout
	record  *recordstore.Contents // in a Recorder, each read replaces the contents in place

	named    map[recordstore.NodeKey]bool // the names in WithNodes
	excluded map[string]bool              // the names in WithoutNodes

	agents      catalog.Agents // what the catalog said at the start of the call, or nil
	hasRestored bool           // the record's results have been applied to the nodes
}

func newRestorer(cfg *settings.Settings, client *consul.Client, rollout *rollout.Rollout) restorer {
	r := restorer{
		cfg:      cfg,
		client:   client,
		nodes:    rollout.Nodes(),
		rollout:  rollout,
		named:    make(map[recordstore.NodeKey]bool),
		excluded: make(map[string]bool),
	}
	for _, name := range cfg.Names {
		r.named[recordstore.KeyOf(name)] = true
	}
	for _, name := range cfg.Without {
		r.excluded[name] = true
	}
	return r
}

// Knows reports whether any call has selected, excluded or started the node with this name.
func (r *restorer) Knows(name string) bool { return r.record.Knows(name) }

// Started returns the nodes that have acknowledged the command in any call, in the form that Status
// reports.
func (r *restorer) Started() []*nodes.Node { return r.record.AckedNodes() }

// IsOutcomeOpen reports whether a node that has started may still report how its command ended.
func (r *restorer) IsOutcomeOpen(name string) bool {
	return !r.record.Acked[recordstore.KeyOf(name)].Outcome.IsFinal()
}

// IsStopped reports whether the call has seen that the run is stopped or superseded.
func (r *restorer) IsStopped() bool { return r.record.IsStopped() }

// StoppedError returns the error for a call whose ID is stopped, or nil if the call has seen no
// stop mark. The error says who stopped the run and why, or which run superseded it.
func (r *restorer) StoppedError() error {
	mark := r.record.StoppedBy
	if mark == nil {
		return nil
	}

	superseded := supersededError(r.cfg.ID, string(mark.Successor), "repeated")
	if mark.IsImplicit {
		return explain.Reword(superseded.Error(), errors.Join(recordstore.ErrStopped, superseded))
	}

	at := mark.At.Local().Format(time.DateTime)
	err := fmt.Errorf("%w by %s at %s", recordstore.ErrStopped, mark.User, at)
	if mark.Reason != "" {
		err = fmt.Errorf("%w (%s)", err, mark.Reason)
	}
	if len(mark.Successor) > 0 {
		err = fmt.Errorf("%w; %w", err, superseded)
	}
	return err
}

// isExcluded reports whether the call's WithoutNodes contains exactly this name.
func (r *restorer) isExcluded(name string) bool {
	return r.excluded[name]
}

// isMember reports whether the recorded node with this name belongs in the call's Result.
func (r *restorer) isMember(name string) bool {
	isNamed := r.cfg.Names == nil || r.named[recordstore.KeyOf(name)]
	return isNamed && !r.isExcluded(name)
}

// recordedNodes returns the nodes that have acknowledged the command, keyed by the names that this
// call uses for them.
func (r *restorer) recordedNodes() map[string]recordstore.Node {
	// The record may spell a name as the node's agent does, which can differ from the spelling of
	// the catalog or the caller.
	spelling := make(map[recordstore.NodeKey]string)
	for name := range r.agents {
		spelling[recordstore.KeyOf(name)] = name
	}
	for _, n := range r.nodes.All() {
		if !n.IsUnexpected() {
			spelling[recordstore.KeyOf(n.Name)] = n.Name
		}
	}

	recorded := make(map[string]recordstore.Node)
	for key, n := range r.record.Acked {
		recorded[cmp.Or(spelling[key], n.Name)] = n
	}
	return recorded
}

// outcomesOf converts the result of recordedNodes to a History. It leaves out the nodes' health,
// and which call started them.
func (r *restorer) outcomesOf(recorded map[string]recordstore.Node) rollout.History {
	history := nodes.History{
		Members:     make(map[string]nodes.Outcome),
		Outsiders:   make(map[string]nodes.Outcome),
		WrittenOff:  make(map[string]nodes.Outcome),
		Unreachable: make(map[string]bool),
		Stopped:     r.IsStopped(),
	}

	// r.agents dates from the start of the call, so trust it only for the first restore. A later
	// restore follows a wait or the loss of a session, after which r.agents is out of date.
	knowsHealth := r.agents != nil && !r.hasRestored

	for name, n := range recorded {
		history.Unreachable[name] = knowsHealth && !r.agents.IsAlive(name)
		switch {
		case r.isMember(name):
			history.Members[name] = n.Outcome
		case r.isExcluded(name):
			history.WrittenOff[name] = n.Outcome
		default:
			history.Outsiders[name] = n.Outcome
		}
	}

	// Two nodes whose names have the same [recordstore.NodeKey], such as WEB-1 and web-1, share one
	// entry in the record. Apply the entry to both, so that neither runs the command twice.
	for _, n := range r.nodes.Members() {
		entry, hasAcked := r.record.Acked[recordstore.KeyOf(n.Name)]
		if hasAcked && !n.IsUnexpected() {
			history.Members[n.Name] = entry.Outcome
		}
	}
	return rollout.History{Nodes: history, Progress: r.record.Progress()}
}

// RestoreHealth copies the recorded health of each node to the node. It is for calls that do not
// judge health themselves: calls of OutputOf, and calls with a stopped ID.
func (r *restorer) RestoreHealth() {
	for _, n := range r.nodes.Members() {
		recorded := r.record.Acked[recordstore.KeyOf(n.Name)]
		n.RestoreHealth(r.record.HealthOf(recorded))
	}
}

// Targets returns the names that EventTargets reports. These are all members of the Result, except
// for nodes that are down and have not run the command.
func (r *restorer) Targets() []string {
	var names []string
	for _, n := range r.nodes.Members() {
		if n.Phase != nodes.Down {
			names = append(names, n.Name)
		}
	}
	return names
}

// Uncontacted returns the nodes of a stopped run that Status reports but that are not members of
// this call: the nodes that never started, and the nodes that the call excludes. It returns nil if
// the call has not yet taken the lock and restored its nodes.
func (r *restorer) Uncontacted() []*nodes.Node {
	if !r.hasRestored {
		return nil
	}

	isMember := make(map[string]bool)
	for _, n := range r.nodes.Members() {
		isMember[n.Name] = true
	}

	status := recordstore.Status{Nodes: r.record.Nodes()}
	status.Conclude()
	return slices.DeleteFunc(status.Nodes, func(n *nodes.Node) bool { return isMember[n.Name] })
}
