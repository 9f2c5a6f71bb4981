package explain

import (
	"fmt"
	"slices"
	"strings"

	"github.com/consulexec/consulexec/internal/optionname"
	"github.com/consulexec/consulexec/internal/settings"
)

// MissingSafeguards returns a message saying that the call omits the options in leftOut, which an
// earlier call of the run id used. id may be empty.
func MissingSafeguards(cfg *settings.Settings, id string, leftOut []optionname.Value) string {
	if len(leftOut) == 0 {
		return "this call leaves out a safeguard of an earlier one"
	}

	// Repeating the names, or adding to them, would lift the floors of all those nodes.
	if cfg.WatchesServices() && cfg.LiftsFloor() && slices.ContainsFunc(leftOut, isListOfNodes) {
		advice := cfg.Style.Text("remove %s too, or it would lift the floors of all other nodes",
			"WithMinAvailable")
		return describeOmission(cfg, id, leftOut, advice+repeatOthers(cfg, leftOut))
	}

	advice := "repeat that " + optionNoun(cfg)
	if len(leftOut) > 1 {
		advice = "repeat those " + optionNoun(cfg) + "s"
	}
	if more := wayOn(cfg, leftOut); more != "" {
		advice += "; " + more
	}
	return describeOmission(cfg, id, leftOut, advice)
}

// MissingSelector is like [MissingSafeguards], if leftOut has the names for which an earlier call lifted
// the floors, and any selector could replace them.
func MissingSelector(cfg *settings.Settings, id string, leftOut []optionname.Value) string {
	advice := "give the original selection, or " + cfg.Style.Option("WithNodeRegexp", ".") + " for every node"
	return describeOmission(cfg, id, leftOut, advice+repeatOthers(cfg, leftOut))
}

// describeOmission returns the message of [MissingSafeguards] with the given advice.
func describeOmission(cfg *settings.Settings, id string, leftOut []optionname.Value, advice string) string {
	run := "the run"
	if id != "" {
		run = fmt.Sprintf("run %q", id)
	}

	options := strings.Join(listed(leftOut, optionname.Value.String), ", ")
	if !cfg.Style.IsGo() {
		options = strings.Join(listed(leftOut, cfg.Style), " ")
	}

	if id == cfg.ID && leavesGroup(cfg, leftOut) {
		advice = "give each group its own ID, or to continue in that group, " + advice
	}

	text := fmt.Sprintf("%s was called with %s, which this call leaves out: %s", run, options, advice)
	return Printable(text)
}

func optionNoun(cfg *settings.Settings) string {
	if cfg.Style.IsGo() {
		return "option"
	}
	return "flag"
}

func isListOfNodes(option optionname.Value) bool { return option.Name == "WithNodes" }

// repeatOthers returns a clause that says to repeat all of leftOut but WithNodes, or "" if there is no more.
func repeatOthers(cfg *settings.Settings, leftOut []optionname.Value) string {
	var others []string
	for _, option := range leftOut {
		if !isListOfNodes(option) {
			others = append(others, cfg.Style.Option(option.Name))
		}
	}
	if others == nil {
		return ""
	}
	return "; repeat " + strings.Join(others, ", ")
}

// wayOn returns further advice for a call that omits the safeguards in leftOut, or "" if there is
// none. There is advice if simply repeating the safeguards would be unsafe or invalid, and for the
// usual next steps after a canary or an exclusion.
//
// wayOn never suggests a new ID, because a new run would know nothing about the earlier selectors,
// exclusions and failures.
func wayOn(cfg *settings.Settings, leftOut []optionname.Value) string {
	lacks := make(map[string]bool)
	for _, option := range leftOut {
		lacks[option.Name] = true
	}

	// WithMaxNodes cannot be combined with batches or a gate, so repeating the safeguard would make
	// the call invalid. Suggest a replacement, so that the user does not simply drop one of the
	// options.
	rulesOutRollout := lacks["WithMaxNodes"] && (cfg.Batches != nil || cfg.Gated)
	rulesOutMaxNodes := (lacks["WithBatches"] || lacks["WithGate"]) && cfg.MaxNodes > 0

	switch {
	case slices.ContainsFunc(leftOut, liftsFloor):
		return cfg.Style.Text("but give %s the number of nodes that must keep serving", "WithMinAvailable")
	case rulesOutRollout:
		return inPlaceOfBatches(cfg)
	case rulesOutMaxNodes:
		return cfg.Style.Text("in place of %s, name the nodes in %s", "WithMaxNodes", "WithNodes")
	case lacks["WithNodes"]:
		return cfg.Style.Text("to reach other nodes, name them in %s", "WithNodes")
	case lacks["WithMaxNodes"]:
		return cfg.Style.Text("to reach more nodes, raise %s", "WithMaxNodes")
	case lacks["WithoutNodes"]:
		return cfg.Style.Text("to catch up on excluded nodes instead, name only those in %s", "WithNodes")
	default:
		return ""
	}
}

// inPlaceOfBatches says how a call with WithMaxNodes can be as careful as a call with batches or a
// gate.
func inPlaceOfBatches(cfg *settings.Settings) string {
	text := fmt.Sprintf("in place of %s or %s, give %s and %s",
		cfg.Style.Option("WithBatches"), cfg.Style.Option("WithGate"),
		cfg.Style.Option("WithConcurrency", 1), cfg.Style.Option("WithMaxFailures", 1))

	if cfg.MinHealthyTime > 0 {
		return text + cfg.Style.Text("; in place of %s and its options, raise %s step by step, "+
			"and check health yourself", "WithMinHealthyTime", "WithMaxNodes")
	}
	return text + cfg.Style.Text(", and raise %s for more nodes", "WithMaxNodes")
}

// leavesGroup reports whether the call omits WithDeployGroup and so falls into the default group of
// its service, while the run is in a different group.
func leavesGroup(cfg *settings.Settings, leftOut []optionname.Value) bool {
	return cfg.Group() != "" && slices.ContainsFunc(leftOut, func(option optionname.Value) bool {
		return option.Name == "WithDeployGroup" && !slices.Contains(option.Values, cfg.Group())
	})
}

// liftsFloor reports whether option sets the floor (WithMinAvailable) to zero, as a call for a
// single node may do. Repeating such an option is less safe than omitting it.
func liftsFloor(option optionname.Value) bool {
	isZero := slices.Contains(option.Values, "0") || slices.Contains(option.Values, "0%")
	return option.Name == "WithMinAvailable" && isZero
}
