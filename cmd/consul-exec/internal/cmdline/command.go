package cmdline

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/readsinput"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/textfile"
)

//lint:ignore ST1005 `consul exec` prints exactly these words.
var errNoCommand = errors.New("Must specify a command to execute") //nolint:staticcheck // as above

// specialWordPattern matches the words that a shell would not treat as literal text.
var specialWordPattern = regexp.MustCompile(strings.Join([]string{
	`^$`,                       // an empty word disappears
	"[\\s|&;<>()$`\\\\\"'*?[]", // white space, operators, expansions, quotes and globs
	`^#`,                       // a comment
	`(^|[:=])~`,                // a home directory
	`\{.*(,|\.\.).*\}`,         // a brace expansion
}, "|"))

// passedOperators are the shell operators that are accepted as words of a command. Existing scripts
// quote them so that `consul exec` passes them on to the shell on the nodes. Redirections, ";" and
// "&" are not accepted, because they are also plausible arguments: `grep '>' app.conf` would empty
// app.conf.
var passedOperators = []string{"|", "&&", "||", "(", ")"}

// nodeListPattern matches a comma-separated list of node names. The command's first word is looked
// up in Consul as a node only if it matches, because any other word may be a secret.
var nodeListPattern = regexp.MustCompile(`^[\pL\pN_.:,-]+$`)

// setShell applies -shell, whose value is a boolean or a path.
func (p *parser) setShell(value string) error {
	if useShell, err := strconv.ParseBool(value); err == nil {
		p.noShell = !useShell
		return nil
	}

	if !strings.HasPrefix(value, "/") {
		return errors.New("want true, false or the absolute path of a shell on the nodes")
	}
	p.cfg.Shell = value
	return nil
}

// flagName returns the name in -name, --name or -name=value, and "" for other words.
func flagName(word string) string {
	name, hasDash := strings.CutPrefix(word, "-")
	if !hasDash {
		return ""
	}
	name = strings.TrimPrefix(name, "-")
	name, _, _ = strings.Cut(name, "=")
	return name
}

// setCommand sets the command from the words that follow the flags.
func (p *parser) setCommand(words []string) error {
	isScript := len(words) > 0 && words[0] == "-"
	if len(words) > 1 && !isScript && !p.noShell {
		if err := checkJoinable(words); err != nil {
			return p.withSelectionAdvice(err)
		}
	}

	command := strings.Join(words, " ")
	if p.cfg.Shell != "" {
		p.addOption(consulexec.WithShell(p.cfg.Shell))
	}
	p.cfg.PossibleNode = p.possibleNode(words)

	switch {
	case isScript:
		return p.readScript(words[1:])
	case command == "":
		return errNoCommand
	case p.noShell:
		p.cfg.Command = `exec "$@"`
		p.cfg.Args = words
		p.addOption(consulexec.WithShell("/bin/sh")) // the agent's $SHELL may be nologin
		p.addOption(consulexec.WithArgs(words...))
		return p.checkNeededInput(readsinput.InArgs(words))
	default:
		p.cfg.Command = command
		return p.checkNeededInput(readsinput.InCommand(command, p.cfg.Shell))
	}
}

// possibleNode returns the value for [Config.PossibleNode], given the words of the command.
func (p *parser) possibleNode(words []string) string {
	fields := strings.Fields(strings.Join(words, " "))
	if len(fields) < 2 || fields[0] == "-" {
		return ""
	}

	first := fields[0]
	if !nodeListPattern.MatchString(first) {
		return ""
	}

	// After a list of nodes, the word may be one more node that lacks its comma. A word without a
	// digit is more likely a command, as in "-nodes=vault vault status".
	continuesList := p.endsWithNodeList() && strings.ContainsAny(first, "0123456789")
	if !p.cfg.SelectsNodes || continuesList {
		return first
	}
	return ""
}

// endsWithNodeList reports whether the argument just before the command is a list of nodes, such as
// the value of -exclude.
func (p *parser) endsWithNodeList() bool {
	if len(p.given) == 0 || p.isLiteral {
		return false
	}
	last := p.given[len(p.given)-1]
	return last.flag.Value == "NAMES"
}

// withSelectionAdvice returns err, an error about the command, with a reminder added if no flag
// selects nodes. The user may have tried to name a node before the command, as one does with ssh.
func (p *parser) withSelectionAdvice(err error) error {
	if p.cfg.SelectsNodes {
		return err
	}
	return fmt.Errorf("%w; without a flag such as -nodes=NAMES, it runs on all nodes", err)
}

// checkJoinable refuses words whose meaning would change when they are joined with spaces and
// parsed again by the shell on the nodes. The local shell has already removed any quotes, so
// `rm -rf '/a b'` would remove /a.
func checkJoinable(words []string) error {
	for _, word := range words {
		if specialWordPattern.MatchString(word) && !slices.Contains(passedOperators, word) {
			return fmt.Errorf("the shell on the nodes would not take %q as one word: %s",
				word, quotingAdvice(words))
		}
	}
	return nil
}

// quotingAdvice returns advice on how to send words that checkJoinable refused. Simply quoting the
// whole command is dangerous if it uses a local variable. With 'rm -r "/srv/$X"', X is unset on the
// nodes, so they would remove /srv.
func quotingAdvice(words []string) string {
	// If the words contain these characters, the user may want a shell to interpret them, and
	// -shell=false would be bad advice. Without a shell, `rm -r '/a b' ';' ls /srv` would remove
	// /srv too, and `rm -f '*.log'` would succeed but remove nothing.
	const shellSyntax = "|&;<>()\n#" + "$`\\*?[{~" + `'"`

	if strings.ContainsAny(strings.Join(words, " "), shellSyntax) {
		return scriptAdvice
	}
	return "add -shell=false before the command, to pass each word as it is"
}

// scriptAdvice explains how to send the command as a script. The example uses ${1:?} so that
// nothing runs if the argument is missing or empty.
const scriptAdvice = `send a script, and pass values as its arguments
  in place of:  consul-exec FLAGS ls "/srv/$X/*" '&&' date
  write:        consul-exec FLAGS - "$X" <FILE
  and in FILE:  ls "/srv/${1:?}"/* && date
only a command that takes no value from your own shell can be quoted instead, as in 'grep "a > b" /srv/*'`

// readScript reads the command from standard input as a script. args are the script's arguments.
func (p *parser) readScript(args []string) error {
	if p.noShell {
		return errors.New("-shell=false can't run a script from standard input")
	}

	script, err := p.readFile("-", maxInputSize)
	if err != nil {
		return fmt.Errorf("the script on standard input: %w", err)
	}
	script = textfile.Decode(script)
	if script == "" {
		return errors.New(
			"standard input is empty: - reads the command from it, as in consul-exec - <script")
	}

	p.cfg.Command = script
	p.cfg.Args = args
	p.addOption(consulexec.WithScript())
	p.addOption(consulexec.WithArgs(args...))
	return nil
}
