package linediff

import "slices"

// sampleSize is roughly how many lines of a text findAnchors keeps in memory.
const sampleSize = 1 << 15

// An anchorLength is the number of consecutive lines that must be unique to form an anchor.
type anchorLength int

// anchorLengths are tried in this order. A long anchor is unlikely to match by accident, and exists
// even in a text in which every line repeats. Single lines remain if the changes are dense.
var anchorLengths = []anchorLength{32, 1}

// findAnchors returns the offsets of some lines at which two texts can be aligned, in order. Each
// such line ends a series of lines that occurs exactly once in each text.
func findAnchors(oldText, newText Text, length anchorLength) []pair {
	// The rate is odd, so that all bits of a hash affect whether the hash is sampled.
	rate := uint64(max(oldText.countLines(), newText.countLines())/sampleSize) | 1
	oldHashes, oldStarts := sample(oldText, length, rate)
	newHashes, newStarts := sample(newText, length, rate)

	anchors := uniqueCommon(oldHashes, newHashes)
	for i, p := range anchors {
		anchors[i] = pair{x: oldStarts[p.x], y: newStarts[p.y]}
	}
	return anchors
}

// sample returns about one in rate of the series of lines in t: the hash of each series, and the
// offset of its last line. The choice depends on the hash alone, so a series is chosen in both
// texts or in neither.
func sample(t Text, length anchorLength, rate uint64) (hashes []uint64, starts []int) {
	shift := 64 / uint(length) // after length lines, a line's hash has been shifted out
	counts := make(map[uint64]int)

	var hash uint64
	start := 0
	for lineHash, end := range hashLines(t) {
		hash = hash<<shift + lineHash

		// Two occurrences suffice to show that a series is not unique.
		if hash%rate == 0 && counts[hash] < 2 {
			counts[hash]++
			hashes = append(hashes, hash)
			starts = append(starts, start)
		}
		start = end
	}
	return hashes, starts
}

// uniqueCommon returns a longest common subsequence of the elements that occur exactly once in a
// and once in b.
func uniqueCommon(a, b []uint64) []pair {
	indexInA := uniqueIndexes(a)
	indexInB := uniqueIndexes(b)

	var pairs []pair
	for x, hash := range a {
		y, found := indexInB[hash]
		if found && y != notUnique && indexInA[hash] != notUnique {
			pairs = append(pairs, pair{x: x, y: y})
		}
	}
	return longestIncreasing(pairs)
}

const notUnique = -1

// uniqueIndexes maps each element of hashes to its index, or to notUnique.
func uniqueIndexes(hashes []uint64) map[uint64]int {
	indexes := make(map[uint64]int)
	for i, hash := range hashes {
		if _, found := indexes[hash]; found {
			indexes[hash] = notUnique
		} else {
			indexes[hash] = i
		}
	}
	return indexes
}

// longestIncreasing returns a longest subsequence of pairs in which y increases. It uses patience
// sorting.
func longestIncreasing(pairs []pair) []pair {
	var lowestEnds []int             // element n is the lowest y that ends a subsequence of n+1 pairs
	ranks := make([]int, len(pairs)) // how many pairs can precede each pair
	for i, p := range pairs {
		ranks[i], _ = slices.BinarySearch(lowestEnds, p.y)
		if ranks[i] == len(lowestEnds) {
			lowestEnds = append(lowestEnds, p.y)
		}
		lowestEnds[ranks[i]] = p.y
	}

	longest := make([]pair, len(lowestEnds))
	rank := len(longest) - 1
	for i, p := range slices.Backward(pairs) {
		if ranks[i] == rank {
			longest[rank] = p
			rank--
		}
	}
	return longest
}
