package cmdline

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/nodeset"
)

var (
	// starGlobPattern matches a name that contains a "*" not preceded by a dot, such as web*. In a
	// regular expression, such a "*" repeats a single character, which is not useful for matching
	// names, so the user probably meant a glob.
	starGlobPattern = regexp.MustCompile(`^\^?([\pL\pN_.*-]*[^.])?\*[\pL\pN_.*-]*\$?$`)

	// trailingGlobPattern matches a name, possibly containing brackets, that ends in "*" or "?".
	// This too is probably a glob, because in an unanchored regular expression, an optional last
	// element does not affect what matches.
	trailingGlobPattern = regexp.MustCompile(`^\^?[][\pL\pN_.*?^-]*[^.*+?][*?]$`)

	// bracketPattern matches a pair of unescaped brackets that contains only digits, commas and
	// dashes.
	bracketPattern = regexp.MustCompile(`(?:^|[^\\])(\[[0-9,-]+\])`)

	longNumberPattern = regexp.MustCompile(`[0-9]{2}`)

	globReplacer = strings.NewReplacer(".", `\.`, "*", ".*", "?", ".")
)

// A Pattern is the value of -node, -service or -tag.
type Pattern struct {
	Flag string // without the dash
	Text string
}

// Option returns the library's option for the pattern.
func (p Pattern) Option() consulexec.Option {
	switch p.Flag {
	case "node":
		return consulexec.WithNodeRegexp(p.Text)
	case "service":
		return consulexec.WithServiceIDRegexp(p.Text)
	default:
		return consulexec.WithTagRegexp(p.Text)
	}
}

// OptionName returns the name of the function that makes [Pattern.Option].
func (p Pattern) OptionName() string {
	return FlagNamed(p.Flag).option
}

// LooksLikeName reports whether the pattern has no special characters other than dots, which are common
// in names.
func (p Pattern) LooksLikeName() bool {
	withoutDots := strings.ReplaceAll(p.Text, ".", "")
	return withoutDots != "" && regexp.QuoteMeta(withoutDots) == withoutDots
}

func (p *parser) addPattern(flag, text string) {
	pattern := Pattern{Flag: flag, Text: text}
	p.cfg.Patterns = append(p.cfg.Patterns, pattern)
	p.addOption(pattern.Option())
}

// checkPattern refuses a regular expression that most likely selects more than the user meant. It
// leaves syntax errors for the library to report. rangeAdvice tells the user what to write instead
// of a range of numbers.
func checkPattern(pattern, rangeAdvice string) error {
	if numbers := findNumberRange(pattern); numbers != "" {
		return fmt.Errorf("is a regular expression, in which %s stands for a single character: %s",
			numbers, rangeAdvice)
	}

	re, syntaxErr := regexp.Compile(pattern)

	alternatives := strings.Split(pattern, "|")
	if slices.ContainsFunc(alternatives, isGlob) {
		message := "is a regular expression, not a glob: you may mean " +
			singleQuote(globsToRegexp(alternatives))
		if syntaxErr == nil {
			message += "; if not, write " + singleQuote("("+pattern+")")
		}
		return errors.New(message)
	}

	if syntaxErr == nil && matchesEverythingByAccident(re) {
		return errors.New("matches every name: is a variable unset? To select all, write '.'")
	}
	return nil
}

// findNumberRange returns the first bracket expression in pattern that looks like a range for
// -nodes, or "" if there is none. In a regular expression, such a range means something else:
// [1-20] matches 1, 2 or 0. The function ignores [1-3], which means the same in both notations, and
// [135], which is a common character class.
func findNumberRange(pattern string) string {
	// bracketPattern consumes the character before a bracket, and matches cannot overlap. So put a
	// space between adjacent pairs of brackets.
	separated := strings.ReplaceAll(pattern, "][", "] [")

	for _, match := range bracketPattern.FindAllStringSubmatch(separated, -1) {
		brackets := match[1]
		_, err := nodeset.Parse(brackets, 0)
		isRange := err == nil && strings.ContainsAny(brackets, ",-")
		if isRange && longNumberPattern.MatchString(brackets) {
			return brackets
		}
	}
	return ""
}

func isGlob(text string) bool {
	return starGlobPattern.MatchString(text) || trailingGlobPattern.MatchString(text)
}

// globsToRegexp joins alternatives into one regular expression, translating any that are globs.
func globsToRegexp(alternatives []string) string {
	var translated []string
	for _, text := range alternatives {
		if isGlob(text) {
			text = "^" + globReplacer.Replace(strings.Trim(text, "^$")) + "$"
			text = strings.TrimPrefix(text, "^.*")
			text = strings.TrimSuffix(text, ".*$")
		}
		if text == "$" { // as after translating the glob "*"
			text = "."
		}
		translated = append(translated, text)
	}
	return strings.Join(translated, "|")
}

// matchesEverythingByAccident reports whether re matches every name, but probably not on purpose.
// For example, "^$NAME" and "web|$NAME" become "^" and "web|" if the variable is unset.
func matchesEverythingByAccident(re *regexp.Regexp) bool {
	const notInAnyName = "\x00"

	matchesEverything := re.MatchString("") && re.MatchString(notInAnyName)
	isDeliberate := strings.Trim(re.String(), "^$") == ".*"
	return matchesEverything && !isDeliberate
}
