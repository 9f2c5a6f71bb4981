package rollout

import (
	"slices"
	"strings"

	"github.com/consulexec/consulexec/internal/checks"
)

// This file is for a run that waits for health without naming a service. Such a run watches all
// services on its nodes. The polls read those only for the nodes that need it, because all checks of
// a datacenter are about ten times as large as the checks of its nodes.

// Services lists the services of a node just before its batch, by name. It completes the [Baseline]
// if the run watches all services.
type Services struct {
	// Passing lists the services that had a passing instance, and must have one again. It is emptied
	// once a wait has found the node healthy, so that a later outage of a service halts nothing.
	Passing []string `json:",omitempty"`

	// Failing lists the other services, and those that addDeregistered adds. A success on the node says
	// nothing about them; see canaries.
	Failing []string `json:",omitempty"`
}

// Equal reports whether s and other list the same services.
func (s Services) Equal(other Services) bool {
	return slices.Equal(s.Passing, other.Passing) && slices.Equal(s.Failing, other.Failing)
}

// updatedBy returns the services of a node that is still to start, according to a new answer.
func (s Services) updatedBy(current checks.Services, isApproved bool) Services {
	passing, failing := current.Names()
	if !isApproved {
		return Services{Passing: passing, Failing: failing}
	}

	// The gate may have drained or stopped services, which have to come back.
	passing = slices.Concat(passing, current.NotPassing(s.Passing))
	slices.Sort(passing)
	return Services{Passing: passing, Failing: current.NotPassing(s.Failing)}
}

// addDeregistered looks for a node that differs from all others only in that it lacks services, and
// counts those as failing there. A service that an earlier attempt broke may have deregistered, and
// then leaves no other trace. all has the services of each node that may still start.
func addDeregistered(all []*Services) {
	numNodes := make(map[string]int)
	for _, s := range all {
		for _, name := range slices.Concat(s.Passing, s.Failing) {
			numNodes[strings.ToLower(name)]++
		}
	}

	var onAllButOne []string
	for name, count := range numNodes {
		if count == len(all)-1 && count > 1 {
			onAllButOne = append(onAllButOne, name)
		}
	}
	slices.Sort(onAllButOne)

	isNotOnAll := func(name string) bool { return numNodes[strings.ToLower(name)] < len(all) }
	for _, s := range all {
		if !slices.ContainsFunc(slices.Concat(s.Passing, s.Failing), isNotOnAll) {
			s.Failing = slices.Concat(s.Failing, onAllButOne)
		}
	}
}

// A failures value stands for the set of services that are failing on a node before its batch, apart
// from those that fail on all selected nodes. A classifier numbers the sets.
type failures int

const (
	noFailures failures = 0

	// rareFailures stands for all sets beyond the first few, so that a queue has only a few lanes.
	rareFailures failures = 16
)

// A classifier finds the failures of nodes. The zero value is for a run that watches no services.
type classifier struct {
	isCommon map[string]bool     // whether a service, in lower case, is failing on all selected nodes
	numbers  map[string]failures // by the joined names in the set
}

// newClassifier returns the classifier for nodes with these services.
func newClassifier(all []Services) classifier {
	numFailing := make(map[string]int)
	for _, s := range all {
		for _, name := range s.Failing {
			numFailing[strings.ToLower(name)]++
		}
	}

	c := classifier{isCommon: make(map[string]bool), numbers: make(map[string]failures)}
	for name, count := range numFailing {
		c.isCommon[name] = count == len(all)
	}
	return c
}

// failuresOf returns the failures of a node with these services.
func (c classifier) failuresOf(s Services) failures {
	var names []string
	for _, name := range s.Failing {
		if lower := strings.ToLower(name); !c.isCommon[lower] {
			names = append(names, lower)
		}
	}
	if names == nil {
		return noFailures
	}

	slices.Sort(names)
	set := strings.Join(names, "\x00")
	if c.numbers[set] == noFailures {
		c.numbers[set] = min(failures(len(c.numbers)+1), rareFailures)
	}
	return c.numbers[set]
}

// canaries counts the successes on nodes that were serving before their batch, by their failures.
//
// A success does not show that the command spares a service that was failing anyway, perhaps because
// an earlier attempt broke it. So it counts only for nodes that have the same failures.
type canaries [rareFailures + 1]int

// of returns how many canaries a node with these failures has had.
func (c *canaries) of(f failures) int {
	if f == noFailures || f == rareFailures {
		return c[noFailures]
	}
	return c[noFailures] + c[f]
}
