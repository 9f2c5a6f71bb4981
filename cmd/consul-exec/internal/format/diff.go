package format

import (
	"bufio"
	"fmt"
	"slices"
	"strings"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/linediff"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/screen"
)

// A diffPrinter groups nodes as a groupPrinter does. In place of each group's output, it
// prints how that differs from the output of the largest group.
type diffPrinter struct {
	screen  *screen.Screen
	outputs *outputStore
	old     OldNodes
}

// A reference is the group with which the others are compared.
type reference struct {
	nodes  []string
	output string
}

func (p *diffPrinter) Event(event consulexec.Event) {
	p.outputs.record(event)
}

func (p *diffPrinter) End(result *consulexec.Result, err error, _ int) {
	groups := reportedGroups(result, p.outputs)

	// Nodes that never ran the command have no output to compare, however many they are.
	// Nor do those whose output has been withheld.
	hasOutput := func(group consulexec.Group) bool {
		node, _ := result.Node(group.Nodes[0])
		return hasHadJob(group) && !HasRefused(node) && !p.outputs.isWithheld(node)
	}

	var ref reference
	if i := slices.IndexFunc(groups, hasOutput); i >= 0 {
		ref = reference{nodes: groups[i].Nodes, output: p.outputs.text(groups[i].Nodes[0])}
		p.printGroup(result, groups[i], "")
		groups = slices.Delete(groups, i, i+1)
	}

	for _, group := range groups {
		diff := ""
		if hasOutput(group) {
			diff = p.diff(ref, group)
		}
		p.printGroup(result, group, diff)
	}
	printLastLine(p.screen, result, err)
}

// hasHadJob reports whether the nodes of a group have acknowledged the job, or may have.
func hasHadJob(group consulexec.Group) bool {
	switch group.State {
	case consulexec.StateDown, consulexec.StateNoResponse, consulexec.StateSkipped:
		return false
	default:
		return true
	}
}

// diff returns a unified diff from the output of the reference to that of a group.
func (p *diffPrinter) diff(ref reference, group consulexec.Group) string {
	hunks := linediff.Hunks(ref.output, p.outputs.text(group.Nodes[0]))
	if hunks == "" {
		return ""
	}
	return "--- " + p.screen.NodeList(ref.nodes) + "\n+++ " + p.screen.NodeList(group.Nodes) + "\n" + hunks
}

func (p *diffPrinter) printGroup(result *consulexec.Result, group consulexec.Group, diff string) {
	w := bufio.NewWriter(p.screen)
	defer w.Flush()

	fmt.Fprintln(w, groupHeading(p.screen, result, group)+p.old.note(p.screen, group))
	writeIndented(w, strings.NewReader(diff), p.prepareLine)
	if group.Truncated {
		fmt.Fprintln(w, screen.Warning.Sprint(missingOutputLine))
	}
}

// prepareLine colours a line of a diff. A carriage return is shown as an escape, because
// it may be the difference.
func (p *diffPrinter) prepareLine(line string) string {
	if !p.screen.StdoutIsTerminal {
		return line
	}

	line = screen.Escape(line)
	switch {
	case strings.HasPrefix(line, "+"):
		return screen.Success.Sprint(line)
	case strings.HasPrefix(line, "-"):
		return screen.Failure.Sprint(line)
	default:
		return line
	}
}
