package format

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/screen"
)

// indent sets output apart from the headings, so that no node can forge one.
const indent = "    "

const missingOutputLine = indent + "... and more, which is missing"

// A groupPrinter prints each distinct outcome once, at the end of the run, below the
// names of its nodes.
type groupPrinter struct {
	screen  *screen.Screen
	outputs *outputStore
}

func (p *groupPrinter) Event(event consulexec.Event) {
	p.outputs.record(event)
}

func (p *groupPrinter) End(result *consulexec.Result, err error, _ int) {
	for _, group := range reportedGroups(result, p.outputs) {
		p.printGroup(result, group)
	}
	printLastLine(p.screen, result, err)
}

func (p *groupPrinter) printGroup(result *consulexec.Result, group consulexec.Group) {
	w := bufio.NewWriter(p.screen)
	defer w.Flush()

	fmt.Fprintln(w, groupHeading(p.screen, result, group))
	writeIndented(w, p.outputs.reader(group.Nodes[0]), p.screen.OutputLine)
	if group.Truncated {
		fmt.Fprintln(w, screen.Warning.Sprint(missingOutputLine))
	}
}

// reportedGroups returns the groups of a result, the largest first. It omits replayed
// nodes whose events were withheld. Truncated is true only if output never arrived.
func reportedGroups(result *consulexec.Result, outputs *outputStore) []consulexec.Group {
	isIncomplete := func(name string) bool {
		node, _ := result.Node(name)
		return hasIncompleteOutput(node)
	}
	isWithheld := func(name string) bool {
		node, _ := result.Node(name)
		return node.Replayed && !outputs.has(name)
	}

	var groups []consulexec.Group
	for _, group := range result.Groups() {
		group.Truncated = slices.ContainsFunc(group.Nodes, isIncomplete)
		group.Nodes = slices.DeleteFunc(group.Nodes, isWithheld)
		if len(group.Nodes) > 0 {
			groups = append(groups, group)
		}
	}
	return groups
}

// hasIncompleteOutput reports whether the command has printed more than has arrived.
// Truncated alone does not say so, because the Result keeps no output in this format.
func hasIncompleteOutput(node consulexec.NodeResult) bool {
	if !node.Truncated {
		return false
	}
	return node.OutputBytes == 0 || errors.Is(node.Err, consulexec.ErrOutputMissing)
}

// isRefusal reports whether the nodes of a group have refused the job. Either all have, or none.
func isRefusal(result *consulexec.Result, group consulexec.Group) bool {
	node, _ := result.Node(group.Nodes[0])
	return HasRefused(node)
}

func groupHeading(s *screen.Screen, result *consulexec.Result, group consulexec.Group) string {
	heading := fmt.Sprintf("==> %s (%d)", s.NodeList(group.Nodes), len(group.Nodes))

	succeeded := group.State == consulexec.StateExited && group.ExitCode == 0
	if isRefusal(result, group) {
		heading += ": refused the job"
	} else if !succeeded || !s.StdoutIsTerminal {
		heading += ": " + Outcome(group.State, group.ExitCode)
	}
	return outcomeColor(group.State, group.ExitCode).Sprint(heading)
}

// writeIndented copies output line by line. It passes each line through prepare.
func writeIndented(w *bufio.Writer, output io.Reader, prepare func(line string) string) {
	lines := bufio.NewReader(output)
	for {
		line, _ := lines.ReadString('\n') // the output is in memory, so only io.EOF occurs
		if line == "" {
			return
		}
		w.WriteString(indent)
		w.WriteString(prepare(strings.TrimSuffix(line, "\n")))
		w.WriteByte('\n')
	}
}
