package targets

import (
	"cmp"
	"regexp"
	"slices"

	"github.com/consulexec/consulexec/internal/catalog"
	"github.com/consulexec/consulexec/internal/deploygroup"
	"github.com/consulexec/consulexec/internal/nodes"
	"github.com/consulexec/consulexec/internal/recordstore"
	"github.com/consulexec/consulexec/internal/rollout"
	"github.com/consulexec/consulexec/internal/settings"
)

// earlierRuns describes how a call's predecessors affect its nodes. The predecessors are the earlier
// runs that the call takes over from; see [recordstore.Succession]. Until [Finder.After] is called,
// only cfg is set.
//
// A node is "changed" if an earlier run in the deploy group may have left a bad release on it. It is
// also a "suspect" if the node did not succeed the last time it was started. See "Deploy groups" in
// docs/ids-and-rollouts.md.
type earlierRuns struct {
	cfg          *settings.Settings
	changed      deploygroup.Changes
	wasChanged   deploygroup.Changes // when the newest run began
	knownNames   []string            // see deploygroup.History.Names
	predecessors []*recordstore.Predecessor
	rolledBack   *recordstore.Predecessor // or nil
	failed       map[string]bool          // the nodes on which a predecessor failed

	// unended maps the name of a node to the ID of a run whose command may still be running there.
	unended map[string]string
}

// After returns a Finder that takes the call's predecessors into account. The Finder assumes that
// their commands will end.
func (f Finder) After(s *recordstore.Succession) Finder {
	f.earlier = earlierRuns{
		cfg:          f.cfg,
		changed:      s.History.After(f.cfg.ID, deploygroup.Catalog{}).Changed,
		wasChanged:   s.History.Group.Changed,
		knownNames:   s.History.Names(),
		predecessors: s.Predecessors,
		rolledBack:   s.RolledBack,
		failed:       make(map[string]bool),
	}
	for _, p := range s.Predecessors {
		for _, n := range p.AckedNodes() {
			if n.State() == nodes.StateFailed {
				f.earlier.failed[n.Name] = true
			}
		}
	}
	return f
}

// AfterAwaiting is like After, but is for a call that has already waited for its predecessors'
// commands. If such a command may still be running on a node, it could overwrite this call's
// release, so the Finder reports the node as down.
func (f Finder) AfterAwaiting(s *recordstore.Succession) Finder {
	f = f.After(s)
	f.earlier.unended = make(map[string]string)
	for _, p := range s.Predecessors {
		for _, n := range p.Unended() {
			f.earlier.unended[n.Name] = p.ID
		}
	}
	return f
}

// vouchFor reports whether a predecessor's record shows that this exact name is not a typo. This
// lets a retry keep excluding a machine that no longer exists.
func (e earlierRuns) vouchFor(name string) bool {
	vouches := func(p *recordstore.Predecessor) bool { return p.VouchesFor(name) }
	return slices.ContainsFunc(e.predecessors, vouches)
}

// isSuspect reports whether an earlier run may have broken, drained or deregistered the service on a node.
func (e earlierRuns) isSuspect(name string) bool {
	change := e.changed.Of(name)
	return change.IsSuspect && change.AreOf(e.cfg.Service)
}

// hasFailed reports whether a node is a suspect on which a predecessor failed.
func (e earlierRuns) hasFailed(name string) bool {
	return e.failed[name] && e.isSuspect(name)
}

// countsAlike reports whether this call counts the same instances for health as the call that changed
// the node, that is, whether both use the same service and the same expression for instance IDs.
func (e earlierRuns) countsAlike(name string) bool {
	own := deploygroup.Instances{Service: e.cfg.Service, IDs: textOf(e.cfg.InstanceIDs)}
	return e.changed.Of(name).CountsAlike(own)
}

// waiverOf returns a waiver that lets a suspect match even if it has lost the instances by which it
// was selected.
func (e earlierRuns) waiverOf(name string) catalog.Waiver {
	if !e.isSuspect(name) || e.cfg.Service == "" {
		return catalog.Waiver{}
	}

	tag := cmp.Or(e.cfg.Filter.Tag, e.cfg.ServiceTag)
	return catalog.Waiver{
		ServiceName: true,
		ServiceID:   e.countsAlike(name),
		LostTag:     e.changed.Of(name).Tag == textOf(tag),
	}
}

// minPassing returns how many passing instances a node must regain to be healthy. Without this
// minimum, a release that lost an instance on its canary would pass on the second attempt.
func (e earlierRuns) minPassing(name string) int {
	if e.countsAlike(name) && (e.isSuspect(name) || e.rolledBack != nil) {
		return e.changed.Of(name).Passing
	}
	return 0
}

// hadCheck reports whether a node is a suspect that had a quick check of the service before it became
// changed. The earlier run may have removed that check, and the node must regain one to be healthy.
//
// It also applies if the node was such a suspect until the newest run. A rollback, or a deploy that
// excludes the node, resolves a suspect without restoring its check.
func (e earlierRuns) hadCheck(name string) bool {
	mayHaveLostIt := func(change deploygroup.Change) bool {
		return change.IsSuspect && change.AreOf(e.cfg.Service) && change.HadCheck
	}
	return e.cfg.Service != "" && (mayHaveLostIt(e.changed.Of(name)) || mayHaveLostIt(e.wasChanged.Of(name)))
}

// servicesOf returns the value for [rollout.Terms.OldServices].
func (e earlierRuns) servicesOf(name string) *rollout.Services {
	if e.rolledBack == nil {
		return nil
	}
	return e.rolledBack.ServicesForRollback(name)
}

// unverified returns the value for [rollout.Selection.Unverified].
func (e earlierRuns) unverified() map[string]rollout.Services {
	if e.rolledBack == nil || !e.cfg.WatchesServices() {
		return nil
	}
	return e.rolledBack.UnverifiedServices()
}

// suspectProviders returns the suspects that the floor treats as nodes of the service, even if they
// have lost the service.
func (e earlierRuns) suspectProviders(agents catalog.Agents) []string {
	var names []string
	for name := range agents {
		if e.isSuspect(name) && e.countsAlike(name) && !e.cfg.IsExcluded(name) {
			names = append(names, name)
		}
	}
	return names
}

// textOf returns the text of an expression, or "" for nil.
func textOf(re *regexp.Regexp) string {
	if re == nil {
		return ""
	}
	return re.String()
}
