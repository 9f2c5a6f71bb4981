package recordstore

import (
	"encoding/json"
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

// numSafeguards returns how many safeguards the call has. An unknown option counts for more than all.
func (c acceptedCall) numSafeguards() int {
	if slices.ContainsFunc(c.Options, Option.isUnknown) {
		return len(safeguards) + 1
	}

	count := 0
	for _, s := range safeguards {
		if s.isSetBy(c.Options) {
			count++
		}
	}
	return count
}

// acceptedCalls has all keys under calls/, by their digests. It decides which safeguards a further call
// needs.
type acceptedCalls map[string]acceptedCall

// strictest returns the newest call that has all safeguards of the record.
func (calls acceptedCalls) strictest() acceptedCall {
	var newest acceptedCall
	for _, call := range calls {
		more := call.numSafeguards() - newest.numSafeguards()
		if more > 0 || (more == 0 && call.index > newest.index) {
			newest = call
		}
	}
	return newest
}

// missingIn returns what the options lack to keep these safeguards of the record, or nil.
func (calls acceptedCalls) missingIn(options []Option, needed []safeguard) []Option {
	var missing []Option
	earlier := calls.strictest().Options
	for _, s := range needed {
		var lacking []Option
		switch {
		case s.isSetBy(earlier) && !s.isIn(options):
			lacking = s.providers(earlier)
		case s.addsUp:
			lacking = calls.droppedBy(s.providers(options), s)
		}
		missing = append(missing, without(lacking, missing)...) // an option may provide two safeguards
	}
	return missing
}

// droppedBy returns the options for a safeguard that earlier calls had besides those given. It returns nil if
// one of those calls has done with the given ones, or if these replace the others.
func (calls acceptedCalls) droppedBy(given []Option, s safeguard) []Option {
	if slices.ContainsFunc(given, Option.isAllNodes) && !calls.haveAlwaysHadAllNodes() {
		return nil
	}

	var dropped []Option
	var latest uint64
	for _, call := range calls {
		earlier := s.providers(call.Options)
		if len(without(given, earlier)) > 0 {
			continue
		}

		others := slices.DeleteFunc(without(earlier, given), Option.isAllNodes)
		if len(others) == 0 {
			return nil
		}
		if call.index >= latest {
			dropped = others
			latest = call.index
		}
	}

	if dropped != nil || !selection.isIn(given) {
		return dropped
	}
	forgotten := forgottenSelectors(selection.providers(calls.strictest().Options), given)
	if len(forgotten) > 0 {
		return forgotten
	}

	// A call by names, as for catching up on a node, must not lift the selectors of the call before it.
	return forgottenSelectors(selection.providers(calls.latestWithoutNames().Options), given)
}

// haveAlwaysHadAllNodes reports whether each call has had allNodes, which then shows no intent to widen the
// run.
func (calls acceptedCalls) haveAlwaysHadAllNodes() bool {
	for _, call := range calls {
		if !slices.ContainsFunc(call.Options, Option.isAllNodes) {
			return false
		}
	}
	return true
}

// latestWithoutNames returns the zero value if all calls had WithNodes.
func (calls acceptedCalls) latestWithoutNames() acceptedCall {
	var latest acceptedCall
	for _, call := range calls {
		if !call.namesItsNodes() && call.index >= latest.index {
			latest = call
		}
	}
	return latest
}

// forgottenSelectors is droppedBy for a call with a selector that is new to the run. Names may take the place
// of any selector and the other way round, and so may a wholly different selection. But whoever keeps a part
// of the selection and adds to it means to narrow it.
func forgottenSelectors(earlier, given []Option) []Option {
	omitted := without(earlier, given)
	isWhollyDifferent := len(omitted) == len(earlier) && !hasOption(earlier, "WithRollbackOf")
	if isWhollyDifferent || hasOption(given, "WithNodes") {
		return nil
	}
	return slices.DeleteFunc(omitted, func(o Option) bool { return o.Name == "WithNodes" || o.isAllNodes() })
}
