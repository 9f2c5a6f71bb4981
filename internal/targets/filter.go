package targets

import (
	"errors"
	"slices"
	"sync"

	"github.com/consulexec/consulexec/internal/catalog"
	"github.com/consulexec/consulexec/internal/explain"
	"github.com/consulexec/consulexec/internal/filter"
	"github.com/consulexec/consulexec/internal/nodes"
	"github.com/consulexec/consulexec/internal/recordstore"
	"github.com/consulexec/consulexec/internal/rollout"
)

// This file deals with the nodes that pass all other selectors, but for which WithFilter has no
// answer; see [catalog.Doubt]. None of them may start. A node is "undecided" if the reason is a key
// that it lacks, and "unsynced" if the catalog has none of its metadata.

// An undecidedNode would be selected only if a negative comparison counted as true for a missing key.
type undecidedNode struct {
	name      string
	keys      []filter.Key // see catalog.Doubt.MissingKeys
	isAwaited bool         // the node already belongs to the run, and so is no reason to refuse it
}

// standingIn returns a function that tells a node's standing in the call's own run.
func (f Finder) standingIn(record Record) func(name string) catalog.Standing {
	standings := sync.OnceValue(func() map[recordstore.NodeKey]catalog.Standing {
		contents := record()
		all := make(map[recordstore.NodeKey]catalog.Standing)
		for _, name := range contents.Members() {
			key := recordstore.KeyOf(name)
			all[key] = max(all[key], f.standingOfMember(contents, name))
		}
		return all
	})
	return func(name string) catalog.Standing { return standings()[recordstore.KeyOf(name)] }
}

func (f Finder) standingOfMember(record *recordstore.Contents, name string) catalog.Standing {
	switch {
	case !record.HasAcked(name) && !record.WasListed(name):
		return catalog.Awaited
	case record.HasSelectedWith(name, "WithFilter", f.cfg.CatalogFilter):
		return catalog.SelectedAlike
	default:
		return catalog.Selected
	}
}

// takeDoubtful removes the nodes in found.Doubts from those that the call would start or report as
// down, and returns their sorted names.
func (f Finder) takeDoubtful(found catalog.Nodes) (rest catalog.Nodes, doubtful []string) {
	take := func(name string) bool {
		_, isDoubtful := found.Doubts[name]
		if isDoubtful {
			doubtful = append(doubtful, name)
		}
		return isDoubtful
	}

	found.Names = slices.DeleteFunc(found.Names, take)
	found.Down = slices.DeleteFunc(found.Down, func(down catalog.DownNode) bool { return take(down.Name) })
	if f.cfg.NamesItsNodes() { // only then does a node without the service count as down
		found.WithoutService = slices.DeleteFunc(found.WithoutService, take)
	}
	slices.Sort(doubtful)
	return found, doubtful
}

// addDoubtful adds the nodes that takeDoubtful returned to found.
func (f Finder) addDoubtful(
	found *Found, names []string, doubts map[string]catalog.Doubt, standingOf func(string) catalog.Standing,
) {
	for _, name := range names {
		doubt := doubts[name]
		switch {
		case !found.Agents.IsAlive(name) && f.cfg.DownPolicy() != rollout.ReportDown:
			f.AddDown(found, name, nodes.AgentDown) // WithoutDown leaves it out, whatever the filter means
		case doubt.IsUnsynced():
			f.AddDown(found, name, nodes.NotSynced) // it may match, and it may never sync
		default:
			isAwaited := standingOf(name) >= catalog.Awaited
			node := undecidedNode{name: name, keys: doubt.MissingKeys, isAwaited: isAwaited}
			found.undecided = append(found.undecided, node)
		}
	}
}

// reportUndecided fails if a new run has an undecided node. A run that has started nodes must be able to
// finish, and a stopped run has commands to kill, so these report such nodes as down.
func (f Finder) reportUndecided(found Found, record Record) (Found, error) {
	undecided := found.undecided
	found.undecided = nil

	isAwaited := func(n undecidedNode) bool { return n.isAwaited }
	if others := slices.DeleteFunc(slices.Clone(undecided), isAwaited); len(others) > 0 {
		if isNew := len(record().Acked) == 0 && !record().IsStopped(); isNew {
			return Found{}, f.undecidedError(others)
		}
	}

	for _, n := range undecided {
		reason := nodes.Reason{Code: nodes.MissingKey, Detail: n.keys[0].Name}
		f.addDown(&found, nodes.NewDown(n.name, nodes.Reasons{reason}))
	}
	return found, nil
}

// undecidedError returns the error that refuses a run. The catalog's state causes it, so it is not an
// error of the option.
func (f Finder) undecidedError(undecided []undecidedNode) error {
	var names []string
	isMissing := make(map[filter.Key]bool)
	for _, n := range undecided {
		names = append(names, n.name)
		for _, key := range n.keys {
			isMissing[key] = true
		}
	}

	parsed := filter.Parse(f.cfg.CatalogFilter)
	keys := slices.DeleteFunc(parsed.NegatedKeys(), func(key filter.Key) bool { return !isMissing[key] })
	return errors.New(explain.MissingKeys(f.cfg.Style, parsed, keys, names))
}
