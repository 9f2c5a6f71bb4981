package settings

import (
	"cmp"
	"regexp"
	"slices"
	"strings"
)

// MaxSortedNames is how many names a list that is sorted may have, and still count as an order. A longer
// one, such as that of a retry, is rarely meant as an order, and would need many more batches.
const MaxSortedNames = 20

// KeepsOrder reports whether WithNodes gives an order, which the limits for each service must not change.
func (s *Settings) KeepsOrder() bool {
	if len(s.Names) <= MaxSortedNames {
		return s.Names != nil
	}
	return !slices.IsSorted(s.Names) && !slices.IsSortedFunc(s.Names, compareNumerically)
}

var numberOrText = regexp.MustCompile(`[0-9]+|[^0-9]+`)

// compareNumerically compares names by the values of the numbers in them, so that web-2 precedes web-10.
func compareNumerically(a, b string) int {
	const all = -1
	partsOfA := numberOrText.FindAllString(a, all)
	partsOfB := numberOrText.FindAllString(b, all)
	return slices.CompareFunc(partsOfA, partsOfB, compareParts)
}

// compareParts compares two matches of numberOrText.
func compareParts(a, b string) int {
	isNumber := func(part string) bool { return '0' <= part[0] && part[0] <= '9' }
	if !isNumber(a) || !isNumber(b) {
		return strings.Compare(a, b)
	}

	a = strings.TrimLeft(a, "0")
	b = strings.TrimLeft(b, "0")
	return cmp.Or(cmp.Compare(len(a), len(b)), strings.Compare(a, b))
}
