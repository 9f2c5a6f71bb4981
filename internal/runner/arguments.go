package runner

import (
	"regexp"
	"slices"
	"strings"
)

// This file passes arguments to a "bare program": a command that consists only of a program's name
// or path. The job appends "$@" to such a command.
//
// Any other command has to refer to its arguments itself, and ignored_args.go detects commands that
// do not. Appending "$@" to an arbitrary command would be unsafe: after "true;" or "A=1", the shell
// would execute the arguments as a command.

// posixShells are the shells whose commands refer to arguments as $1 and $@.
var posixShells = []string{"sh", "ash", "bash", "dash", "ksh", "mksh", "yash", "zsh"}

// shellName returns the name of a shell without its version, for example "ksh" for /bin/ksh93.
func shellName(path string) string {
	name := strings.TrimSuffix(programName(path), ".exe")
	return strings.TrimRight(name, "0123456789.-")
}

// hasPOSIXShell reports whether a POSIX shell runs the command. It assumes that the command has
// arguments, in which case the node uses /bin/sh if the agent's $SHELL is another kind of shell.
func (s *Spec) hasPOSIXShell() bool {
	return s.ByAgentShell() || slices.Contains(posixShells, shellName(s.Shell))
}

// bareProgram matches a command that is only the name or the path of a program. It excludes a
// leading "-", which env would treat as an option, any "=", which env would treat as an assignment,
// and a leading "~", which a shell would expand.
var bareProgram = regexp.MustCompile(`^[\pL\pN_./][\pL\pM\pN_./+,@:~-]*$`)

// A job puts programPrefix and programSuffix around a bare program. Without env, mksh and zsh would
// run their built-in test or printf, which can execute code in an argument. The shell comment in
// the suffix lets commandOf distinguish this text from a command that the caller wrote.
const (
	programPrefix = "exec /usr/bin/env "
	programSuffix = ` "$@" # consulexec`
)

// shellSpace lists the characters that may surround a bare program, such as the final newline of a
// one-line script. The job preserves them.
const shellSpace = " \t\n"

// shellText returns the text that the shell receives. That is the command itself, except that a
// bare program is wrapped so that it receives the arguments.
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

// ShiftsArgs reports whether the arguments would arrive one place too early, because the command
// has to be sent as a file. After "-c" and the command, a job passes the shell's name and then the
// arguments. A POSIX shell takes that name for $0, but Python, fish and others take it for the first
// argument, which they do not receive when they run a file.
func (s *Spec) ShiftsArgs() bool {
	isFileAnyway := s.IsScript() || s.AsScript
	becomesFile := !isFileAnyway && s.NeedsRunner() && !canBeInline(s.Command)
	return becomesFile && len(s.Args) > 0 && !s.hasPOSIXShell()
}
