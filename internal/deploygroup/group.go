// Package deploygroup decides what a run inherits from the earlier runs of its deploy group: which nodes they
// have changed, and which of those are suspect. It does no I/O.
//
// Start with [History.After], in history.go. This file has the [Group], and format.go its stored form.
// Package recordstore reads and replaces that, and package targets applies it to the nodes of a call.
package deploygroup

import (
	"crypto/sha256"
	"maps"
	"slices"
	"strings"
)

// A Group is what the newest run of a deploy group has taken over from all earlier ones. It is written once
// for each run, so what that run has done itself is only in its record. The zero Group has had no run.
type Group struct {
	// Runs has the ID of the newest deploy, and then those of its rollbacks.
	Runs []string

	// Unended has the IDs of superseded runs whose commands may still be running, from the oldest on.
	Unended []string

	Changed Changes
}

// Newest returns the ID of the run that was accepted last, or "".
func (g Group) Newest() string {
	if len(g.Runs) == 0 {
		return ""
	}
	return g.Runs[len(g.Runs)-1]
}

// IsCurrent reports whether a run is the newest deploy, or one of its rollbacks.
func (g Group) IsCurrent(id string) bool {
	return slices.Contains(g.Runs, id)
}

// Instances says which instances count for the health of a node.
type Instances struct {
	Service string `json:",omitempty"` // of WithService, or empty
	IDs     string `json:",omitempty"` // of WithServiceIDRegexp, or empty for all
}

// A Change says how the last run to start a node has left it.
type Change struct {
	// These are from the call that has started the node.
	Instances
	Tag string `json:",omitempty"` // of WithTagRegexp, or empty

	// Passing is how many of those instances were passing before the node became changed.
	Passing int `json:",omitempty"`

	// IsSuspect says that the run has not succeeded there. The node's checks may not show that yet.
	IsSuspect bool `json:",omitempty"`

	// IsResolved says that a run which has started or excluded the node has succeeded. The entry is kept
	// until the next deploy, so that each attempt at a rollback has the same nodes.
	IsResolved bool `json:",omitempty"`
}

// A nameHash stands for the name of a node. The names of a large fleet would not fit into one key. Like
// Consul, it ignores case.
type nameHash [8]byte

func hashOf(name string) nameHash {
	sum := sha256.Sum256([]byte(strings.ToLower(name)))
	return nameHash(sum[:])
}

// Changes has the nodes on which an unsuccessful run may have left its release. It cannot list their names.
type Changes map[nameHash]Change

// Of returns the change of a node, or the zero value if it has none.
func (c Changes) Of(name string) Change {
	return c[hashOf(name)]
}

// Has reports whether a node has a change, even a resolved one.
func (c Changes) Has(name string) bool {
	_, exists := c[hashOf(name)]
	return exists
}

// LeftOut returns the unresolved nodes that are not covered. Those among the known names are sorted, and the
// others can only be counted.
func (c Changes) LeftOut(covered, known []string) (names []string, numUnknown int) {
	rest := maps.Clone(c)
	rest.forgetResolved()
	for _, name := range covered {
		delete(rest, hashOf(name))
	}

	for _, name := range known {
		if rest.Has(name) {
			names = append(names, name)
			delete(rest, hashOf(name))
		}
	}
	slices.Sort(names)
	return names, len(rest)
}

func (c Changes) forgetResolved() {
	maps.DeleteFunc(c, func(_ nameHash, change Change) bool { return change.IsResolved })
}

func (c Changes) keepOnly(names []string) {
	isKept := make(map[nameHash]bool, len(names))
	for _, name := range names {
		isKept[hashOf(name)] = true
	}
	maps.DeleteFunc(c, func(hash nameHash, _ Change) bool { return !isKept[hash] })
}
