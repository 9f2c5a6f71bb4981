package deploygroup

import (
	"cmp"
	"maps"
	"slices"
)

// These limits make a group fit into maxSize, even if every ID has the maximum length.
const (
	// If Group.Runs would exceed maxRuns, the group forgets an early rollback. If Group.Unended
	// would exceed maxUnended, the group forgets the oldest runs in that list. Each call reads the
	// records of the runs that remain in Group.Unended.
	maxRuns    = 16
	maxUnended = 64

	// Normally a group forgets the nodes that have left the catalog only after a run succeeds. If
	// it has more than maxChanges nodes, it forgets them without waiting for a success.
	maxChanges = 25_000

	// maxNamesSize limits the stored size of Group.Names, in bytes. It allows for several hundred
	// names. Any further nodes get aliases.
	maxNamesSize = 16 << 10
)

// A Run is what the record of an earlier run says about it.
type Run struct {
	ID           string
	IsSwept      bool // a sweep deleted the record's nodes, so the following fields are empty
	HasSucceeded bool

	Started  map[string]Change // by node name; omits the nodes that refused the job
	Excluded []string
}

// A History is what a call has learned about the runs that precede it.
type History struct {
	Group      Group    // as stored in Consul
	Newest     *Run     // nil if the group has no run, or its newest run is the call's own
	RolledBack *Run     // nil unless the call is a rollback
	Unended    []string // the runs whose commands may be running now, oldest first
	Recorded   []string // the names of the nodes in the records of all those runs
}

// A Catalog is what a call found in Consul's catalog.
type Catalog struct {
	Selected []string
	Listed   []string // all agents; empty if they are not known
}

// After returns the state that the group will have once the run with the given ID is accepted.
//
// A call needs to know the changed nodes before it can select its own nodes. For that purpose it
// passes the zero Catalog, because it has no selection yet.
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
		// The run that is being rolled back was not in the group. Add it as the newest deploy.
		changed.forgetResolved()
		changed.add(h.RolledBack)
		runs = []string{h.RolledBack.ID}
	}

	followsSuccess := h.RolledBack == nil && h.Newest != nil && h.Newest.HasSucceeded
	if len(catalog.Listed) > 0 && (followsSuccess || len(changed) > maxChanges) {
		changed.keepOnly(catalog.Listed)
	}

	if len(runs) == maxRuns {
		runs = slices.Delete(runs, 2, 3) // keep the deploy, and the rollback that superseded it
	}
	numForgotten := max(0, len(h.Unended)-maxUnended)
	return Group{
		Runs:    append(runs, id),
		Unended: h.Unended[numForgotten:],
		Changed: changed,
		Names:   h.namesToStore(changed, catalog),
	}
}

// changesAfterNewest returns the stored changes, updated with what the newest run did.
func (h History) changesAfterNewest(catalog Catalog) Changes {
	changed := make(Changes)
	if h.Newest == nil {
		return changed
	}

	// Nothing is known about a swept run, which may have changed or repaired any node. So discard
	// the stored changes, and treat every selected node as changed but not suspect.
	if h.Newest.IsSwept {
		for _, name := range catalog.Selected {
			changed[hashOf(name)] = Change{}
		}
		return changed
	}

	maps.Copy(changed, h.Group.Changed)
	changed.add(h.Newest)

	// If the newest run is being rolled back, its release is bad, so that run resolves nothing even
	// if it succeeded.
	isRolledBack := h.RolledBack != nil && h.RolledBack.ID == h.Newest.ID
	if h.Newest.HasSucceeded && !isRolledBack {
		changed.resolve(slices.Collect(maps.Keys(h.Newest.Started)))
		changed.resolve(h.Newest.Excluded)
	}

	// A rollback usually gives no tag, but the next attempt at it needs the deploys' tags for its pools.
	isNextAttempt := h.RolledBack != nil && !isRolledBack && h.Group.IsCurrent(h.RolledBack.ID)
	if isNextAttempt {
		changed.keepTagsOf(h.Group.Changed)
	}
	return changed
}

// add adds the nodes that run started.
func (c Changes) add(run *Run) {
	for name, change := range run.Started {
		// Keep the earliest count of passing instances. This run's count reflects a bad release,
		// which may have removed or added instances.
		if earlier := c.Of(name); earlier.Passing > 0 && earlier.CountsAlike(change.Instances) {
			change.Passing = earlier.Passing
		}
		c[hashOf(name)] = change
	}
}

// keepTagsOf gives each change the tag that its node has in earlier, if any.
func (c Changes) keepTagsOf(earlier Changes) {
	for hash, change := range c {
		change.Tag = cmp.Or(earlier[hash].Tag, change.Tag)
		c[hash] = change
	}
}

// resolve marks the changes of the named nodes as resolved. It ignores nodes that have no change.
func (c Changes) resolve(names []string) {
	for _, name := range names {
		if change, isChanged := c[hashOf(name)]; isChanged {
			change.IsResolved = true
			c[hashOf(name)] = change
		}
	}
}
