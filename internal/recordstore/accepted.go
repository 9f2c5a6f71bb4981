package recordstore

import (
	"cmp"
	"encoding/json"
	"maps"
	"slices"
)

// An acceptedCall is the value of a key under calls/, and describes a call that was not refused.
// The key is named after the digest of the call's options, so all calls with the same options share
// it.
type acceptedCall struct {
	Options   []Option `json:",omitempty"`
	Selection string   // the digest of the options that select nodes

	// These fields are the same as in Call. They cannot be derived from Options, because the stored
	// values of an option may be truncated.
	Service     string `json:",omitempty"`
	InstanceIDs string `json:",omitempty"`
	Group       string `json:",omitempty"`
	MaxFailures int    `json:",omitempty"`
	HasFloor    bool   `json:",omitempty"` // if missing, later calls merely wait longer for suspects

	// WatchesServices is true if the call waits for all services on its nodes.
	WatchesServices bool `json:",omitempty"`

	index uint64 // the key's CreateIndex; the maximum for a call that was not read from Consul
}

// parseAcceptedCall parses the value of a key under calls/. It returns false if the value is
// damaged.
func parseAcceptedCall(value []byte, index uint64) (acceptedCall, bool) {
	call := acceptedCall{index: index}
	if err := json.Unmarshal(value, &call); err != nil {
		return acceptedCall{}, false
	}

	// These options may be forged, and are shown to users, who may paste them. So keep the values
	// only for the safeguards that this release knows.
	seen := make(map[string]bool)
	for i, option := range call.Options {
		if !optionNamePattern.MatchString(option.Name) || seen[option.Name] || option.Omitted < 0 {
			return acceptedCall{}, false
		}
		seen[option.Name] = true

		if option.isUnknown() {
			option.Omitted += len(option.Values)
			option.Values = []string{}
		}
		call.Options[i] = option.truncated()
	}
	return call, digestPattern.MatchString(call.Selection)
}

// valueOf returns the argument of the named option. It returns "" unless the call uses that option
// with exactly one argument.
func (c acceptedCall) valueOf(name string) string {
	for _, option := range c.Options {
		if option.Name == name && len(option.Values) == 1 {
			return option.Values[0]
		}
	}
	return ""
}

// namesItsNodes reports whether the call uses WithNodes.
func (c acceptedCall) namesItsNodes() bool {
	return hasOption(c.Options, "WithNodes")
}

// liftsFloors reports whether the call uses WithMinAvailable without a service, which only "0" can do.
func (c acceptedCall) liftsFloors() bool {
	return c.Service == "" && hasOption(c.Options, "WithMinAvailable")
}

// waitsForHealth reports whether the call uses WithMinHealthyTime.
func (c acceptedCall) waitsForHealth() bool {
	return hasOption(c.Options, "WithMinHealthyTime")
}

// isForWholeService reports whether the call selects its nodes by WithService alone, and waits for
// health. WithMaxNodes would limit the call to some of the selected nodes, but needs no check here,
// because it cannot be combined with a wait for health.
func (c acceptedCall) isForWholeService() bool {
	otherSelectors := except(only(c.Options, selectors), "WithService")
	isNarrowed := len(otherSelectors) > 0 || hasOption(c.Options, "WithoutServers")
	return c.Service != "" && !isNarrowed && c.waitsForHealth()
}

// acceptedCalls holds the values of all keys under calls/, by digest. It determines which
// safeguards the next call must use.
type acceptedCalls map[string]acceptedCall

// binding returns the calls whose safeguards the next call must use too, newest first.
func (calls acceptedCalls) binding() []acceptedCall {
	newestFirst := slices.SortedFunc(maps.Values(calls), func(a, b acceptedCall) int {
		return cmp.Compare(b.index, a.index)
	})
	return slices.DeleteFunc(newestFirst, calls.onlyAddsNames)
}

// onlyAddsNames reports whether call has the options of another accepted call plus WithNodes, as
// when an operator repeats a deploy for a single node. Such a call need not bind later calls:
// repeating it without WithNodes is the same as repeating the other call, which is allowed anyway.
func (calls acceptedCalls) onlyAddsNames(call acceptedCall) bool {
	if !call.namesItsNodes() {
		return false
	}
	_, exists := calls[digestOf(except(call.Options, "WithNodes"))]
	return exists
}

// newest returns the newest binding call, or the zero value if there is none. That call has all the
// safeguards that the next call needs.
func (calls acceptedCalls) newest() acceptedCall {
	binding := calls.binding()
	if len(binding) == 0 {
		return acceptedCall{}
	}
	return binding[0]
}

// toRepeat returns the call whose options continue the run. That is the newest one that has floors, if
// there is one, because a call that lifts them is meant for a few nodes of a larger selection.
func (calls acceptedCalls) toRepeat() acceptedCall {
	for _, call := range calls.binding() {
		if !call.liftsFloors() {
			return call
		}
	}
	return calls.newest()
}

// haveFloorFor reports whether there is at least one call, and every call has a floor for service.
func (calls acceptedCalls) haveFloorFor(service string) bool {
	for _, call := range calls {
		if !call.HasFloor || call.Service != service {
			return false
		}
	}
	return len(calls) > 0
}

// ignoreServices reports whether calls have waited for health, but none of them for all services. If
// they name no service, a release that could not watch all services began the run. Its command may
// stop a service on purpose, and the run must be able to finish as it began.
func (calls acceptedCalls) ignoreServices() bool {
	haveWaited := false
	for _, call := range calls {
		if call.WatchesServices {
			return false
		}
		haveWaited = haveWaited || call.waitsForHealth()
	}
	return haveWaited
}

// options returns every option that a binding call used, each with its newest value.
func (calls acceptedCalls) options() []Option {
	var all []Option
	for _, call := range calls.binding() {
		all = append(all, without(call.Options, all)...)
	}
	return all
}

// safeguardsFor returns the safeguards of c that a later call with the given options must use.
//
// Lifting the floors restrains nothing, so a later call may omit that. The names then go with it, because
// they say on which nodes the floors were lifted: the call for the rest of the fleet has floors instead.
// But see needSelectorIn.
func (c acceptedCall) safeguardsFor(given []Option) []Option {
	if !c.liftsFloors() || hasOption(given, "WithMinAvailable") {
		return c.Options
	}
	return except(except(c.Options, "WithMinAvailable"), "WithNodes")
}

// missingIn returns the safeguards that a call with the given options must use, but omits. Each has its
// newest value.
func (calls acceptedCalls) missingIn(given []Option) []Option {
	missing := calls.omittedIn(given)
	if calls.needSelectorIn(given) {
		return slices.Concat(only(calls.options(), []string{"WithNodes"}), missing)
	}
	return missing
}

// needSelectorIn reports whether a call with the given options omits the names of a call that lifted the
// floors, and nothing else would keep it from selecting the whole datacenter. The record does not know the
// run's original selection if the first call halted before it started a node.
func (calls acceptedCalls) needSelectorIn(given []Option) bool {
	isRestrained := len(only(slices.Concat(given, calls.omittedIn(given)), selectors)) > 0
	return !isRestrained && hasOption(calls.options(), "WithNodes")
}

// omittedIn is like missingIn, but ignores needSelectorIn.
func (calls acceptedCalls) omittedIn(given []Option) []Option {
	var needed []Option
	for _, call := range calls.binding() {
		needed = append(needed, without(call.safeguardsFor(given), needed)...)
	}

	missing := without(needed, given)
	if hasOption(given, "WithBatches") {
		return except(missing, "WithMaxFailures") // it then defaults to 1, the strictest value
	}
	return missing
}
