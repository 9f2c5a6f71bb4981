package recordstore

import (
	"cmp"
	"encoding/hex"
	"encoding/json"
	"slices"

	"github.com/consulexec/consulexec/internal/checks"
	"github.com/consulexec/consulexec/internal/rollout"
)

// servicesKey returns the key that holds the [rollout.Services] of a node. They are part of its
// baseline, but are not stored in its page, because the lists of 500 nodes may not fit into a
// transaction.
//
// The key is written before a gate is asked about the node, and before each offer to it. So it is
// never stale for a node that a call with acceptedCall.WatchesServices started.
func servicesKey(name string) string {
	return servicesFolder + hex.EncodeToString([]byte(KeyOf(name)))
}

// A servicesValue is the value of a key under targets/services/.
type servicesValue struct {
	Passing []string `json:",omitempty"` // by default, each of these has one instance, which is passing
	Failing []string `json:",omitempty"` // and none of these has an instance that is serving

	Counts map[string]serviceCount `json:",omitempty"` // for the services that differ from the default

	AtGate   bool `json:",omitempty"`
	Verified bool `json:",omitempty"`
}

// A serviceCount is a [rollout.Need] without its name.
type serviceCount struct {
	Passing int  `json:",omitempty"`
	Serving int  `json:",omitempty"`
	Mixed   bool `json:",omitempty"`
}

// The defaults for the two lists of a servicesValue.
var (
	onePassing  = serviceCount{Passing: 1, Serving: 1}
	noneServing = serviceCount{}
)

// formatServices returns the value of a key under targets/services/.
func formatServices(services rollout.Services) []byte {
	value := servicesValue{
		Counts:   make(map[string]serviceCount),
		AtGate:   services.IsAtGate,
		Verified: services.IsVerified,
	}
	for _, need := range services.Needs {
		if need.Passing > 0 {
			value.Passing = append(value.Passing, need.Name)
		} else {
			value.Failing = append(value.Failing, need.Name)
		}

		count := serviceCount{Passing: need.Passing, Serving: need.Serving, Mixed: need.IsMixed}
		if count != onePassing && count != noneServing {
			value.Counts[need.Name] = count
		}
	}
	return marshal(value)
}

// parseServices is the inverse of formatServices. It returns false if the value is damaged.
func parseServices(text []byte) (rollout.Services, bool) {
	var value *servicesValue
	if err := json.Unmarshal(text, &value); err != nil || value == nil {
		return rollout.Services{}, false
	}

	services := rollout.Services{IsAtGate: value.AtGate, IsVerified: value.Verified}
	add := func(names []string, byDefault serviceCount) {
		for _, name := range names {
			count := cmp.Or(value.Counts[name], byDefault)
			services.Needs = append(services.Needs, rollout.Need{
				Name:    name,
				Count:   checks.Count{Passing: count.Passing, Serving: count.Serving},
				IsMixed: count.Mixed,
			})
		}
	}
	add(value.Passing, onePassing)
	add(value.Failing, noneServing)

	slices.SortFunc(services.Needs, func(a, b rollout.Need) int {
		return cmp.Compare(checks.ServiceKeyOf(a.Name), checks.ServiceKeyOf(b.Name))
	})
	isImpossible := func(n rollout.Need) bool { return n.Passing < 0 || n.Serving < n.Passing }
	return services, !slices.ContainsFunc(services.Needs, isImpossible)
}
