package format

import (
	"regexp"
	"strings"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/cmdline"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/nodeset"
)

// endsInTest matches a command whose last step usually says "no" with the status 1 and no output.
var endsInTest = regexp.MustCompile(`(^|[;&|\n])\s*(sudo\s+)?(\S*/)?` +
	`(false|exit\s+1|test|\[\[?|!|[efpz]?grep|pidof|pkill|cmp|which|command\s+-v)` +
	`([ \t][^;&|\n]*)?[;\s]*$`)

// ShellHint returns advice for the nodes whose agent may have /bin/false as its $SHELL, or "". Every
// command exits with 1 there and prints nothing. So do many that have run, so it is only a guess.
func ShellHint(cfg *cmdline.Config, result *consulexec.Result) string {
	usesAgentShell := cfg.Command != "" && !cfg.NamesShell && !strings.HasPrefix(cfg.Command, "#!")
	if !usesAgentShell || endsInTest.MatchString(cfg.Command) {
		return ""
	}

	var names []string
	for _, node := range result.Nodes {
		isSilent := node.OutputBytes == 0 && len(node.Stderr) == 0 && !node.Truncated
		if node.State == consulexec.StateExited && node.ExitCode == 1 && isSilent {
			names = append(names, node.Node)
		}
	}
	if len(names) == 0 {
		return ""
	}

	return "exit code 1 and no output from " + nodeset.Brief(names) + ": if even `true` fails like this, " +
		"the agent's $SHELL is /bin/false; add -shell=/bin/sh"
}
