package exectest

import (
	"bytes"
	"strconv"
	"strings"
	"time"

	"github.com/consulexec/consulexec/internal/runner"
)

// A runnerJob is a job for the runner, read from what the agents get.
type runnerJob struct {
	id       string // of the run
	dispatch string
	word     string // start, tell or end

	spec runner.Spec // of start; of the others only Keep and Stay
	from int64       // of tell
}

// parseJob is the reverse of Spec.Job, Tell and End of package runner. ok is false if an
// agent alone can run the job.
func parseJob(job runner.Job) (p runnerJob, ok bool) {
	if len(job.Args) != 5 || !strings.HasPrefix(job.Args[4], "cx_") {
		return p, false
	}
	facts, _ := variables(job.Args[4], "cx_")
	number := func(name string) int {
		n, _ := strconv.Atoi(facts[name]) // nothing is 0
		return n
	}
	p = runnerJob{id: facts["cx_id"], dispatch: facts["cx_name"], word: facts["cx_word"], from: int64(number("cx_from")) - 1}
	p.spec = runner.Spec{
		Command: facts["cx_command"], Timeout: time.Duration(number("cx_limit")) * time.Second, MaxOutput: runner.NoLimit,
		Stderr: facts["cx_err"] != "", RetainOutput: facts["cx_from"] != "", Retention: time.Duration(number("cx_stay")) * time.Second,
	}
	if facts["cx_max"] != "" {
		p.spec.MaxOutput = int64(number("cx_max"))
	}
	_, data, _ := bytes.Cut(job.Script, []byte("\n"))
	command, data := string(data[:number("cx_file")]), data[number("cx_file"):]
	if input := number("cx_input"); input > 0 {
		p.spec.Stdin, data = data[:input], data[input:]
	}
	env, rest := variables(string(data), "unset ")
	p.spec.Env = env
	p.spec.Args, _ = words(strings.TrimPrefix(rest, `set -- "$@"`))
	if command != "" {
		p.spec.Command = command
		if p.spec.Args == nil { // they may be too long for a process
			p.spec.Command, p.spec.Args = parseCommand(command)
		}
	}
	return p, true
}

// given returns the command and the arguments of a job that needs no runner, as
// consulexec was given them. ok is false if another program has made the job.
func given(job runner.Job) (command string, args []string, ok bool) {
	if a := job.Args; len(a) > 3 && a[1] == "-c" && a[3] == a[0] {
		return a[2], a[4:], true
	}
	command, args = parseCommand(job.Command)
	return command, args, len(job.Args) == 0 && len(job.Script) == 0
}

// parseCommand splits "set -- 'argument'; command".
func parseCommand(text string) (command string, args []string) {
	rest, found := strings.CutPrefix(text, "set --")
	if found {
		args, rest = words(rest)
		rest, found = strings.CutPrefix(rest, "; ")
	}
	if !found || args == nil {
		return text, nil
	}
	return rest, args
}

// variables reads the lines at the beginning of a shell program that set variables, and
// returns the rest. Each line, or the one before it, begins with prefix.
func variables(text, prefix string) (values map[string]string, rest string) {
	for strings.HasPrefix(text, prefix) {
		if values == nil {
			values = make(map[string]string)
		}
		name, value, _ := strings.Cut(text, "=")
		name = name[strings.LastIndexByte(name, ' ')+1:] // behind "unset NAME\nexport"
		values[name], text = unquote(value)
		text = strings.TrimPrefix(text, "\n")
	}
	return values, text
}

// words reads quoted words, each behind a space, and returns the rest.
func words(text string) (all []string, rest string) {
	for strings.HasPrefix(text, " '") || strings.HasPrefix(text, ` "`) {
		var word string
		word, text = unquote(text[1:])
		all = append(all, word)
	}
	return all, text
}

// unquote reads a quoted word as a shell does, and returns the rest.
func unquote(text string) (word, rest string) {
	var b strings.Builder
	var open byte // the quote that is open, or 0
	for i := 0; i < len(text); i++ {
		switch c := text[i]; {
		case c == '\\' && open != '\'' && i+1 < len(text):
			i++
			b.WriteByte(text[i])
		case c == open:
			open = 0
		case open != 0:
			b.WriteByte(c)
		case c == '\'' || c == '"':
			open = c
		default:
			return b.String(), text[i:]
		}
	}
	return b.String(), ""
}
