// Package envfile reads environment variables from a .env file, in the syntax of Docker Compose. It
// refuses the forms that Compose and a shell would read differently.
//
// Errors give a line, but never quote the file, because any part of it may be a secret. At most, they
// name a variable of this process's environment.
package envfile

import (
	"errors"
	"fmt"
	"os"
	"regexp"
	"strings"
	"unicode/utf8"

	"github.com/compose-spec/compose-go/v2/dotenv"
	"github.com/compose-spec/compose-go/v2/template"

	"github.com/consulexec/consulexec/cmd/consul-exec/internal/textfile"
)

const (
	// MaxSize limits the bytes of a file, including the values that replace its references. By default,
	// Linux allows a program half as much for its whole environment.
	MaxSize = 4 << 20

	maxAssignments = 10_000
	maxValueSize   = 128 << 10 // Linux's limit for one variable

	// maxConditionals applies to each value, because package dotenv reads the rest of the value again
	// for each conditional reference.
	maxConditionals = 100
)

// blank matches white space within a line. It includes the no-break space, which web pages and some
// keyboards put where a space was meant.
const blank = `[\t\v\f\pZ]`

// assignmentStart matches an assignment up to its "=". Its group is the name.
const assignmentStart = `^(?:export` + blank + `+)?([A-Za-z_]\w*)` + blank + `*=`

// assignmentPattern matches an assignment up to the end of its last line. Its groups are the name, the
// value with any quotes, and the comment after a value. Package dotenv would also accept a name alone,
// and text after a closing quote, and it overlooks a comment that follows a tab or an empty value.
var assignmentPattern = regexp.MustCompile(assignmentStart + `(?:` +
	blank + `+#(?:` + blank + `.*)?|` + // only a comment
	blank + `*('[^']*'|"(?s:\\.|[^"\\])*"|[^'"\s\v\pZ].*?|)(?:` + blank + `*[ \t](#.*)|` + blank + `*)` +
	`)(?:\n|$)`)

// quotedStartPattern matches the start of an assignment whose value is in quotes.
var quotedStartPattern = regexp.MustCompile(assignmentStart + blank + `*['"]`)

// These replacers act on a value in double quotes. Their first pair skips an escaped backslash.
var (
	// escapeHider hides the characters that a backslash has made literal.
	escapeHider = strings.NewReplacer(`\\`, `\\`, `\$`, `\_`, "\\`", `\_`)

	// escapeAdapter makes up for two faults of package dotenv. The package lacks the escape for a
	// backquote, without which no spelling would be left for a value with both a single quote and
	// backquotes. And it turns \$ into $$, so that in "$\$A" the first two would pair up and expose $A.
	escapeAdapter = strings.NewReplacer(`\\`, `\\`, "\\`", "`", `\$`, `\$`, `$\$`, `\$\$`)
)

// conditionalPattern matches an escape, or the start of a conditional reference: one that says what
// applies if its variable is unset, such as ${NAME:-default}.
var conditionalPattern = regexp.MustCompile(`\\.|\$\{[A-Za-z_]\w*:?[-+?]`)

// conditionalMark is put before the name in each conditional reference, because package dotenv does not
// say for which kind of reference it looks up a name.
const conditionalMark = "consulexec_conditional_"

var errEncoding = errors.New("has a NUL byte or is not UTF-8: save the file as UTF-8")

var errQuotedDefault = errors.New("the value has a quote inside a default, which a shell would remove " +
	`but Compose would keep: put double quotes only around the whole value, as in A="${A:-my app}", ` +
	`and write \" for a double quote that belongs to it`)

// defaultTokenPattern matches the parts of a value that matter to hasQuoteInDefault. Its group is not
// empty at the start of a reference that supplies a text, such as ${NAME:-default} or ${NAME:+other}.
var defaultTokenPattern = regexp.MustCompile(`\$\{(\w+:?[-+])?|[}"']`)

// nestedQuotesPattern matches the start of an assignment such as A="${A:-"my app"}", in which Compose
// takes the second quote for the end of the value.
var nestedQuotesPattern = regexp.MustCompile(
	assignmentStart + blank + `*"(?:\\.|[^"\\\n])*\$\{\w+:?[-+](?:\\.|[^}"\\\n])*".*\}`)

// A doubt is a form of value that has more than one plausible meaning, unless it is in single quotes.
type doubt struct {
	pattern *regexp.Regexp // matches the value with its quotes
	cause   string
}

