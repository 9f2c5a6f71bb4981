package format

import (
	"fmt"
	"strings"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/nodeset"
)

// maxSummaryNames keeps the summary short if nodes with dissimilar names have failed. The
// lines before it have more names.
const maxSummaryNames = 10

// The categories of a summary, other than "ok" and the states of the library.
const (
	categoryFailed = "failed"
	categoryDown   = "down"
)

// summaryOrder lists the categories of nodes that have an error.
var summaryOrder = []string{
	categoryFailed,
	consulexec.StateLost.String(),
	consulexec.StateKilled.String(),
	consulexec.StateRunning.String(),
	consulexec.StateNoResponse.String(),
	categoryDown,
	consulexec.StateSkipped.String(),
}

// Summary counts the outcomes of nodes, as in "4 ok, 1 failed: web-3 (exit 7)".
func Summary(nodes []consulexec.NodeResult) string {
	succeeded := 0
	byCategory := make(map[string][]consulexec.NodeResult)
	for _, node := range nodes {
		if node.Err != nil {
			byCategory[category(node)] = append(byCategory[category(node)], node)
		} else if node.State == consulexec.StateExited {
			succeeded++
		}
	}

	parts := []string{fmt.Sprintf("%d ok", succeeded)}
	for _, name := range summaryOrder {
		if members := byCategory[name]; members != nil {
			parts = append(parts, fmt.Sprintf("%d %s: %s", len(members), name, listByCause(members)))
		}
	}
	return strings.Join(parts, ", ")
}

func category(node consulexec.NodeResult) string {
	switch {
	case node.State == consulexec.StateExited:
		return categoryFailed
	case IsDown(node.Err):
		return categoryDown
	default:
		return node.State.String()
	}
}

// IsDown reports whether the error of a node says that it is down. The library has no
// value to compare it with.
func IsDown(err error) bool {
	return err != nil && strings.HasSuffix(err.Error(), "(is down)")
}

// listByCause names nodes, and folds those whose commands have failed in the same way.
func listByCause(nodes []consulexec.NodeResult) string {
	const maxCauses = 5 // if each node has its own exit code, the list must still end

	var causes []string
	names := make(map[string][]string)
	for _, node := range nodes {
		cause := failureCause(node)
		if names[cause] == nil {
			causes = append(causes, cause)
		}
		names[cause] = append(names[cause], node.Node)
	}

	var parts []string
	for i, cause := range causes {
		if i == maxCauses {
			parts = append(parts, "and others")
			break
		}
		parts = append(parts, shortList(names[cause])+cause)
	}
	return strings.Join(parts, ", ")
}

// shortList folds all names if that takes less than a line, and otherwise the first few.
func shortList(names []string) string {
	const lineLength = 80

	if all := nodeset.Fold(names); len(all) < lineLength {
		return all
	}
	return nodeset.BriefN(names, maxSummaryNames)
}

// failureCause returns a suffix such as " (exit 7)", or "" if the command has not exited.
func failureCause(node consulexec.NodeResult) string {
	switch {
	case node.State != consulexec.StateExited:
		return ""
	case node.TimedOut:
		return " (timed out)"
	case node.ExitCode == -1:
		return " (ended by a signal)"
	case node.ExitCode == 0:
		return " (exit 0, with an error)"
	default:
		return fmt.Sprintf(" (exit %d)", node.ExitCode)
	}
}
