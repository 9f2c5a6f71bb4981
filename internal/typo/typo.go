// Package typo finds the name that a mistyped one was most likely meant to be.
//
// A wrong suggestion sends a command to the wrong machine, so there is none in case of doubt. In
// particular, a name with another number is another name: web-4 is no typo of web-3.
package typo

import (
	"regexp"
	"slices"
	"strings"
)

var (
	// plainName matches the names that are safe to print, and to paste into a shell. Nodes choose
	// their own names and services, so no other name is ever suggested.
	plainName = regexp.MustCompile(`^\w[\w.:-]{0,252}$`)

	// domain matches the domain of a host name, but not the rest of an IP address.
	domain = regexp.MustCompile(`\.[a-z].*`)

	number    = regexp.MustCompile(`[0-9]+`)
	nonLetter = regexp.MustCompile(`\PL`)
)

// A Dictionary has the names that exist.
type Dictionary struct {
	byNumbers map[string][]entry // by entry.numbers
}

// An entry is a name, and the parts of it that are compared.
type entry struct {
	name    string
	letters string // those before the domain, in lower case
	numbers string // those before the domain, without leading zeros
}

// NewDictionary returns a dictionary of these names, which may have duplicates.
func NewDictionary(names []string) Dictionary {
	d := Dictionary{byNumbers: make(map[string][]entry)}
	for _, name := range slices.Compact(slices.Sorted(slices.Values(names))) {
		if plainName.MatchString(name) {
			e := newEntry(name)
			d.byNumbers[e.numbers] = append(d.byNumbers[e.numbers], e)
		}
	}
	return d
}

func newEntry(name string) entry {
	host := domain.ReplaceAllString(strings.ToLower(name), "")

	var numbers string
	for _, digits := range number.FindAllString(host, -1) {
		numbers += strings.TrimLeft(digits, "0") + ","
	}
	return entry{name: name, letters: nonLetter.ReplaceAllString(host, ""), numbers: numbers}
}

// Closest returns the name that differs from this one only in case, punctuation, leading zeros, domain
// or a typo in its letters. It returns "" if there is none, or if several are equally close.
func (d Dictionary) Closest(name string) string {
	typed := newEntry(name)
	candidates := d.byNumbers[typed.numbers]

	candidates = slices.DeleteFunc(slices.Clone(candidates), func(e entry) bool {
		return !isTypo(typed.letters, e.letters)
	})
	candidates = closest(candidates, func(e entry) int { return countTypos(typed.letters, e.letters) })

	// Among equal hosts, the domain and the punctuation decide.
	isOtherHost := func(e entry) bool { return e.letters != candidates[0].letters }
	if slices.ContainsFunc(candidates, isOtherHost) {
		return ""
	}
	if len(candidates) > 1 {
		candidates = slices.DeleteFunc(candidates, func(e entry) bool {
			return countTypos(strings.ToLower(name), strings.ToLower(e.name)) > 1
		})
	}

	if len(candidates) != 1 {
		return ""
	}
	return candidates[0].name
}

// closest returns the entries that have the least distance.
func closest(entries []entry, distance func(entry) int) []entry {
	var best []entry
	var least int
	for _, e := range entries {
		d := distance(e)
		if best == nil || d < least {
			best = []entry{e}
			least = d
		} else if d == least {
			best = append(best, e)
		}
	}
	return best
}

// isTypo reports whether the letters that were typed are those that were meant, but for a slip.
func isTypo(typed, meant string) bool {
	// These are the lengths from which a word is still recognizable after one and after two typos.
	const oneTypo, twoTypos = 3, 8

	length := max(len(typed), len(meant))
	switch {
	case length-min(len(typed), len(meant)) > 2:
		return false // this only saves time
	case length >= twoTypos:
		return countTypos(typed, meant) <= 2
	case length >= oneTypo:
		return countTypos(typed, meant) <= 1
	default:
		isSwapped := len(typed) == 2 && meant == typed[1:]+typed[:1]
		return typed == meant || isSwapped
	}
}

// countTypos returns how many typos lie between two words. A typo is a byte that is missing, added,
// wrong, or swapped with the next one.
func countTypos(a, b string) int {
	// rows[i][j] is the distance between a[:i] and b[:j].
	rows := make([][]int, len(a)+1)
	for i := range rows {
		rows[i] = make([]int, len(b)+1)
		rows[i][0] = i
	}
	for j := range rows[0] {
		rows[0][j] = j
	}

	for i := 1; i <= len(a); i++ {
		for j := 1; j <= len(b); j++ {
			substitution := rows[i-1][j-1]
			if a[i-1] != b[j-1] {
				substitution++
			}
			rows[i][j] = min(substitution, rows[i-1][j]+1, rows[i][j-1]+1)

			isSwap := i > 1 && j > 1 && a[i-1] == b[j-2] && a[i-2] == b[j-1]
			if isSwap {
				rows[i][j] = min(rows[i][j], rows[i-2][j-2]+1)
			}
		}
	}
	return rows[len(a)][len(b)]
}