var doubts = []doubt{
	{regexp.MustCompile(`\$\$|^\$['"]|^([^"].*)?\\\$`), "has a $ that may be literal"},
	{regexp.MustCompile("\\$\\(|`.*`"), "has a command, which would not be run"},
	{regexp.MustCompile(`\$\{\w*(:[^-+?]|[^\w}:+?-]|$)`), "has ${ in a form that Compose lacks"},
	{regexp.MustCompile(`^([^"].*)?\\( |$)`), "has a backslash before a space or the end of the line"},
	{
		regexp.MustCompile(`^"(([A-Za-z]:(\\[^\\].*)?|\\\\[^\\]+)\\n|(?s:\\.|[^\\])*\\[abfrtv0\n])`),
		"has a backslash that may be literal",
	},
	{regexp.MustCompile(`^([^"].*)?[^\PZ ]#`), "has a # after an unusual space, which may begin a comment"},
	{regexp.MustCompile(`^[“”„‘’]`), "begins with a typographic quote"},
	{regexp.MustCompile(`^=$`), "may be the end of the previous line's value"},
}

// Parse adds the variables in text to variables. A value may refer to the variables that are in the map
// by then, but not to the environment of this process. Compose would use that environment, so Parse
// refuses a reference such as ${NAME:-default} if only the environment sets the name.
func Parse(text string, variables map[string]string) error {
	text = textfile.WithUnixLineEnds(text)
	p := &parser{variables: variables, size: len(text)}

	const blanks = " \t\n\f\u00a0" + textfile.ByteOrderMark
	rest := strings.TrimLeft(text, blanks)
	if rest == "" {
		return errors.New("is empty: did the command that writes it fail? " +
			"to set nothing, put a comment in it, or name " + os.DevNull)
	}

	for ; rest != ""; rest = strings.TrimLeft(rest, blanks) {
		if strings.HasPrefix(rest, "#") {
			_, rest, _ = strings.Cut(rest, "\n")
			continue
		}

		length, err := p.assign(rest)
		if err != nil {
			line := 1 + strings.Count(text[:len(text)-len(rest)], "\n")
			return fmt.Errorf("line %d: %w", line, err)
		}
		rest = rest[length:]
	}
	return nil
}

// A parser holds the state of one file.
type parser struct {
	variables   map[string]string
	assignments int
	size        int // see MaxSize
}

// assign carries out the assignment at the start of text, and returns the length of its lines.
func (p *parser) assign(text string) (length int, err error) {
	p.assignments++
	if p.assignments > maxAssignments {
		return 0, fmt.Errorf("too many variables: want at most %d", maxAssignments)
	}

	match := assignmentPattern.FindStringSubmatch(text)
	if line, _, _ := strings.Cut(text, "\n"); match == nil && !isText(line) {
		return 0, errEncoding
	}
	if match == nil && nestedQuotesPattern.MatchString(text) {
		return 0, errQuotedDefault
	}
	if match == nil && quotedStartPattern.MatchString(text) {
		return 0, errors.New("the value lacks its closing quote, or text follows that quote")
	}
	if match == nil {
		return 0, errors.New("want NAME=VALUE, with a name of letters, digits and _, " +
			"and with quotes around a value of several lines")
	}

	lines, name, value, comment := match[0], match[1], match[2], match[3]
	switch {
	case len(value) > maxValueSize:
		return 0, fmt.Errorf("the value is too long: want less than %d KiB", maxValueSize>>10)
	case !isText(value):
		return 0, errEncoding
	case strings.HasPrefix(value, "'"):
		// Package dotenv would take the end of 'C:\dir\' for an escaped quote.
		p.variables[name] = value[1 : len(value)-1]
		return len(lines), nil
	case !strings.HasPrefix(value, `"`) && hasQuoteInDefault(value):
		return 0, errQuotedDefault
	}

	if cause := findDoubt(lines, value, comment); cause != "" {
		return 0, valueError(value, cause)
	}
	if err := checkShellSyntax(lines, value); err != nil {
		return 0, err
	}
	return len(lines), p.expand(name, value)
}

func isText(text string) bool {
	return utf8.ValidString(text) && !strings.Contains(text, "\x00")
}

// hasQuoteInDefault reports whether value has a quote inside a reference such as ${NAME:-default}.
func hasQuoteInDefault(value string) bool {
	depth := 0 // the references that are open, from the outermost default on
	for _, match := range defaultTokenPattern.FindAllStringSubmatch(value, -1) {
		token, beginsDefault := match[0], match[1] != ""
		if depth == 0 && !beginsDefault {
			continue
		}

		switch token {
		case `"`, "'":
			return true
		case "}":
			depth--
		default:
			depth++
		}
	}
	return false
}

// valueError returns an error that gives the cause, and tells how to make value literal.
func valueError(value, cause string) error {
	quotes := "single quotes"
	if strings.Contains(value, "'") {
		quotes = "double quotes, with a backslash before each $, `, \" and \\"
	}
	return fmt.Errorf("the value %s: to use it as it is, put it in %s", cause, quotes)
}

// exportPattern matches the start of an assignment that was written for a shell.
var exportPattern = regexp.MustCompile(`^export` + blank)

// secondNamePattern matches an unquoted value that ends in what a shell takes for another assignment.
var secondNamePattern = regexp.MustCompile(`^[^"].*[ \t][A-Za-z_]\w*=`)

