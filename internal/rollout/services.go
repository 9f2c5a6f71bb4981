package rollout

import (
	"cmp"
	"slices"

	"github.com/consulexec/consulexec/internal/checks"
)

// This file is for a run that waits for health without naming a service. Such a run watches all
// services on its nodes. The polls read those only for the nodes that need it, because all checks of
// a datacenter are about ten times as large as the checks of its nodes.

// A Need is what one service on a node had just before the node's batch, and so must have again.
type Need struct {
	Name string
	checks.Count

	// IsMixed is true if the service had instances both with and without a check. The latter did not
	// count, so they must not begin to count when the others deregister.
	IsMixed bool
}

func (n Need) key() checks.ServiceKey { return checks.ServiceKeyOf(n.Name) }

// isWatched reports whether the service was serving. If it was not, it cannot come back worse.
func (n Need) isWatched() bool { return n.Serving > 0 }

// countIn returns how many instances of the service count toward the need.
func (n Need) countIn(current checks.Services) checks.Count {
	service := current.Named(n.Name)
	if n.IsMixed {
		return service.Checked
	}
	return service.Count()
}

func (n Need) isMetBy(current checks.Services) bool {
	count := n.countIn(current)
	return count.Passing >= n.Passing && count.Serving >= n.Serving
}

// Services completes the [Baseline] of a node if the run watches all services.
type Services struct {
	Needs []Need // one for each service, watched or not; never modified in place

	// IsAtGate is true once a gate was about to be asked about the node, in any call. The gate may have
	// drained services, which have to come back, so no later answer lowers a need.
	IsAtGate bool

	// IsVerified is true once a wait has found the node healthy. Needs then only says for which nodes
	// this one is a canary, which services can die late (see late.go), and what a rollback watches.
	IsVerified bool
}

// Equal reports whether s and other are the same.
func (s Services) Equal(other Services) bool {
	return slices.Equal(s.Needs, other.Needs) && s.IsAtGate == other.IsAtGate &&
		s.IsVerified == other.IsVerified
}

// WatchesAny reports whether any service was serving.
func (s Services) WatchesAny() bool {
	return slices.ContainsFunc(s.Needs, Need.isWatched)
}

// watches reports whether the named service was serving.
func (s Services) watches(name string) bool {
	return s.needFor(checks.ServiceKeyOf(name)).isWatched()
}

// lists reports whether the node had a service, watched or not.
func (s Services) lists(key checks.ServiceKey) bool {
	return s.needFor(key).Name != ""
}

// needFor returns the need for a service, or the zero value.
func (s Services) needFor(key checks.ServiceKey) Need {
	for _, need := range s.Needs {
		if need.key() == key {
			return need
		}
	}
	return Need{}
}

// haveAllPassed reports whether each service had a passing instance.
func (s Services) haveAllPassed() bool {
	return !slices.ContainsFunc(s.Needs, func(n Need) bool { return n.Passing == 0 })
}

// awaited returns the needs by which a wait judges the node.
func (s Services) awaited() []Need {
	if s.IsVerified {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(s.Needs), func(n Need) bool { return !n.isWatched() })
}

// needsFor returns the needs of a node that has these services and is about to start. old is
// Terms.OldServices.
func needsFor(current checks.Services, old *Services) []Need {
	if old != nil && !old.IsVerified {
		return old.Needs // the run that is rolled back may have left the services worse
	}

	needs := make([]Need, 0, len(current.All))
	for _, service := range current.All {
		need := Need{Name: service.Name, Count: service.Count(), IsMixed: service.IsMixed}

		// A rollback may remove the services and instances that its run added.
		if old != nil {
			if !old.lists(need.key()) {
				continue
			}
			need.Count = need.Min(old.needFor(need.key()).Count)
		}
		needs = append(needs, need)
	}
	return needs
}

// higherNeeds returns one need for each service in a or b, which is the higher of the two.
func higherNeeds(a, b []Need) []Need {
	all := slices.Concat(a, b)
	slices.SortStableFunc(all, func(x, y Need) int { return cmp.Compare(x.key(), y.key()) })

	var merged []Need
	for _, need := range all {
		last := len(merged) - 1
		if last < 0 || merged[last].key() != need.key() {
			merged = append(merged, need)
			continue
		}
		merged[last].Count = merged[last].Max(need.Count)
		merged[last].IsMixed = merged[last].IsMixed || need.IsMixed
	}
	return merged
}
