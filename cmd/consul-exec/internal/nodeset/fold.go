package nodeset

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// maxBriefLength is the length in bytes above which [Brief] omits names. It is about
// six lines of a terminal.
const maxBriefLength = 500

var (
	// unsafePattern matches the characters that have a meaning in a list, or that could
	// control a terminal.
	unsafePattern = regexp.MustCompile(`^#|[\s,\[\]\pC\pZ]`)

	// numberPattern matches a number that fits an int on every platform.
	numberPattern = regexp.MustCompile(`[0-9]{1,9}`)
)

// Escape returns a name in a form that is safe to print. Nodes choose their own names,
// so a name must not be able to pose as other text or, when [Parse] reads it back, as
// other nodes: "x, db-1" becomes x\x2c\x20db-1. Ordinary names are unchanged.
func Escape(name string) string {
	return unsafePattern.ReplaceAllStringFunc(name, func(char string) string {
		return fmt.Sprintf(`\x%02x`, []rune(char)[0])
	})
}

// Fold returns a list of names in folded form, such as web-[01-05,07].example.com,db.
// It escapes each name.
func Fold(names []string) string {
	escaped := make([]string, len(names))
	familySizes := make(map[family]int)
	for i, name := range names {
		escaped[i] = Escape(name)
		for _, m := range memberships(escaped[i]) {
			familySizes[m.family]++
		}
	}

	var families []family // in the order of their first names
	numbers := make(map[family][]string)
	for _, name := range escaped {
		m := bestMembership(name, familySizes)
		if numbers[m.family] == nil {
			families = append(families, m.family)
		}
		numbers[m.family] = append(numbers[m.family], m.number)
	}

	var entries []string
	for _, f := range families {
		// A name that is given twice may have no number to put in brackets.
		if f.isSingle {
			for range numbers[f] {
				entries = append(entries, f.prefix)
			}
			continue
		}

		middle := numbers[f][0]
		if len(numbers[f]) > 1 {
			middle = "[" + foldNumbers(numbers[f]) + "]"
		}
		entries = append(entries, f.prefix+middle+f.suffix)
	}
	return strings.Join(entries, ",")
}

// Brief is like [Fold], but omits names if the list is too long for a message. It then
// says how many it has omitted.
func Brief(names []string) string {
	return BriefN(names, len(names))
}

// BriefN is like [Brief], but shows at most n names.
func BriefN(names []string, n int) string {
	n = min(n, len(names))
	text := Fold(names[:n])
	for len(text) > maxBriefLength && n > 1 {
		n /= 2
		text = Fold(names[:n])
	}

	if n < len(names) {
		text += fmt.Sprintf(" and %d more", len(names)-n)
	}
	return text
}

// A family is a set of names that differ only in one number.
type family struct {
	prefix   string // the text before the number
	suffix   string // the text after it
	isSingle bool   // the name is not folded, and prefix is all of it
}

// A membership places a name in a family.
type membership struct {
	family family
	number string // the part of the name between the family's prefix and suffix
}

// memberships returns the families that a name could be folded into: one for each
// number in it.
func memberships(name string) []membership {
	var all []membership
	for _, bounds := range numberPattern.FindAllStringIndex(name, -1) {
		start, end := bounds[0], bounds[1]
		all = append(all, membership{
			family: family{prefix: name[:start], suffix: name[end:]},
			number: name[start:end],
		})
	}
	return all
}

// bestMembership chooses the largest family of a name. Among equals, the last number
// in the name wins. A family of one is not worth folding.
func bestMembership(name string, familySizes map[family]int) membership {
	best := membership{family: family{prefix: name, isSingle: true}}
	bestSize := 2
	for _, m := range memberships(name) {
		if size := familySizes[m.family]; size >= bestSize {
			best = m
			bestSize = size
		}
	}
	return best
}

// foldNumbers sorts numbers, and joins them to ranges such as 01-05,07.
func foldNumbers(numbers []string) string {
	slices.SortFunc(numbers, func(a, b string) int {
		return cmp.Or(cmp.Compare(len(a), len(b)), strings.Compare(a, b))
	})

	var ranges []string
	for len(numbers) > 0 {
		length := 1
		for length < len(numbers) && numbers[length] == successor(numbers[length-1]) {
			length++
		}

		text := numbers[0]
		if length > 1 {
			text += "-" + numbers[length-1]
		}
		ranges = append(ranges, text)
		numbers = numbers[length:]
	}
	return strings.Join(ranges, ",")
}

// successor returns the next number, padded to the same width.
func successor(number string) string {
	n, _ := strconv.Atoi(number) // it has matched numberPattern
	return pad(n+1, len(number))
}
