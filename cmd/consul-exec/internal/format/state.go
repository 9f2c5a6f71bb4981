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

// The state of a node is its verdict, and decides on its label and its colour in every format. Exit codes
// and errors only add the cause.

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

// GiveUpStates are the states of [consulexec.EventGiveUp], in the order in which they are counted.
var GiveUpStates = []consulexec.State{consulexec.StateLost, consulexec.StateNoResponse, consulexec.StateDown}

// StateLabel returns the state of a node for people, such as "ok" or "no response". It is safe to print.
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

// unknownLabel returns one word for a state that is forged, or from a later release. It can't pose as
// the label of another state.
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

// compareStates follows stateOrder. Unknown states come first.
func compareStates(a, b consulexec.State) int {
	return cmp.Or(slices.Index(stateOrder, a)-slices.Index(stateOrder, b), cmp.Compare(a, b))
}

// sortedStates returns the keys of a map in the order in which they are printed.
func sortedStates[V any](byState map[consulexec.State]V) []consulexec.State {
	return slices.SortedFunc(maps.Keys(byState), compareStates)
}

// isUnstarted reports whether a state says that the node has not acknowledged the job.
func isUnstarted(state consulexec.State) bool {
	switch state {
	case consulexec.StateDown, consulexec.StateNoResponse, consulexec.StateSkipped, consulexec.StatePending:
		return true
	default:
		return false
	}
}

// IsNeeded reports whether a node counts for the outcome of its run. All do, except those that
// -max-nodes has done without.
func IsNeeded(node consulexec.NodeResult) bool {
	return !isUnstarted(node.State) || node.Err != nil
}
