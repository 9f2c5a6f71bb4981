package linediff

import "slices"

// These constants limit the number of steps in the search for common lines. The search takes
// quadratic time in the worst case, and the program may need a diff for every node of a fleet.
const (
	// One search takes at most hundredths of a second for 1,000 lines, and less than a second for
	// two full windows.
	baseSteps    = 2_000_000
	stepsPerLine = 200

	// All searches share a budget, which starts with enough for two such windows. Each diff adds
	// enough for any two texts of 200 lines. Each line adds enough for a text in which lines repeat,
	// and one line in a hundred has changed.
	initialBudget = 2 * (baseSteps + stepsPerLine*2*windowLines)
	budgetPerDiff = 50_000
	budgetPerLine = 4
)

// A searcher searches for common lines, which are represented by their hashes.
type searcher struct {
	spent int // how many steps of initialBudget are gone; negative if more were added than used
}

// commonLines returns a longest common subsequence of a and b. If finding one takes too long, it
// considers only the lines that are unique in both, and isLongest is false.
func (s *searcher) commonLines(a, b []uint64) (pairs []pair, isLongest bool) {
	// Most changed lines do not occur in the other text at all. Remove them first, to speed up the
	// search.
	sharedB, indexesB := sharedLines(b, a)
	sharedA, indexesA := sharedLines(a, sharedB)

	numLines := len(a) + len(b)
	s.spent -= budgetPerLine * numLines
	maxSteps := min(initialBudget-s.spent, baseSteps+stepsPerLine*numLines)
	pairs, steps := longestCommon(sharedA, sharedB, maxSteps)
	s.spent += min(steps, maxSteps)

	isLongest = pairs != nil || steps <= maxSteps
	if !isLongest {
		pairs = uniqueCommon(sharedA, sharedB)
	}

	for i, p := range pairs {
		pairs[i] = pair{x: indexesA[p.x], y: indexesB[p.y]}
	}
	return pairs, isLongest
}

// sharedLines returns the elements of lines that may also occur in other, and their indexes in
// lines. It uses a Bloom filter, which is several times as fast as a map.
func sharedLines(lines, other []uint64) (shared []uint64, indexes []int) {
	filter := make([]uint64, len(other)+1)
	for _, line := range other {
		word, mask := filterBits(line, len(filter))
		filter[word] |= mask
	}

	shared = make([]uint64, 0, len(lines))
	indexes = make([]int, 0, len(lines))
	for i, line := range lines {
		if word, mask := filterBits(line, len(filter)); filter[word]&mask == mask {
			shared = append(shared, line)
			indexes = append(indexes, i)
		}
	}
	return shared, indexes
}

// filterBits returns the three bits that represent a line in a Bloom filter of numWords words.
func filterBits(hash uint64, numWords int) (word, mask uint64) {
	hash *= 0x9e3779b97f4a7c15 // Fibonacci hashing, because similar lines have similar hashes
	word = (hash >> 32) * uint64(numWords) >> 32
	mask = 1<<(hash>>26%64) | 1<<(hash>>20%64) | 1<<(hash>>14%64)
	return word, mask
}

// preferInPlace returns a pair for each index at which a and b have the same line, if there are as
// many such indexes as pairs. Otherwise it returns pairs.
func preferInPlace(pairs []pair, a, b []uint64) []pair {
	inPlace := make([]pair, 0, len(pairs))
	for i := range min(len(a), len(b)) {
		if a[i] == b[i] {
			inPlace = append(inPlace, pair{x: i, y: i})
		}
	}

	if len(inPlace) >= len(pairs) {
		return inPlace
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

// longestCommon returns a longest common subsequence of a and b, and the number of steps that the
// search took. It gives up if that number exceeds maxSteps. The algorithm and its terms are from
// Wu, Manber, Myers and Miller, "An O(NP) Sequence Comparison Algorithm" (1990).
func longestCommon(a, b []uint64, maxSteps int) (pairs []pair, steps int) {
	// The algorithm needs the shorter sequence first.
	if len(a) > len(b) {
		pairs, steps = longestCommon(b, a, maxSteps)
		for i, p := range pairs {
			pairs[i] = pair{x: p.y, y: p.x}
		}
		return pairs, steps
	}

	offset := len(a) + 1 // furthest[offset+k] is the furthest path on diagonal k
	furthest := slices.Repeat([]path{{y: -1}}, len(a)+len(b)+3)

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
			return end.pairs(), steps
		}
	}
	return nil, steps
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
