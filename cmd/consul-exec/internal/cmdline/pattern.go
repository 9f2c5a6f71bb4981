package cmdline

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/consulexec/consulexec/cmd/consul-exec/internal/nodeset"
)

var (
	// starGlobPattern matches a name with a "*" that does not follow a dot. In a regular
	// expression, such a "*" repeats one letter, which no name needs.
	starGlobPattern = regexp.MustCompile(`^\^?([\pL\pN_.*-]*[^.])?\*[\pL\pN_.*-]*\$?$`)

	// trailingGlobPattern matches a name, possibly with brackets, that ends in "*" or "?".
	// In a regular expression that is not anchored, such an end has no effect.
	trailingGlobPattern = regexp.MustCompile(`^\^?[][\pL\pN_.*?^-]*[^.*+?][*?]$`)

	// bracketPattern matches digits, commas and dashes in brackets that are not escaped.
	bracketPattern = regexp.MustCompile(`(?:^|[^\\])(\[[0-9,-]+\])`)

	longNumberPattern = regexp.MustCompile(`[0-9]{2}`)

	globReplacer = strings.NewReplacer(".", `\.`, "*", ".*", "?", ".")
)

// checkPattern refuses a regular expression that most likely selects more than was
// meant. It leaves syntax errors to the library. rangeAdvice says what to write in place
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

// findNumberRange returns the first brackets in a pattern that look like a range of
// -nodes, but mean something else: [1-20] matches 1, 2 or 0. It accepts [1-3], which
// means the same in both, and [135], which is a common character class.
func findNumberRange(pattern string) string {
	// Matches can't overlap, so adjacent brackets need a character between them.
	separated := strings.ReplaceAll(pattern, "][", "] [")

	for _, match := range bracketPattern.FindAllStringSubmatch(separated, -1) {
		brackets := match[1]
		_, err := nodeset.Parse(brackets)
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

// globsToRegexp joins alternatives to a regular expression, and translates those that
// are globs.
func globsToRegexp(alternatives []string) string {
	var translated []string
	for _, text := range alternatives {
		if isGlob(text) {
			text = "^" + globReplacer.Replace(strings.Trim(text, "^$")) + "$"
			text = strings.TrimPrefix(text, "^.*")
			text = strings.TrimSuffix(text, ".*$")
		}
		if text == "$" { // all that is left of "*"
			text = "."
		}
		translated = append(translated, text)
	}
	return strings.Join(translated, "|")
}

// matchesEverythingByAccident recognizes expressions such as "^" and "web|", which are
// what remains of "^$NAME" and "web|$NAME" if the variable is unset.
func matchesEverythingByAccident(re *regexp.Regexp) bool {
	const notInAnyName = "\x00"

	matchesEverything := re.MatchString("") && re.MatchString(notInAnyName)
	isDeliberate := strings.Trim(re.String(), "^$") == ".*"
	return matchesEverything && !isDeliberate
}
