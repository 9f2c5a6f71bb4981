package cmdline

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// A flag that ends up in the command does not restrict the run, which then reaches too many nodes.
// The checks in this file do not apply after "--".

// commandOptions have the names of flags of this program, but belong to the command if they follow
// it. Too many commands have them, as in `git --version`, `java -version` and `journalctl --follow`.
var commandOptions = []string{
	"--version", "-version", "--verbose", "--lines", "--format", "--status", "--follow",
}

// restrictingFlags select no nodes, but keep the command from running on all of them at once.
var restrictingFlags = []string{
	"exclude", "without-servers", "without-down", "dry-run", "batches", "concurrency",
}

// commonCommands have the names of flags of this program.
var commonCommands = []string{"dir", "env", "id", "node", "service", "wait"}

// typographicDashPattern matches what word processors and web pages make of "-" and "--".
var typographicDashPattern = regexp.MustCompile(`[\x{2010}-\x{2015}\x{2212}\x{FE58}\x{FE63}\x{FF0D}]`)

// variableNamePattern matches the names that are variables by convention, such as NODES and _nodes.
var variableNamePattern = regexp.MustCompile(`^[A-Z_]+$|^_`)

var separatorRemover = strings.NewReplacer("-", "", "_", "")

// checkSlips refuses flags of this program among the words of the command, of which there must be
// at least one.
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

// isCommandOption reports whether a word after the command belongs to it, although it looks like a flag.
func isCommandOption(word string) bool {
	// In `aws s3 sync --dryrun`, it has no value. With one, it more likely stands for -dry-run.
	if word == "--dryrun" {
		return true
	}

	option, _, _ := strings.Cut(word, "=")
	return slices.Contains(commandOptions, strings.ToLower(option))
}

// flagMeantBy returns the name of the flag that a word after the command stands for, or "". Other programs
// have -Id and -Wait. So another spelling of a single word without a value counts only if the flag
// would have kept the command away from nodes.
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

// flagWithoutDash returns the name of the flag that a name at the start of the command stands for, or "".
func flagWithoutDash(name string) string {
	if variableNamePattern.MatchString(name) {
		return ""
	}
	return flagSpelledAs(strings.TrimLeft(name, "-"))
}

// flagSpelledAs returns the name of the flag that differs from a spelling only in case and in what
// separates its words, or "".
func flagSpelledAs(spelling string) string {
	letters := separatorRemover.Replace(spelling)
	for _, f := range Flags() {
		if strings.EqualFold(separatorRemover.Replace(f.Name), letters) {
			return f.Name
		}
	}
	return ""
}

// commandAdvice ends the errors about a word that was taken for a flag.
const commandAdvice = "if it is part of the command, put -- before the command"

// checkLostDash refuses a command that begins with a flag whose dash is missing or is another character.
// The shell on the nodes would take nodes=web-1 for a variable, and run the rest of the command.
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
			return nil // an option of the script, or a flag after the command
		case hasDash && typographicDashPattern.MatchString(word):
			return fmt.Errorf("%q begins with a typographic dash: type - in its place; %s",
				strings.SplitN(word, "=", 2)[0], commandAdvice)
		case hasValue && name != "":
			return explainLostDash(spelling, name, value)
		case hasValue:
			continue // a variable, which a flag may follow
		case name != "" && !isPlausibleWord(spelling, name, isScript):
			return explainLostDash(spelling, name, "")
		default:
			return nil
		}
	}
	return nil
}

// wordsOfProgram splits a command that is one argument. It ends where that turns out to be a shell
// program, in which variables are common: id=$(id -u); echo $id.
func wordsOfProgram(command string) []string {
	words := strings.Fields(command)
	for i, word := range words {
		name, _, _ := strings.Cut(word, "=")
		isComputed := strings.Contains(word, "$(") || strings.Contains(word, "`")
		if isComputed || usesVariable(command, name) {
			return words[:i]
		}

		// The next word is in quotes, or belongs to another statement.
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

// isPlausibleWord reports whether a spelling of a flag's name may be meant as a command, or as the first
// argument of a script, such as "stop".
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
