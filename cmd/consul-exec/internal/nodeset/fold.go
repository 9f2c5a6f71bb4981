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
	// unsafePattern matches the characters that have a special meaning in a list of names, or that
	// could control a terminal.
	unsafePattern = regexp.MustCompile(`^#|[\s,\[\]\pC\pZ]`)

	// numberPattern matches a number that fits an int on every platform.
	numberPattern = regexp.MustCompile(`[0-9]{1,9}`)
)

// Escape returns name in a form that is safe to print. Ordinary names are unchanged.
//
// Nodes choose their own names, so a name could be crafted to look like other text, or to be read
// back by [Parse] as a list of other nodes. To prevent that, "x, db-1" becomes x\x2c\x20db-1.
func Escape(name string) string {
	return unsafePattern.ReplaceAllStringFunc(name, func(char string) string {
		return fmt.Sprintf(`\x%02x`, []rune(char)[0])
	})
}

// Fold returns names as a list in folded notation, such as web-[01-05,07].example.com,db. It
// escapes each name with [Escape].
func Fold(names []string) string {
	escaped := make([]string, len(names))
	familySizes := make(map[family]int)
	for i, name := range names {
		escaped[i] = Escape(name)
		for _, m := range memberships(escaped[i]) {
			familySizes[m.family]++
		}
	}

	var families []family // in order of first appearance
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
		// Write an unfolded name as many times as it appears in names.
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

// Brief is like [Fold], but omits names if the list is too long for a message. The result then ends
// with the number of omitted names, as in "and 12 more".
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
	suffix   string // the text after the number
	isSingle bool   // whether the name is left unfolded; prefix is then the whole name
}

// A membership places a name in a family.
type membership struct {
	family family
	number string // the part of the name between the family's prefix and suffix
}

// memberships returns the families that name could be folded into, one for each number in the name.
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

// bestMembership returns the membership of name in its largest family. In a tie, it chooses the
// family for the number that comes last in the name. If no family has a second member, the name is
// left unfolded.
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

// foldNumbers sorts numbers and joins them into ranges, such as 01-05,07.
func foldNumbers(numbers []string) string {
	slices.SortFunc(numbers, func(a, b string) int {
		return cmp.Or(cmp.Compare(len(a), len(b)), strings.Compare(a, b))
	})

	var ranges []string
	for len(numbers) > 0 {
		length := 1
		for length < len(numbers) && continuesRange(numbers[:length], numbers[length]) {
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

// continuesRange reports whether next can extend a range of consecutive numbers. A padded range cannot
// change its width, because ClusterShell rejects 01-100.
func continuesRange(numbers []string, next string) bool {
	first := numbers[0]
	isPadded := len(first) > 1 && first[0] == '0'
	if isPadded && len(next) != len(first) {
		return false
	}
	return next == successor(numbers[len(numbers)-1])
}

// successor returns the next number, padded to the same width.
func successor(number string) string {
	n, _ := strconv.Atoi(number) // numberPattern guarantees a valid number
	return pad(n+1, len(number))
}
