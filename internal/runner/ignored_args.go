package runner

import (
	"regexp"
	"slices"
	"strings"
)

// IgnoresArgs reports whether the command has arguments, and evidently refers to none of them. It looks for a
// slip, and does not parse the command: what it cannot judge counts as a use.
func (s *Spec) IgnoresArgs() bool {
	switch {
	case len(s.Args) == 0:
		return false
	case s.hasPOSIXShell():
		return !usesArgs.MatchString(expandedText(s.shellText()))
	case HasArgv(s.Shell):
		return !strings.Contains(s.Command, "$") && !strings.Contains(s.Command, "argv")
	default:
		return false // a script with #!, or another language
	}
}

// HasArgv reports whether a shell has its arguments in $argv, and knows no "$@".
func HasArgv(shell string) bool {
	return slices.Contains([]string{"csh", "fish", "tcsh"}, shellName(shell))
}

// Parts of usesArgs.
const (
	dollar       = `(^|[^\\])(\\\\)*\$`                                   // one that no backslash escapes
	commandStart = `(^|[;&|({)\n]|\b(then|else|do|command|builtin)\s)\s*` // where a command may begin
	commandRest  = `([^;&\n]|[<>]&|&>|\\\n)*`                             // its words and redirections
	textEnd      = `([\s;&)}]|''|fi|done|esac|exit\b|\$\?|\d)*$`          // nothing that takes arguments
)

// usesArgs matches the ways in which a command gets at its arguments.
var usesArgs = regexp.MustCompile(strings.Join([]string{
	dollar + `\{?(\([^)]*\))?[#!=~^+]?([1-9@*]|argv|BASH_ARGV)`, // $1, ${1:-x}, $@, zsh's ${(q)1}, …
	dollar + `(#|\{#\}|\{![#\w]+\})`,                            // their number, or one that a number selects
	`\b(for|select)\s+\w+\s*(;|\sdo\b)`,                         // a loop without "in"
	`\b(getopts|zparseopts)\s`,

	// A file counts only as the last command. Before that, it usually sets up the environment.
	commandStart + `(\.|source|eval)\s` + commandRest + textEnd,
}, "|"))

// shellToken matches the parts of a command that decide whether the shell expands a "$". Its group has those
// in which nothing is expanded.
var shellToken = regexp.MustCompile(strings.Join([]string{
	`((?:^|[ \t\n;])#.*|'[^']*'|\\.)`, // a comment, single quotes, or an escaped character
	`"(?s:\\.|[^"\\])*"`,              // double quotes, in which an apostrophe means nothing
	otherRulesPattern,
}, "|"))

// otherRulesPattern matches where quotes begin to follow other rules: at a here-document, $'…', a backquote,
// or a command that evaluates quoted text later.
const otherRulesPattern = "<<|\\$'|`|\\b(?:eval|trap|alias)\\s"

// hasOtherRules matches such a token, or double quotes around a command substitution.
var hasOtherRules = regexp.MustCompile("^(?:" + otherRulesPattern + `)|^"(?s:.*)(?:\$\(|` + "`)")

// expandedText returns a command with empty quotes in place of the parts in which the shell expands no "$".
// From where it cannot tell, the text stays as it is.
func expandedText(command string) string {
	var text strings.Builder
	copied := 0
	for _, match := range shellToken.FindAllStringSubmatchIndex(command, -1) {
		start, end := match[0], match[1]
		if hasOtherRules.MatchString(command[start:end]) {
			break
		}

		if isLiteral := match[2] >= 0; isLiteral {
			text.WriteString(command[copied:start] + "''")
			copied = end
		}
	}
	return text.String() + command[copied:]
}
