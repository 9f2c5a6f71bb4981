package cmdline

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// This file detects slips: flags of this program that ended up in the command by mistake. Such a
// flag does not restrict the run, so the command could reach too many nodes. The checks do not
// apply to words after "--".

// commandOptions are options that share a name with a flag of this program, but are assumed to
// belong to the command when they follow it. They are too common to refuse, as in `git --version`,
// `java -version` and `journalctl --follow`.
var commandOptions = []string{
	"--version", "-version", "--verbose", "--lines", "--format", "--status", "--follow", "--stderr",
}

// restrictingFlags are flags that do not select nodes, but still keep the command from running on
// all nodes at once.
var restrictingFlags = []string{
	"exclude", "without-servers", "without-down", "dry-run", "batches", "concurrency",
}

// commonCommands are programs and shell builtins that share a name with a flag of this program.
var commonCommands = []string{"dir", "env", "id", "node", "service", "wait"}

// typographicDashPattern matches the characters that word processors and web pages substitute for
// "-" and "--".
var typographicDashPattern = regexp.MustCompile(`[\x{2010}-\x{2015}\x{2212}\x{FE58}\x{FE63}\x{FF0D}]`)

// variableNamePattern matches names that by convention belong to shell variables, such as NODES and
// _nodes.
var variableNamePattern = regexp.MustCompile(`^[A-Z_]+$|^_`)

var separatorRemover = strings.NewReplacer("-", "", "_", "")

// checkSlips returns an error if any word of the command appears to be a flag of this program.
// words must not be empty.
func checkSlips(words []string) error {
	if err := checkLostDash(words); err != nil {
		return err
	}

	for _, word := range words[1:] {
		if word == "--" {
			break
		}
		if isCommandOption(word) {
			continue
		}
		if name := flagMeantBy(withPlainDashes(word)); name != "" {
			return fmt.Errorf("-%s after the command: flags go before the command; %s", name, commandAdvice)
		}
	}
	return nil
}

// isCommandOption reports whether word, which follows the command's name, belongs to the command
// even though it looks like a flag of this program.
func isCommandOption(word string) bool {
	// Accept a bare --dryrun, as in `aws s3 sync --dryrun`. With a value, the word is more likely a
	// misspelling of -dry-run.
	if word == "--dryrun" {
		return true
	}

	option, _, _ := strings.Cut(word, "=")
	return slices.Contains(commandOptions, strings.ToLower(option))
}

// flagMeantBy returns the name of the flag that the user probably meant by word, which follows the
// command's name. It returns "" if there is no such flag.
//
// A spelling that differs in case, dashes or underscores counts too. However, other programs have
// options such as -Id and -Wait. So if such a spelling is a single word without a value, it counts
// only if the flag would have selected nodes or restricted the run.
func flagMeantBy(word string) string {
	spelling := flagName(word)
	name := flagSpelledAs(spelling)

	isUnmistakable := spelling == name || strings.Contains(word, "=") || strings.ContainsAny(spelling, "-_")
	restricts := FlagNamed(name).selects || slices.Contains(restrictingFlags, name)
	if isUnmistakable || restricts {
		return name
	}
	return ""
}

// flagWithoutDash returns the name of the flag that the user may have meant by name, which appears
// at the start of the command. It returns "" if there is no such flag, or if name looks like a
// shell variable.
func flagWithoutDash(name string) string {
	if variableNamePattern.MatchString(name) {
		return ""
	}
	return flagSpelledAs(strings.TrimLeft(name, "-"))
}

// flagSpelledAs returns the name of the flag that matches spelling when case, dashes and
// underscores are ignored. It returns "" if no flag matches.
func flagSpelledAs(spelling string) string {
	letters := separatorRemover.Replace(spelling)
	for _, f := range Flags() {
		if strings.EqualFold(separatorRemover.Replace(f.Name), letters) {
			return f.Name
		}
	}
	return ""
}

// commandAdvice is appended to errors about a word of the command that looks like a flag or a
// flag's value.
const commandAdvice = "if it is part of the command, put -- before the command"

// checkLostDash refuses a command that begins with a flag whose dash is missing or was replaced by
// a typographic dash. For example, the shell on the nodes would treat nodes=web-1 as a variable
// assignment, and run the rest of the command.
func checkLostDash(words []string) error {
	isScript := words[0] == "-"
	if isScript {
		words = words[1:] // as in "- nodes=web-1"
	} else if len(words) == 1 {
		words = wordsOfProgram(words[0])
	}

	for _, word := range words {
		plain := withPlainDashes(strings.TrimSpace(word))
		spelling, value, hasValue := strings.Cut(plain, "=")
		name := flagWithoutDash(spelling)
		hasDash := strings.HasPrefix(plain, "-")

		switch {
		case isScript && strings.HasPrefix(word, "-"):
			return nil // either an option of the script, or a misplaced flag that checkSlips finds
		case hasDash && typographicDashPattern.MatchString(word):
			return fmt.Errorf("%q begins with a typographic dash: type - in its place; %s",
				strings.SplitN(word, "=", 2)[0], commandAdvice)
		case hasValue && name != "":
			return explainLostDash(spelling, name, value)
		case hasValue:
			continue // a variable assignment; the next word may still be a flag
		case name != "" && !isPlausibleWord(spelling, name, isScript):
			return explainLostDash(spelling, name, "")
		default:
			return nil
		}
	}
	return nil
}

// wordsOfProgram splits a command that was given as a single argument into words for checkLostDash.
// It stops at the first sign that the command is a shell program, because variables named like
// flags are common in programs, as in `id=$(id -u); echo $id`.
func wordsOfProgram(command string) []string {
	words := strings.Fields(command)
	for i, word := range words {
		name, _, _ := strings.Cut(word, "=")
		isComputed := strings.Contains(word, "$(") || strings.Contains(word, "`")
		if isComputed || usesVariable(command, name) {
			return words[:i]
		}

		// The next word may be inside quotes, or belong to another statement.
		if strings.ContainsAny(word, `;"'`) {
			return words[:i+1]
		}
	}
	return words
}

// variablePattern matches the use of a variable, as in $a, ${a} and $((a+1)).
var variablePattern = regexp.MustCompile(`\$(?:\{|\(\(\s*)?(\w+)`)

func usesVariable(command, name string) bool {
	if flagWithoutDash(name) == "" {
		return false
	}
	isName := func(match []string) bool { return match[1] == name }
	return slices.ContainsFunc(variablePattern.FindAllStringSubmatch(command, -1), isName)
}

// isPlausibleWord reports whether spelling, which matches the flag called name, could well be meant
// as a command or, if isScript is true, as a script's first argument, such as "stop".
func isPlausibleWord(spelling, name string, isScript bool) bool {
	if isScript {
		return name != "nodes" && !strings.Contains(name, "-")
	}
	return slices.Contains(commonCommands, spelling)
}

// explainLostDash returns the error for a flag without its dash. value may be empty.
func explainLostDash(spelling, name, value string) error {
	corrected := usage(name)
	if value != "" && !FlagNamed(name).isSecret {
		corrected = "-" + name + "=" + ShellQuote(value)
	}
	return fmt.Errorf("%q looks like a flag without its dash: write %s; %s",
		strings.TrimLeft(spelling, "-"), corrected, commandAdvice)
}

func withPlainDashes(word string) string {
	return typographicDashPattern.ReplaceAllString(word, "-")
}

func isFlag(name string) bool {
	return FlagNamed(name).Name != ""
}
