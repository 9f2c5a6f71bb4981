// Package runner has the program that runs on the nodes, beside a command that an agent
// alone can't serve. Consul's agents never end a command, and forget it when they are
// restarted. job.sh is the program; docs/design.md has a picture of its processes.
package runner

import (
	_ "embed" // for the program
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"
)

// A Job is the part of a job spec that says what a node runs: Args if it has
// some, else Script, else Command. An agent writes a Script to a file in any
// case.
type Job struct {
	Command string   `json:",omitempty"`
	Args    []string `json:",omitempty"`
	Script  []byte   `json:",omitempty"`
}

// NoLimit is a MaxOutput that limits nothing.
const NoLimit = -1

// MaxArgLen is how many bytes an argument or a variable of a process may have. Linux
// has the limit MAX_ARG_STRLEN, which counts the NUL byte at the end.
const MaxArgLen = 128<<10 - 1

// maxText is how many bytes a command may have in the text of a job. That text is one
// argument of a process, together with the program. A longer command is in the data.
const maxText = 64 << 10

// A Spec says what a node runs, and how.
type Spec struct {
	Command string   // a script if it begins with #!
	Args    []string // its $1, $2, …

	Shell     string            // of a command; the agent's own if empty
	Env       map[string]string // added to the agent's environment
	Stdin     []byte            // nothing if nil
	MaxOutput int64             // in bytes; NoLimit passes all on
	Timeout   time.Duration     // none if 0
	Killable  bool              // whether End can end it
	Stderr    bool              // whether standard error comes apart, before the note
	Reason    string            // a line for the system log of the node; none if empty

	// RetainOutput says that the node keeps the output, too, not only how the command ended. Stay
	// is for how long it does so after the end. Without its agent, it does so for 50 minutes
	// at most, or for Spare if that is longer.
	RetainOutput               bool
	Retention, OrphanRetention time.Duration
}

// IsScript reports whether the command is a script, which names its interpreter.
func (s *Spec) IsScript() bool { return strings.HasPrefix(s.Command, "#!") }

// ByAgentShell reports whether the shell that the agent's environment names runs the
// command.
func (s *Spec) ByAgentShell() bool { return !s.IsScript() && s.Shell == "" }

// NeedsRunner reports whether s needs more than an agent can do.
func (s *Spec) NeedsRunner() bool {
	return s.IsScript() || len(s.Command)+len(setArgs(s.Args)) > MaxArgLen || !s.isText() || len(s.Env) > 0 || s.Stdin != nil || s.MaxOutput != NoLimit ||
		s.Timeout > 0 || s.Killable || s.Stderr || s.RetainOutput || s.Reason != ""
}

// isText reports whether a job spec can hold command and arguments. JSON would
// change other bytes on the way to the agents.
func (s *Spec) isText() bool {
	return utf8.ValidString(s.Command) && !slices.ContainsFunc(s.Args, func(arg string) bool { return !utf8.ValidString(arg) })
}

// Job returns the job that starts the command in the run with this ID. Each dispatch has
// a name of its own.
func (s *Spec) Job(id, dispatch string) Job {
	switch {
	case s.NeedsRunner():
		return s.wrap(id, dispatch)
	case s.Shell != "":
		return Job{Args: append([]string{s.Shell, "-c", s.Command, s.Shell}, s.Args...)}
	}
	return Job{Command: setArgs(s.Args) + s.Command}
}

// setArgs returns the beginning of a shell program that sets $1, $2, …. It is empty
// without arguments.
func setArgs(args []string) string {
	if len(args) == 0 {
		return ""
	}
	return "set --" + quoteAll(args) + "; "
}

var (
	//go:embed job.sh
	source string
	//go:embed sweeper.sh
	sweeper string
	//go:embed errors.sh
	keepErrors string

	program = "cx_sweeper=" + quote(withoutComments(sweeper)) + "\n" + withoutComments(source)
)

// withoutComments drops comments, empty lines and tabs, which would only make each job larger.
// No quoted text has a # after a space, or begins a line with # or a tab.
func withoutComments(source string) string {
	var text strings.Builder
	for line := range strings.Lines(source) {
		line, _, _ = strings.Cut(strings.TrimSpace(line), " # ")
		if line != "" && !strings.HasPrefix(line, "#") {
			text.WriteString(line + "\n")
		}
	}
	return text.String()
}

// facts are what a job tells the program, by the names of its variables without cx_.
type facts map[string]string

// factNames has the names in the order in which a job has them.
var factNames = []string{"id", "word", "name", "stay", "spare", "from", "limit", "max", "err", "reason", "shell", "option", "size", "file", "input", "command"}

// The words of a job.
const (
	wordStart = "start"
	wordTell  = "tell"
	wordEnd   = "end"
)

// launch runs the program. The program's text is in the environment. In the arguments,
// a search for the command among the processes would find it. Only bash has B among its
// options. It still heeds its environment here, so this is one line of special built-ins.
const launch = `consulexec=$1; export consulexec; case $- in *B*) set -- -p ;; *) set -- ;; esac; ` +
	`trap 'printf "\000consulexec-%[1]s \000consulexec: not run: there is no setsid\n\000consulexec-%[1]s 126-,refused\000"; exit 126' EXIT; ` +
	`exec setsid /bin/sh ${1-} -c 'eval "$consulexec"' consulexec-%[1]s "$PPID" ${1-}`

