package readsinput

import (
	"path"
	"regexp"
	"slices"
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
	operands int // how many precede the command
}

// assignmentPattern matches an argument with which env or sudo sets a variable.
var assignmentPattern = regexp.MustCompile(`^\w+=`)

// inWords examines a simple command.
func inWords(command []word, at place) string {
	if len(command) == 0 {
		return ""
	}
	dir, name := path.Split(command[0].text)
	if dir != "" && !programDirs.has(dir) {
		return ""
	}
	args := command[1:]

	for _, r := range readers {
		if r.names.has(name) && r.when.holds(at) && r.matches(args) {
			return name
		}
	}
	for _, w := range wrappers {
		if w.names.has(name) {
			return inWords(w.unwrap(args), at)
		}
	}

	switch {
	case shells.has(name):
		return inText(commandOfShell(args), at)
	case name == "su":
		return inText(commandOfSu(args), at)
	default:
		return ""
	}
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

// unwrap returns the command that the wrapper runs with these arguments, or nil if that is unknown.
func (w wrapper) unwrap(words []word) []word {
	args, ok := w.options.parse(words)
	if !ok || len(args.operands) < w.operands {
		return nil
	}

	command := args.operands[w.operands:]
	for len(command) > 0 && assignmentPattern.MatchString(command[0].text) {
		command = command[1:]
	}
	return command
}

// commandOfShell returns the command in the arguments of "sh -c", or "".
func commandOfShell(words []word) string {
	known := shellOptions
	known.flags += " -c"

	args, ok := known.parse(words)
	if !ok || !args.hasAny("-c") || len(args.operands) == 0 {
		return ""
	}
	return args.operands[0].text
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
