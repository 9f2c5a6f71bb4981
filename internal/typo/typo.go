// Package typo finds the name that a user most likely meant by a mistyped name.
//
// A wrong suggestion could send a command to the wrong machine, so the package suggests nothing
// when in doubt. In particular, names with different numbers are different names: web-4 is not a
// typo of web-3.
package typo

import (
	"regexp"
	"slices"
	"strings"
)

var (
	// plainName matches the names that are safe to print, and to paste into a shell. Nodes choose
	// their own names and services, which therefore cannot be trusted. Only names that match are
	// ever suggested.
	plainName = regexp.MustCompile(`^\w[\w.:-]{0,252}$`)

	// domain matches the domain of a host name, but not the rest of an IP address.
	domain = regexp.MustCompile(`\.[a-z].*`)

	number    = regexp.MustCompile(`[0-9]+`)
	nonLetter = regexp.MustCompile(`\PL`)
)

// A Dictionary is a set of existing names, from which suggestions are chosen.
type Dictionary struct {
	byNumbers map[string][]entry // keyed by entry.numbers
}

// An entry is a name, and the parts of it that are compared.
type entry struct {
	name    string
	letters string // the letters before the domain, in lower case
	numbers string // the numbers before the domain, without leading zeros
}

// NewDictionary returns a Dictionary of the given names, which may contain duplicates.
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

// Closest returns the name in d that differs from name only in case, punctuation, leading zeros,
// domain, or a typo in its letters. It returns "" if there is no such name, or if several are
// equally close.
func (d Dictionary) Closest(name string) string {
	typed := newEntry(name)
	candidates := d.byNumbers[typed.numbers]

	candidates = slices.DeleteFunc(slices.Clone(candidates), func(e entry) bool {
		return !isTypo(typed.letters, e.letters)
	})
	candidates = closest(candidates, func(e entry) int { return countTypos(typed.letters, e.letters) })

	// If the closest candidates differ in their letters, suggest nothing. Otherwise, use the domain
	// and the punctuation to choose among them.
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

// closest returns the entries with the smallest distance.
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

// isTypo reports whether typed is equal to meant, or close enough to be a typo of it.
func isTypo(typed, meant string) bool {
	// These are the minimum lengths at which a word is still recognizable after one typo, and after
	// two.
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

// countTypos returns the number of typos that it takes to turn a into b. A typo is a byte that is
// missing, added, wrong, or swapped with the next byte.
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
