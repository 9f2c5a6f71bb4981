package runner

import (
	"regexp"
	"slices"
	"strings"
)

// This file passes arguments to a command that is only a program. Any other command has to refer to them, and
// ignored_args.go finds those that do not. Appending "$@" to those would be unsafe: after "true;" or "A=1",
// the arguments would be the command.

// posixShells are the shells whose commands refer to arguments as $1 and $@.
var posixShells = []string{"sh", "ash", "bash", "dash", "ksh", "mksh", "yash", "zsh"}

// shellName returns the name of a shell without its version, as "ksh" for /bin/ksh93.
func shellName(path string) string {
	name := strings.TrimSuffix(programName(path), ".exe")
	return strings.TrimRight(name, "0123456789.-")
}

// hasPOSIXShell reports whether a command with arguments is text for a POSIX shell.
func (s *Spec) hasPOSIXShell() bool {
	return s.ByAgentShell() || slices.Contains(posixShells, shellName(s.Shell))
}

// bareProgram matches a command that is only the name or the path of a program. env would take a leading "-"
// for an option, and a word with "=" for a variable. A shell would expand a leading "~".
var bareProgram = regexp.MustCompile(`^[\pL\pN_./][\pL\pM\pN_./+,@:~-]*$`)

// What a job puts around a bare program. Without env, mksh and zsh would run their own test or printf, which
// can execute an argument. The comment tells this text from a caller's own.
const (
	programPrefix = "exec /usr/bin/env "
	programSuffix = ` "$@" # consulexec`
)

// shellSpace is what may surround a bare program, as in a script of one line. The job keeps it.
const shellSpace = " \t\n"

// shellText returns the command as its shell gets it.
func (s *Spec) shellText() string {
	name := strings.Trim(s.Command, shellSpace)
	if len(s.Args) > 0 && s.hasPOSIXShell() && bareProgram.MatchString(name) {
		return strings.Replace(s.Command, name, programPrefix+quote(name)+programSuffix, 1)
	}
	return s.Command
}

// commandOf reverses [Spec.shellText].
func commandOf(text string) string {
	line := strings.Trim(text, shellSpace)
	quoted, hasPrefix := strings.CutPrefix(line, programPrefix)
	if !hasPrefix {
		return text
	}

	name, rest := unquote(quoted)
	if rest != programSuffix {
		return text
	}
	return strings.Replace(text, line, name, 1)
}