// job returns the job of a run with these facts.
func (f facts) job(id string, data []byte) Job {
	f["id"] = id
	var text strings.Builder
	for _, name := range factNames {
		fmt.Fprintf(&text, "cx_%s=%s\n", name, quote(f[name]))
	}
	line := fmt.Sprintf(launch, id)
	if f["word"] != wordStart { // a question that can't start knows nothing of the command
		line = strings.Replace(line, "exec setsid", "trap - EXIT; exec setsid", 1)
	}
	return Job{Args: []string{"/bin/sh", "-c", line, "sh", text.String() + program}, Script: data}
}

// StatusJob returns the job that says what has become of a run, and prints its output from a
// byte on if that is kept. It waits for the command's end. If the run has not begun on
// the node, it never will; the node remembers that for the time stay. A newer question
// of the run ends this one.
func StatusJob(id, dispatch string, keep bool, from int64, stay time.Duration) Job {
	return question(wordTell, id, dispatch, keep, from, stay)
}

// KillJob returns the job that does the same, but first ends the command.
func KillJob(id, dispatch string, keep bool, from int64, stay time.Duration) Job {
	return question(wordEnd, id, dispatch, keep, from, stay)
}

func question(word, id, dispatch string, keep bool, from int64, stay time.Duration) Job {
	f := facts{"word": word, "name": dispatch, "stay": seconds(stay)}
	if keep {
		f["from"] = strconv.FormatInt(from+1, 10)
	}
	return f.job(id, nil)
}

// wrap returns the job that runs the command under the runner. If the command can't be
// in the text of a job, it is in a file, as a script is.
func (s *Spec) wrap(id, dispatch string) Job {
	f := facts{"word": wordStart, "name": dispatch, "stay": seconds(s.Retention), "limit": seconds(s.Timeout), "reason": s.Reason, "shell": s.Shell}
	if s.RetainOutput {
		f["from"] = "1"
	}
	if s.MaxOutput >= 0 {
		f["max"] = strconv.FormatInt(s.MaxOutput, 10)
	}
	if s.OrphanRetention > 50*time.Minute {
		f["spare"] = seconds(s.OrphanRetention)
	}
	if s.Stderr {
		f["err"] = withoutComments(keepErrors)
	}
	file, variables := "", exports(s.Env, s.Args)
	switch {
	case s.IsScript():
		f["shell"], f["option"], _ = Interpreter(s.Command)
		file = s.Command
	case slices.ContainsFunc(s.Args, func(arg string) bool { return len(arg) > MaxArgLen }):
		file, variables = setArgs(s.Args)+s.Command, exports(s.Env, nil) // no process can have such an argument
	case len(s.Command) > maxText || !utf8.ValidString(s.Command):
		file = s.Command
	default:
		f["command"] = s.Command
	}
	if len(file)+len(s.Stdin)+len(variables) == 0 {
		return f.job(id, nil)
	}
	data := slices.Concat([]byte(head(id)), []byte(file), s.Stdin, []byte(variables))
	for name, length := range map[string]int{"size": len(data), "file": len(file), "input": len(s.Stdin)} {
		f[name] = strconv.Itoa(length)
	}
	return f.job(id, data)
}

// head returns the first line of a run's data.
func head(id string) string { return "consulexec-" + id + "\n" }

// Interpreter returns the interpreter of a script's #! line and its argument, as
// the system would: the argument is the rest of the line.
func Interpreter(script string) (interpreter, word string, err error) {
	line, _, _ := strings.Cut(strings.TrimPrefix(script, "#!"), "\n")
	line, _, _ = strings.Cut(line, "\x00")
	if !utf8.ValidString(line) {
		return "", "", errors.New("its #! line is not valid UTF-8")
	}
	interpreter = strings.Trim(line, " \t")
	if i := strings.IndexAny(interpreter, " \t"); i >= 0 {
		interpreter, word = interpreter[:i], strings.TrimLeft(interpreter[i:], " \t")
	}
	if interpreter != "" && !strings.Contains(interpreter, "/") {
		interpreter = "./" + interpreter // the system does not look into PATH
	}
	return interpreter, word, nil
}

// seconds returns a time, rounded up to whole seconds. For 0 it returns an empty text.
func seconds(d time.Duration) string {
	if d <= 0 {
		return ""
	}
	return strconv.Itoa(int(min((d-1)/time.Second+1, math.MaxInt32)))
}

// exports returns a shell program that sets variables, and adds args to $1, $2, …. A
// shell may give some variables, such as SECONDS, a meaning of its own until they are
// unset.
func exports(env map[string]string, args []string) string {
	var text strings.Builder
	for _, name := range slices.Sorted(maps.Keys(env)) {
		fmt.Fprintf(&text, "unset %s\nexport %[1]s=%s\n", name, quote(env[name]))
	}
	if len(args) > 0 {
		text.WriteString(`set -- "$@"` + quoteAll(args))
	}
	return text.String()
}

// quoteAll quotes words for the shell, each after a space.
func quoteAll(words []string) string {
	var text strings.Builder
	for _, word := range words {
		text.WriteString(" " + quote(word))
	}
	return text.String()
}

// quote quotes a word for the shell, in the shorter of two ways. Within single quotes,
// a single quote takes four bytes. Within double quotes, each special character takes
// two.
func quote(word string) string {
	special := 0
	for _, c := range []string{`\`, "$", "`", `"`} {
		special += strings.Count(word, c)
	}
	if 3*strings.Count(word, "'") <= special {
		return "'" + strings.ReplaceAll(word, "'", `'\''`) + "'"
	}
	return `"` + doubleQuoted.Replace(word) + `"`
}

// doubleQuoted escapes what double quotes leave special.
var doubleQuoted = strings.NewReplacer(`\`, `\\`, "$", `\$`, "`", "\\`", `"`, `\"`)
