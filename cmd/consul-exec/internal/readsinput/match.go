package readsinput

import (
	"cmp"
	"path"
	"regexp"
	"slices"
	"strings"
)

// A reader is one way to call a program so that it reads its input.
type reader struct {
	names      list
	when       condition
	options    options
	needs      list   // if not empty, one of these options must be present
	subcommand string // if not empty, the first operand
	operands   []operand
}

// A condition says where in a command a reader counts.
type condition int

const (
	anywhere     condition = iota
	ifRedirected           // its output goes to a file or a pipe
	ifWhole                // it is the whole command
)

// An operand says what a reader accepts at one position, after the options are removed.
type operand int

const (
	dash         operand = iota // "-" or /dev/stdin
	stdinPath                   // /dev/stdin, for a program to which "-" means something else
	oneWord                     // one argument that is no input file, such as the script of sed
	optionalWord                // like oneWord, but may be missing
	anyWord                     // one word, even an expansion that may become several arguments

	// These stand for all remaining operands, of which there may be none.
	dashes   // each like dash
	oneWords // each like oneWord
	anyWords // each like anyWord
)

// A wrapper is a program that runs its operands as a command, and passes its input on.
type wrapper struct {
	names    list
	options  options
	needs    list // if not empty, one of these options must be present
	operands int  // how many precede the command

	// shellFlags may stand in place of the command. The next word is then a command for a shell.
	shellFlags list
}

// assignmentPattern matches an argument with which env or sudo sets a variable.
var assignmentPattern = regexp.MustCompile(`^\w+=`)

// stdinArgumentPattern matches /dev/stdin as an argument, or as a value that is attached to an option.
var stdinArgumentPattern = regexp.MustCompile(`^(-\w|[\w-]+=)?` + devStdin + `$`)

// unnamedProgram stands for a program whose name is not known before the command runs.
const unnamedProgram = "a program"

// inWords examines a simple command.
func inWords(command []word, at place) string {
	if len(command) == 0 {
		return ""
	}
	dir, name := path.Split(command[0].text)
	args := command[1:]
	if dir != "" && !programDirs.has(dir) {
		return inAnyProgram(name, args, commandAtEnd(args), at)
	}

	for _, r := range readers {
		if r.names.has(name) && r.when.holds(at) && r.matches(args) {
			return name
		}
	}
	for _, w := range wrappers {
		if !w.names.has(name) {
			continue
		}
		if wrapped, ok := w.unwrap(args); ok {
			return inWords(wrapped, at)
		}
	}

	var text string
	switch {
	case shells.has(name):
		text, _ = commandOfShell(args)
	case suPrograms.has(name):
		text = commandOfSu(args)
	}
	return inAnyProgram(name, args, cmp.Or(text, commandAtEnd(args)), at)
}

// inAnyProgram applies the rules that need no row of the table. text is the shell's command in the
// program's arguments, or "".
func inAnyProgram(name string, args []word, text string, at place) string {
	if nonReaders.has(name) {
		return ""
	}
	if program := inText(text, at); program != "" {
		return program
	}

	if name == "cp" && len(args) > 0 {
		args = args[:len(args)-1] // the destination is not read
	}
	namesStdin := func(w word) bool { return stdinArgumentPattern.MatchString(w.text) }
	switch {
	case !slices.ContainsFunc(args, namesStdin):
		return ""
	case name == "" || strings.Contains(name, unknownText):
		return unnamedProgram
	default:
		return name
	}
}

// isInTable reports whether name is that of a reader or a wrapper.
func isInTable(name string) bool {
	isReader := slices.ContainsFunc(readers, func(r reader) bool { return r.names.has(name) })
	return isReader || slices.ContainsFunc(wrappers, func(w wrapper) bool { return w.names.has(name) })
}

func (c condition) holds(at place) bool {
	switch c {
	case ifRedirected:
		return at.isRedirected
	case ifWhole:
		return at.isWhole
	default:
		return true
	}
}

// matches reports whether the reader knows all the arguments of a program.
func (r reader) matches(words []word) bool {
	args, ok := r.options.parse(words)
	if !ok || (r.needs != "" && !args.hasAny(r.needs)) {
		return false
	}

	rest := args.operands
	if r.subcommand != "" {
		if len(rest) == 0 || rest[0].text != r.subcommand {
			return false
		}
		rest = rest[1:]
	}

	for _, want := range r.operands {
		if want.isRepeated() {
			return !slices.ContainsFunc(rest, func(w word) bool { return !want.accepts(w) })
		}
		if len(rest) == 0 {
			return want == optionalWord
		}
		if !want.accepts(rest[0]) {
			return false
		}
		rest = rest[1:]
	}
	return len(rest) == 0
}

func (o operand) isRepeated() bool {
	return o == dashes || o == oneWords || o == anyWords
}

func (o operand) accepts(w word) bool {
	switch o {
	case dash, dashes:
		return w.meansStdin()
	case stdinPath:
		return w.text == devStdin
	case anyWord, anyWords:
		return true
	default:
		return !w.isOpen
	}
}

// unwrap returns the command that the wrapper runs with these arguments, if that is known.
func (w wrapper) unwrap(words []word) (command []word, ok bool) {
	args, ok := w.options.parse(words)
	if !ok || (w.needs != "" && !args.hasAny(w.needs)) || len(args.operands) < w.operands {
		return nil, false
	}

	command = args.operands[w.operands:]
	if len(command) == 2 && w.shellFlags.has(command[0].text) {
		return []word{{text: "sh"}, {text: "-c"}, command[1]}, true
	}
	for len(command) > 0 && assignmentPattern.MatchString(command[0].text) {
		command = command[1:]
	}
	return command, true
}

// commandOfShell returns the command in the arguments of "sh -c", or "". isLast reports whether no
// argument follows that command.
func commandOfShell(words []word) (command string, isLast bool) {
	known := shellOptions
	known.flags += " -c"

	args, ok := known.parse(words)
	if !ok || !args.hasAny("-c") || len(args.operands) == 0 {
		return "", false
	}
	return args.operands[0].text, len(args.operands) == 1
}

// commandAtEnd returns the command of an "sh -c" with which the arguments of a program end, or "".
func commandAtEnd(words []word) string {
	const minWords = 3 // the shell, -c and the command

	for i := len(words) - minWords; i >= 0; i-- {
		if !isShell(words[i].text) {
			continue
		}
		if command, isLast := commandOfShell(words[i+1:]); isLast {
			return command
		}
		break
	}
	return ""
}

// commandOfSu returns the command in the arguments of "su -c", or "".
func commandOfSu(words []word) string {
	known := suOptions
	known.valued += " -c --command -s --shell"

	args, ok := known.parse(words)
	if !ok {
		return ""
	}

	var command string
	for name, value := range args.options {
		switch name {
		case "-c", "--command":
			command = value.text
		case "-s", "--shell":
			if !isShell(value.text) {
				return ""
			}
		}
	}
	return command
}
