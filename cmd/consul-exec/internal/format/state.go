package format

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"github.com/fatih/color"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/screen"
)

// A node's label and colour normally follow from its state. The exit code and the error only add
// the cause.

// stateOrder lists the states of nodes in the order in which they are printed.
var stateOrder = []consulexec.State{
	consulexec.StateSucceeded,
	consulexec.StateUnverified,
	consulexec.StateFailed,
	consulexec.StateLost,
	consulexec.StateKilled,
	consulexec.StateRunning,
	consulexec.StatePending,
	consulexec.StateNoResponse,
	consulexec.StateDown,
	consulexec.StateSkipped,
}

// GiveUpStates lists the states that a [consulexec.EventGiveUp] can report, in the order in which
// the progress line shows their counts.
var GiveUpStates = []consulexec.State{consulexec.StateLost, consulexec.StateNoResponse, consulexec.StateDown}

// StateLabel returns a human-readable name for the state of a node, such as "ok" or "no response".
// The result is safe to print.
func StateLabel(state consulexec.State) string {
	switch {
	case state == consulexec.StateSucceeded:
		return "ok"
	case slices.Contains(stateOrder, state):
		return strings.ReplaceAll(string(state), "_", " ")
	default:
		return unknownLabel(string(state))
	}
}

// unknownLabel returns the label for an unknown state, which was either forged or written by a
// later release. The label is a single word that cannot be mistaken for the label of another state.
func unknownLabel(state string) string {
	return "unknown(" + screen.Word(state) + ")"
}

func stateColor(state consulexec.State) *color.Color {
	switch state {
	case consulexec.StateSucceeded:
		return screen.Success
	case consulexec.StateFailed:
		return screen.Failure
	case consulexec.StateSkipped:
		return screen.Skipped
	default:
		return screen.Warning
	}
}

// compareStates orders states as in stateOrder. Unknown states come first.
func compareStates(a, b consulexec.State) int {
	return cmp.Or(slices.Index(stateOrder, a)-slices.Index(stateOrder, b), cmp.Compare(a, b))
}

// sortedStates returns the keys of byState in the order in which states are printed.
func sortedStates[V any](byState map[consulexec.State]V) []consulexec.State {
	return slices.SortedFunc(maps.Keys(byState), compareStates)
}

// isUnstarted reports whether state means that the node has not acknowledged the job.
func isUnstarted(state consulexec.State) bool {
	switch state {
	case consulexec.StateDown, consulexec.StateNoResponse, consulexec.StateSkipped, consulexec.StatePending:
		return true
	default:
		return false
	}
}

// IsNeeded reports whether node counts towards the outcome of its run. Every node does, except
// those that the run did not need because of -max-nodes.
func IsNeeded(node consulexec.NodeResult) bool {
	return !isUnstarted(node.State) || node.Err != nil
}
