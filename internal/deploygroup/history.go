package deploygroup

import (
	"maps"
	"slices"
)

// With these limits a group fits into maxSize, even if all IDs have their greatest length.
const (
	// Beyond maxRuns, a group forgets an early rollback. Beyond maxUnended, it forgets the oldest run
	// whose command may be running. Each call reads the records of those runs.
	maxRuns    = 16
	maxUnended = 64

	// Beyond maxChanges, a group forgets the nodes that have left the catalog, even without a success.
	maxChanges = 25_000
)

// A Run is what the record of an earlier run says about it.
type Run struct {
	ID           string
	IsSwept      bool // its record has no nodes any more, so the following fields are empty
	HasSucceeded bool

	Started  map[string]Change // by name, without the nodes that have refused the job
	Excluded []string
}

// A History is what a call has found out about the runs before it.
type History struct {
	Group      Group    // as it is stored
	Newest     *Run     // nil if the group has no run, or its newest is the call's own
	RolledBack *Run     // nil unless the call is a rollback
	Unended    []string // the runs whose commands may be running now, from the oldest on
}

// A Catalog is what a call has found in Consul's catalog.
type Catalog struct {
	Selected []string
	Listed   []string // all agents; empty if they are not known
}

// After returns the group as it is once the run with this ID has been accepted. A call needs its changed
// nodes in order to select any, and gives the zero Catalog until then.
func (h History) After(id string, catalog Catalog) Group {
	if h.Group.Newest() == id {
		return h.Group
	}

	changed := h.changesAfterNewest(catalog)
	var runs []string

	switch {
	case h.RolledBack == nil:
		changed.forgetResolved()
	case h.Group.IsCurrent(h.RolledBack.ID):
		runs = slices.Clone(h.Group.Runs)
	default:
		// That run was not in the group. It enters it as the newest deploy.
		changed.forgetResolved()
		changed.add(h.RolledBack)
		runs = []string{h.RolledBack.ID}
	}

	followsSuccess := h.RolledBack == nil && h.Newest != nil && h.Newest.HasSucceeded
	if len(catalog.Listed) > 0 && (followsSuccess || len(changed) > maxChanges) {
		changed.keepOnly(catalog.Listed)
	}

	if len(runs) == maxRuns {
		runs = slices.Delete(runs, 2, 3) // the deploy stays, and the rollback that has superseded it
	}
	numForgotten := max(0, len(h.Unended)-maxUnended)
	return Group{Runs: append(runs, id), Unended: h.Unended[numForgotten:], Changed: changed}
}

// changesAfterNewest returns the stored changes together with the work of the newest run.
func (h History) changesAfterNewest(catalog Catalog) Changes {
	changed := make(Changes)
	if h.Newest == nil {
		return changed
	}

	// A run of which nothing is known may have changed or repaired any node.
	if h.Newest.IsSwept {
		for _, name := range catalog.Selected {
			changed[hashOf(name)] = Change{}
		}
		return changed
	}

	maps.Copy(changed, h.Group.Changed)
	changed.add(h.Newest)

	// Whoever rolls back a run has found its release bad, even if it has succeeded.
	isRolledBack := h.RolledBack != nil && h.RolledBack.ID == h.Newest.ID
	if h.Newest.HasSucceeded && !isRolledBack {
		changed.resolve(slices.Collect(maps.Keys(h.Newest.Started)))
		changed.resolve(h.Newest.Excluded)
	}
	return changed
}

// add adds the nodes that a run has started.
func (c Changes) add(run *Run) {
	for name, change := range run.Started {
		// The first count stays. The run has found only what a bad release had left, or added.
		if earlier := c.Of(name); earlier.Passing > 0 && earlier.Instances == change.Instances {
			change.Passing = earlier.Passing
		}
		c[hashOf(name)] = change
	}
}

// resolve marks those of the nodes as resolved that are changed.
func (c Changes) resolve(names []string) {
	for _, name := range names {
		if change, isChanged := c[hashOf(name)]; isChanged {
			change.IsResolved = true
			c[hashOf(name)] = change
		}
	}
}
