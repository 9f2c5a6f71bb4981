package recordstore

import (
	"cmp"
	"encoding/json"
	"maps"
	"slices"
)

// An acceptedCall is the value of a key under calls/, which is named after the digest of its
// options. It stands for all calls with those options.
type acceptedCall struct {
	Options   []Option `json:",omitempty"`
	Selection string   // the digest of the options that select nodes

	// As in Call. They follow from the options, whose values may be cut short.
	Service     string `json:",omitempty"`
	InstanceIDs string `json:",omitempty"`
	Group       string `json:",omitempty"`
	MaxFailures int    `json:",omitempty"`
	HasFloor    bool   `json:",omitempty"` // if a record lacks it, later calls only wait longer

	index uint64 // of the key when it was created; a call that was not read is the newest
}

// parseAcceptedCall parses the value of a key under calls/. It returns false if that is damaged.
func parseAcceptedCall(value []byte, index uint64) (acceptedCall, bool) {
	call := acceptedCall{index: index}
	if err := json.Unmarshal(value, &call); err != nil {
		return acceptedCall{}, false
	}

	// Options are shown to users, who may paste them. So only known safeguards keep their values.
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

// valueOf returns the only argument of an option of the call, or "".
func (c acceptedCall) valueOf(name string) string {
	for _, option := range c.Options {
		if option.Name == name && len(option.Values) == 1 {
			return option.Values[0]
		}
	}
	return ""
}

// namesItsNodes reports whether the call has WithNodes.
func (c acceptedCall) namesItsNodes() bool {
	return hasOption(c.Options, "WithNodes")
}

// waitsForHealth reports whether the call has WithMinHealthyTime.
func (c acceptedCall) waitsForHealth() bool {
	return hasOption(c.Options, "WithMinHealthyTime")
}

// isForWholeService reports whether the call has WithService and no other selector, and waits for health. The
// wait rules out WithMaxNodes, with which a call is for only some of the nodes that it selects.
func (c acceptedCall) isForWholeService() bool {
	otherSelectors := except(only(c.Options, selectors), "WithService")
	isNarrowed := len(otherSelectors) > 0 || hasOption(c.Options, "WithoutServers")
	return c.Service != "" && !isNarrowed && c.waitsForHealth()
}

// acceptedCalls has all keys under calls/, by their digests. It decides which safeguards a further call
// needs.
type acceptedCalls map[string]acceptedCall

// binding returns the calls whose safeguards a further call needs, the newest first.
func (calls acceptedCalls) binding() []acceptedCall {
	newestFirst := slices.SortedFunc(maps.Values(calls), func(a, b acceptedCall) int {
		return cmp.Compare(b.index, a.index)
	})
	return slices.DeleteFunc(newestFirst, calls.onlyAddsNames)
}

// onlyAddsNames reports whether a call is another one plus WithNodes, as for catching up on a node. Its names
// need not bind anybody: whoever forgets them repeats that other call, which is allowed anyway.
func (calls acceptedCalls) onlyAddsNames(call acceptedCall) bool {
	if !call.namesItsNodes() {
		return false
	}
	_, exists := calls[digestOf(except(call.Options, "WithNodes"))]
	return exists
}

// newest returns the newest binding call, or the zero value. It has all that a further call needs.
func (calls acceptedCalls) newest() acceptedCall {
	binding := calls.binding()
	if len(binding) == 0 {
		return acceptedCall{}
	}
	return binding[0]
}

// haveFloorFor reports whether there are calls, and all have a floor for this service.
func (calls acceptedCalls) haveFloorFor(service string) bool {
	for _, call := range calls {
		if !call.HasFloor || call.Service != service {
			return false
		}
	}
	return len(calls) > 0
}

// options returns each option of the binding calls, with its newest value.
func (calls acceptedCalls) options() []Option {
	var all []Option
	for _, call := range calls.binding() {
		all = append(all, without(call.Options, all)...)
	}
	return all
}

// missingIn returns the safeguards that a call with these options leaves out.
func (calls acceptedCalls) missingIn(given []Option) []Option {
	missing := without(calls.options(), given)
	if hasOption(given, "WithBatches") {
		return except(missing, "WithMaxFailures") // its default is then 1, and no value is stricter
	}
	return missing
}
