package format

import (
	"slices"
	"strings"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/cmdline"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/nodeset"
)

// quietWords are the parts of a command with which the status 1 and no output are nothing unusual.
var quietWords = []string{
	"false", "exit", "test", "[", "[[", "!", "grep", "egrep", "fgrep", "zgrep", "pgrep", "pidof", "pkill",
	"cmp", "which", "command", "null", // as in 2>/dev/null
}

// mayFailQuietly reports whether a command has one of the quietWords.
func mayFailQuietly(command string) bool {
	isSeparator := func(r rune) bool { return strings.ContainsRune(" \t\n;&|()/", r) }
	isQuiet := func(word string) bool { return slices.Contains(quietWords, word) }
	return slices.ContainsFunc(strings.FieldsFunc(command, isSeparator), isQuiet)
}

// ShellHint returns advice for the nodes whose agent may have /bin/false as its $SHELL, or "". Every
// command exits with 1 there and prints nothing. So do many that have run, so it is only a guess.
func ShellHint(cfg *cmdline.Config, result *consulexec.Result) string {
	usesAgentShell := cfg.Command != "" && !cfg.NamesShell && !strings.HasPrefix(cfg.Command, "#!")
	if !usesAgentShell || mayFailQuietly(cfg.Command) {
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