// findDoubt returns the reason why value is ambiguous, or "". lines contains its whole assignment.
func findDoubt(lines, value, comment string) string {
	isQuoted := strings.HasPrefix(value, `"`)
	if isQuoted {
		value = escapeHider.Replace(value)
	}
	for _, d := range doubts {
		if d.pattern.MatchString(value) {
			return d.cause
		}
	}

	// In "A=#b" the value is "#b", and in "A= # b" it is empty. "A= #b" could be either.
	_, afterName, _ := strings.Cut(lines, "=")
	if strings.HasPrefix(value, "#") && !strings.HasPrefix(afterName, "#") {
		return "may be a comment"
	}

	// In A={"color": "dark #123"}, Compose would end the value at the "#".
	for _, quote := range []string{`"`, "'"} {
		if !isQuoted && strings.Count(value, quote)%2 == 1 && strings.Contains(comment, quote) {
			return "has a # between quotes, which may not be a comment"
		}
	}

	if exportPattern.MatchString(lines) && secondNamePattern.MatchString(value) {
		return "may include a second variable"
	}
	return ""
}

// These patterns match an unquoted value of which a shell would not take all characters literally.
var (
	// laterExportPattern matches the value in "A=b; export A".
	laterExportPattern = regexp.MustCompile(`;` + blank + `*export(?:` + blank + `+[A-Za-z_]\w*)+;?$`)

	// shellSyntaxPattern applies only after "export", because a line without that word may be meant
	// for Compose, as in A=Server=db;Port=1;
	shellSyntaxPattern = regexp.MustCompile(`[;\\'"]|(?:^|:)~`)
)

// checkShellSyntax returns an error if the syntax of a shell would become part of value. lines contains
// the whole assignment. Unlike valueError, it does not advise quoting the value as it stands, which would
// keep that syntax.
func checkShellSyntax(lines, value string) error {
	switch {
	case strings.HasPrefix(value, `"`):
		return nil
	case laterExportPattern.MatchString(value):
		return errors.New(`the value ends in "; export NAME", which only a shell would run: ` +
			"remove that part or, if it belongs to the value, put the value in single quotes")
	case exportPattern.MatchString(lines) && shellSyntaxPattern.MatchString(value):
		return errors.New(`the value follows "export", and has a semicolon, backslash, quote or ~ that ` +
			"a shell would interpret: write the text that the nodes should get in single quotes, or in " +
			"double quotes if it has a single quote or refers to a variable")
	default:
		return nil
	}
}

// expand carries out an assignment whose value may contain escapes and references.
func (p *parser) expand(name, value string) error {
	marked, numConditionals := markConditionals(value)
	if numConditionals > maxConditionals {
		return fmt.Errorf("the value has too many defaults: want at most %d", maxConditionals)
	}
	if strings.HasPrefix(value, `"`) {
		marked = escapeAdapter.Replace(marked)
	}

	usesUnset := false
	inEnvironment := "" // a name in a conditional reference that only the environment sets
	lookup := func(name string) (string, bool) {
		name, isConditional := strings.CutPrefix(name, conditionalMark)
		value, isSet := p.variables[name]
		if !isSet && isConditional {
			if _, isSetOutside := os.LookupEnv(name); isSetOutside {
				inEnvironment = name
			}
			return "", false
		}
		usesUnset = usesUnset || !isSet

		p.size += len(value)
		if p.size > MaxSize {
			value = ""
		}
		return value, true // with false, package dotenv logs the name, which may be part of a password
	}

	assignment := strings.NewReader(name + "=" + marked)
	err := dotenv.ParseWithFormat(assignment, "", p.variables, lookup, dotenv.DotEnv)
	switch {
	case inEnvironment != "":
		return fmt.Errorf("the value depends on %s, which your environment sets, but no earlier line does: "+
			`to use your value, put -env=%[1]s="$%[1]s" before this flag; otherwise unset %[1]s`,
			inEnvironment)
	case errors.As(err, new(*template.MissingRequiredError)):
		return errors.New("the value requires a variable that is unset or empty: " +
			"set it in an earlier line, or with -env before this flag")
	case err != nil: // its text quotes the value
		return valueError(value, "is invalid")
	case usesUnset:
		return valueError(value, "refers with $ to a variable that no earlier line sets")
	case p.size > MaxSize:
		return fmt.Errorf("the variables are too large: want at most %d MiB", MaxSize>>20)
	}
	return nil
}

// markConditionals adds conditionalMark to the conditional references in value, and counts them.
func markConditionals(value string) (marked string, count int) {
	marked = conditionalPattern.ReplaceAllStringFunc(value, func(match string) string {
		rest, isReference := strings.CutPrefix(match, "${")
		if !isReference {
			return match
		}
		count++
		return "${" + conditionalMark + rest
	})
	return marked, count
}
