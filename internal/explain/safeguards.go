package explain

import (
	"fmt"
	"slices"
	"strings"

	"github.com/consulexec/consulexec/internal/optionname"
	"github.com/consulexec/consulexec/internal/settings"
)

// MissingSafeguards says that a call has left out these options of an earlier one. id may be empty.
func MissingSafeguards(cfg *settings.Settings, id string, leftOut []optionname.Value) string {
	if len(leftOut) == 0 {
		return "this call leaves out a safeguard of an earlier one"
	}

	run := "the run"
	if id != "" {
		run = fmt.Sprintf("run %q", id)
	}

	noun := "option"
	options := strings.Join(listed(leftOut, optionname.Value.String), ", ")
	if !cfg.Style.IsGo() {
		noun = "flag"
		options = strings.Join(listed(leftOut, cfg.Style), " ")
	}

	advice := "repeat that " + noun
	if len(leftOut) > 1 {
		advice = "repeat those " + noun + "s"
	}
	if more := wayOn(cfg, leftOut); more != "" {
		advice += "; " + more
	}

	text := fmt.Sprintf("%s was called with %s, which this call leaves out: %s", run, options, advice)
	return Printable(text)
}

// wayOn has advice for whoever has left out these safeguards on purpose, as after a canary. It returns ""
// unless repeating them would be invalid, or would start no further node.
func wayOn(cfg *settings.Settings, leftOut []optionname.Value) string {
	lacks := func(name string) bool {
		return slices.ContainsFunc(leftOut, func(option optionname.Value) bool { return option.Name == name })
	}

	// WithMaxNodes goes with neither batches nor a gate, and nobody should be led to simply drop one of them.
	rollsOut := cfg.Batches != nil || cfg.Gated
	lacksRollout := lacks("WithBatches") || lacks("WithGate")

	switch {
	case lacks("WithMaxNodes") && rollsOut && cfg.RollbackOf != "": // a new ID would need the option too
		return cfg.Style.Text("in place of %s or %s, give %s", "WithBatches", "WithGate", "WithConcurrency")
	case lacks("WithMaxNodes") && rollsOut:
		return cfg.Style.Text("to go on with %s or %s in place of %s, take a new ID, "+
			"and name the nodes that have run the command in %s",
			"WithBatches", "WithGate", "WithMaxNodes", "WithoutNodes")
	case lacksRollout && cfg.MaxNodes > 0:
		return cfg.Style.Text("in place of %s, name the nodes in %s", "WithMaxNodes", "WithNodes")
	case lacks("WithNodes"):
		return cfg.Style.Text("to go on to other nodes, name them in %s", "WithNodes")
	case lacks("WithMaxNodes"):
		return cfg.Style.Text("to go on to more nodes, raise %s", "WithMaxNodes")
	default:
		return ""
	}
}
