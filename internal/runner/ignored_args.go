package runner

import (
	"regexp"
	"slices"
	"strings"
)

// IgnoresArgs reports whether the command is given arguments but evidently refers to none of them.
// The check is meant to catch a caller's oversight, and does not parse the command. When in doubt,
// it assumes that the command uses its arguments.
func (s *Spec) IgnoresArgs() bool {
	switch {
	case len(s.Args) == 0:
		return false
	case s.hasPOSIXShell():
		return !mayUseArgs(s.shellText())
	case HasArgv(s.Shell):
		return !strings.Contains(s.Command, "$") && !strings.Contains(s.Command, "argv")
	default:
		return false // a script with #!, or another language
	}
}

// HasArgv reports whether shell provides its arguments in $argv, and does not support "$@".
func HasArgv(shell string) bool {
	return slices.Contains([]string{"csh", "fish", "tcsh"}, shellName(shell))
}

// mayUseArgs reports whether a POSIX shell command contains anything that may read its arguments.
func mayUseArgs(command string) bool {
	// The shell expands a trap's text when the trap runs, no matter how that text is quoted.
	if trapWithArg.MatchString(command) {
		return true
	}

	code := strings.TrimSpace(withoutLiterals(command))
	if argExpansion.MatchString(code) {
		return true
	}
	return argReader.MatchString(environmentSetup.ReplaceAllString(code, ";"))
}

// trapWithArg matches a trap whose quoted text contains $1, $@ or the like.
var trapWithArg = regexp.MustCompile(`\btrap\s+('[^']*|"(\\.|[^"])*)\$\{?[1-9@*#]`)

// argExpansion matches $1, ${1:-x}, $@, $#, ${!n} and the like, unless a backslash escapes the "$".
var argExpansion = regexp.MustCompile(`(^|[^\\])(\\\\)*\$` +
	`(\{?(\(\w*\))?[#=]?([1-9@*]|argv|BASH_ARGV)|#|\{#\}|\{!)`)

// argReader matches a command that can read the arguments without such an expansion: getopts, a for
// or select loop without "in", or a command that runs text from elsewhere (".", source and eval).
var argReader = regexp.MustCompile(`(^|[;&|({)\n])\s*` + // the beginning of a command
	`((if|then|elif|else|while|until|do|time|command|builtin|!|\w+=\S*)\s+)*` +
	`((getopts|\.|source|eval)(\s|$)|(for|select)\s+\w+\s*(;|\sdo\b))`)

// environmentSetup matches the usual ways of setting variables for the next command, such as
// ". /etc/profile;". These are assumed not to read the arguments.
var environmentSetup = regexp.MustCompile(`(` +
	`(\.|source)\s+"?(/etc/[\w./-]+|/dev/null|(\S*/)?(\.\w+|\w*\.?env|profile|activate)(\.sh)?)"?|` +
	`eval\s+"?\$\([^()]*\)"?` +
	`)\s*(;|&&|\n)`)

// simpleExpansion matches a parameter expansion without quotes, such as ${line%% #*}, which may
// contain other such expansions, one level deep. A "#" in an expansion never begins a comment.
const simpleExpansion = `\$\{(?:[^{}"'\x60\\]|\\.|\{[^{}"'\x60\\]*\})*\}`

// shellToken matches the parts of a command that decide whether the shell expands a "$".
var shellToken = regexp.MustCompile(strings.Join([]string{
	`((?:^|[ \t\n;])#.*|'[^']*'|\\.)`, // group 1: a comment, single quotes, or an escaped character

	simpleExpansion,

	// A string in double quotes, where an apostrophe has no special meaning. The string may contain
	// a simple expansion or command substitution.
	`"(?s:\\.|[^"\\$\x60]|\$[^({"]|` + simpleExpansion + `|\$\((?:[^()"']|"[^"()]*"|'[^']*')*\))*\$?"`,

	// Group 2: a here-document, $'…', a backquote, a regular expression after =~, a pattern such
	// as @(…), a "#" that may or may not begin a comment, or a more intricate expansion or string.
	`(<<|\$'|\x60|=~|[?*+@!]\(|(?:[()&|]|\\\n)#|\$\{|")`,
}, "|"))

// withoutLiterals returns command with a space in place of each part in which the shell does not
// expand "$". It stops at the first construct with other quoting rules, such as a here-document,
// and leaves the rest of the text unchanged.
func withoutLiterals(command string) string {
	var text strings.Builder
	copied := 0
	for _, match := range shellToken.FindAllStringSubmatchIndex(command, -1) {
		start, end := match[0], match[1]
		isLiteral := match[2] >= 0
		hasOtherRules := match[4] >= 0

		if hasOtherRules {
			break
		}
		if isLiteral {
			text.WriteString(command[copied:start] + " ")
			copied = end
		}
	}
	return text.String() + command[copied:]
}
