package targets

import (
	"cmp"
	"regexp"
	"slices"

	"github.com/consulexec/consulexec/internal/catalog"
	"github.com/consulexec/consulexec/internal/deploygroup"
	"github.com/consulexec/consulexec/internal/nodes"
	"github.com/consulexec/consulexec/internal/recordstore"
	"github.com/consulexec/consulexec/internal/settings"
)

// earlierRuns says what the predecessors of a call mean for its nodes. Without any, only cfg is set.
type earlierRuns struct {
	cfg          *settings.Settings
	changed      deploygroup.Changes
	predecessors []*recordstore.Predecessor
	rolledBack   *recordstore.Predecessor // or nil
	failed       map[string]bool          // the nodes on which a predecessor has failed

	// unended has the ID of the run whose command may still be running on a node, by the node's name.
	unended map[string]string
}

// After returns a Finder that knows the call's predecessors, and assumes that their commands will end.
func (f Finder) After(s *recordstore.Succession) Finder {
	f.earlier = earlierRuns{
		cfg:          f.cfg,
		changed:      s.History.After(f.cfg.ID, deploygroup.Catalog{}).Changed,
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

// AfterAwaiting is After for a call that has waited for those commands. The nodes on which one may still be
// running are down, because it could overwrite this call's release.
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

// vouchFor reports whether exactly this name is no typo. A retry can so keep excluding a machine that is
// gone.
func (e earlierRuns) vouchFor(name string) bool {
	vouches := func(p *recordstore.Predecessor) bool { return p.VouchesFor(name) }
	return slices.ContainsFunc(e.predecessors, vouches)
}

// isSuspect reports whether an earlier run may have broken, drained or deregistered the service on a node.
func (e earlierRuns) isSuspect(name string) bool {
	change := e.changed.Of(name)
	return change.IsSuspect && change.Service == e.cfg.Service
}

// hasFailed reports whether a node is a suspect on which a predecessor has failed.
func (e earlierRuns) hasFailed(name string) bool {
	return e.failed[name] && e.isSuspect(name)
}

// countsAlike reports whether the call counts the same instances as the one that has changed a node.
func (e earlierRuns) countsAlike(name string) bool {
	own := deploygroup.Instances{Service: e.cfg.Service, IDs: textOf(e.cfg.InstanceIDs)}
	return e.changed.Of(name).Instances == own
}

// waiverOf lets a suspect match although it has lost the instances by which it was selected.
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

// minPassing returns how many instances a node has to get back. Otherwise a release that has cost its canary
// an instance would pass the second time.
func (e earlierRuns) minPassing(name string) int {
	if e.countsAlike(name) && (e.isSuspect(name) || e.rolledBack != nil) {
		return e.changed.Of(name).Passing
	}
	return 0
}

// suspectProviders returns the suspects that belong to the service for the floor, even if they have lost it.
func (e earlierRuns) suspectProviders(agents catalog.Agents) []string {
	var names []string
	for name := range agents {
		if e.isSuspect(name) && e.countsAlike(name) && !slices.Contains(e.cfg.Without, name) {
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
