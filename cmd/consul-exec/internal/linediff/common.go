package linediff

import "slices"

// The search for common lines takes quadratic time at worst, and a fleet may need a diff for each
// node. These limit it to hundredths of a second for 1,000 lines, and to seconds for 100,000.
const (
	baseSteps    = 2_000_000
	stepsPerLine = 200
)

// A pair is the indexes of two equal elements, in the first and in the second sequence.
type pair struct{ x, y int }

// commonLines returns a longest common subsequence of two texts, or nil if finding it takes too long.
func commonLines(a, b []string) []pair {
	// Most changed lines do not occur in the other text at all, and need not burden the search.
	numbers := make(map[string]int)
	sharedA, indexesA := sharedLines(a, b, numbers)
	sharedB, indexesB := sharedLines(b, a, numbers)

	pairs, found := longestCommon(sharedA, sharedB, baseSteps+stepsPerLine*(len(a)+len(b)))
	if !found {
		return nil
	}

	// Among equal lines there are many solutions. The clearest shows a change where it has happened.
	if inPlace := equalInPlace(a, b); len(inPlace) == len(pairs) {
		return inPlace
	}

	for i, p := range pairs {
		pairs[i] = pair{x: indexesA[p.x], y: indexesB[p.y]}
	}
	return pairs
}

// sharedLines returns the lines that also occur in other, and their indexes. It represents each by
// its entry in numbers, which it adds if necessary.
func sharedLines(lines, other []string, numbers map[string]int) (shared, indexes []int) {
	isInOther := make(map[string]bool, len(other))
	for _, line := range other {
		isInOther[line] = true
	}

	for i, line := range lines {
		if !isInOther[line] {
			continue
		}
		if numbers[line] == 0 {
			numbers[line] = len(numbers) + 1
		}
		shared = append(shared, numbers[line])
		indexes = append(indexes, i)
	}
	return shared, indexes
}

// equalInPlace returns the lines that are equal and have the same index.
func equalInPlace(a, b []string) []pair {
	var pairs []pair
	for i := range min(len(a), len(b)) {
		if a[i] == b[i] {
			pairs = append(pairs, pair{x: i, y: i})
		}
	}
	return pairs
}

// A snake is a run of equal elements on a path through the edit graph.
type snake struct {
	start    pair
	length   int
	previous *snake
}

// A path leads from the start of both sequences to a point on a diagonal k = y - x.
type path struct {
	y    int // -1 if no path has reached the diagonal
	last *snake
}

// longestCommon returns a longest common subsequence, unless that takes more than maxSteps. The
// algorithm and its terms are from Wu, Manber, Myers and Miller, "An O(NP) Sequence Comparison
// Algorithm" (1990).
func longestCommon(a, b []int, maxSteps int) (pairs []pair, found bool) {
	// The algorithm needs the shorter sequence first.
	if len(a) > len(b) {
		pairs, found = longestCommon(b, a, maxSteps)
		for i, p := range pairs {
			pairs[i] = pair{x: p.y, y: p.x}
		}
		return pairs, found
	}

	offset := len(a) + 1 // furthest[offset+k] belongs to diagonal k
	furthest := slices.Repeat([]path{{y: -1}}, len(a)+len(b)+3)
	steps := 0

	// extend enters diagonal k from the better of its neighbours, and follows equal elements.
	extend := func(k int) {
		best := furthest[offset+k-1]
		best.y++
		if above := furthest[offset+k+1]; above.y > best.y {
			best = above
		}

		start := pair{x: best.y - k, y: best.y}
		for best.y-k < len(a) && best.y < len(b) && a[best.y-k] == b[best.y] {
			best.y++
		}
		length := best.y - start.y
		if length > 0 {
			best.last = &snake{start: start, length: length, previous: best.last}
		}

		furthest[offset+k] = best
		steps += 1 + length
	}

	delta := len(b) - len(a) // the diagonal on which both sequences end
	for deletions := 0; steps <= maxSteps; deletions++ {
		for k := -deletions; k < delta; k++ {
			extend(k)
		}
		for k := delta + deletions; k >= delta; k-- {
			extend(k)
		}
		if end := furthest[offset+delta]; end.y == len(b) {
			return end.pairs(), true
		}
	}
	return nil, false
}

// pairs returns the equal elements on the path, in order.
func (p path) pairs() []pair {
	var pairs []pair
	for s := p.last; s != nil; s = s.previous {
		for i := s.length - 1; i >= 0; i-- {
			pairs = append(pairs, pair{x: s.start.x + i, y: s.start.y + i})
		}
	}
	slices.Reverse(pairs)
	return pairs
}
