package format

import (
	"fmt"
	"strings"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/cmdline"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/screen"
)

// IsInteractive reports whether a person reads standard output as it is printed. The
// program then reports the error of each node once, and equal errors together.
func IsInteractive(cfg *cmdline.Config, s *screen.Screen) bool {
	return s.StdoutIsTerminal && cfg.Format.IsForPeople()
}

// A problemPrinter adds the errors of nodes to an interactive format.
type problemPrinter struct {
	next   Printer
	screen *screen.Screen

	showsExitCodes bool              // the format has a heading with each exit code
	reported       map[string]string // the last message about each node
}

func (p *problemPrinter) Event(event consulexec.Event) {
	p.next.Event(event)
	if event.Err != nil {
		p.report(event.Node, event.State, event.ExitCode, event.Err)
	}
}

func (p *problemPrinter) End(result *consulexec.Result, err error, status int) {
	// Some errors have no event, or have changed since.
	for _, node := range result.Nodes {
		if node.Err != nil && node.State != consulexec.StateSkipped {
			p.report(node.Node, node.State, node.ExitCode, node.Err)
		}
	}
	p.screen.Flush()
	p.next.End(result, err, status)
}

func (p *problemPrinter) report(node string, state consulexec.State, exitCode int, err error) {
	message := cmdline.ErrorText(err)
	if details, isExit := strings.CutPrefix(message, fmt.Sprintf("exit status %d", exitCode)); isExit {
		if details == "" && p.showsExitCodes {
			return
		}
		message = Outcome(state, exitCode) + details
	}
	if IsDown(err) {
		message += "; -without-down skips such nodes"
	}

	if p.reported[node] != message {
		p.reported[node] = message
		p.screen.Report(node, message, outcomeColor(state, exitCode))
	}
}

// RunErrorText returns the error of a run without its list of failed nodes, which an
// interactive format has shown. It returns "" if nothing else went wrong.
func RunErrorText(result *consulexec.Result) string {
	const prefix = "consulexec: "

	// The error of a Result that a program has made is only that list.
	onlyNodes := &consulexec.Result{}
	for _, node := range result.Nodes {
		if node.Err == nil { // also if -max-nodes did not need it
			node = consulexec.NodeResult{Node: node.Node, State: consulexec.StateExited}
		}
		onlyNodes.Nodes = append(onlyNodes.Nodes, node)
	}

	text := cmdline.ErrorText(result.Err())
	list := strings.TrimPrefix(cmdline.ErrorText(onlyNodes.Err()), prefix)
	switch {
	case list == "":
		return text
	case text == prefix+list:
		return ""
	case strings.HasPrefix(text, prefix+list):
		return strings.Replace(text, list+"; ", "", 1)
	default:
		return strings.Replace(text, "; "+list, "", 1)
	}
}
