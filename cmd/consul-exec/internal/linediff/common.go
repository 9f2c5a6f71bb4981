package linediff

import "slices"

// These constants limit the number of steps in the search for common lines. The search takes
// quadratic time in the worst case, and the program may need a diff for every node of a fleet. With
// these limits, a search takes at most hundredths of a second for 1,000 lines, and seconds for
// 100,000.
const (
	baseSteps    = 2_000_000
	stepsPerLine = 200
)

// A pair holds the indexes of two equal elements: x in the first sequence, and y in the second.
type pair struct{ x, y int }

// commonLines returns a longest common subsequence of the lines a and b, or nil if finding one
// takes too long.
func commonLines(a, b []string) []pair {
	// Most changed lines do not occur in the other text at all. Remove them first, to speed up the
	// search.
	numbers := make(map[string]int)
	sharedA, indexesA := sharedLines(a, b, numbers)
	sharedB, indexesB := sharedLines(b, a, numbers)

	pairs, found := longestCommon(sharedA, sharedB, baseSteps+stepsPerLine*(len(a)+len(b)))
	if !found {
		return nil
	}

	// If lines repeat, there can be many longest subsequences. Prefer the one that pairs lines at
	// the same index, because it shows each change where it happened.
	if inPlace := equalInPlace(a, b); len(inPlace) == len(pairs) {
		return inPlace
	}

	for i, p := range pairs {
		pairs[i] = pair{x: indexesA[p.x], y: indexesB[p.y]}
	}
	return pairs
}

// sharedLines returns the elements of lines that also occur in other, and their indexes in lines.
// Each returned line is represented by its number in the map numbers. Lines that have no number yet
// are added to the map.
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

// equalInPlace returns a pair for each index at which a and b have the same line.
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

// longestCommon returns a longest common subsequence of a and b. If the search takes more than
// maxSteps, it gives up, and found is false. The algorithm and its terms are from Wu, Manber, Myers
// and Miller, "An O(NP) Sequence Comparison Algorithm" (1990).
func longestCommon(a, b []int, maxSteps int) (pairs []pair, found bool) {
	// The algorithm needs the shorter sequence first.
	if len(a) > len(b) {
		pairs, found = longestCommon(b, a, maxSteps)
		for i, p := range pairs {
			pairs[i] = pair{x: p.y, y: p.x}
		}
		return pairs, found
	}

	offset := len(a) + 1 // furthest[offset+k] is the furthest path on diagonal k
	furthest := slices.Repeat([]path{{y: -1}}, len(a)+len(b)+3)
	steps := 0

	// extend moves onto diagonal k from whichever neighbouring diagonal leads further, and then
	// advances for as long as the elements are equal.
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
