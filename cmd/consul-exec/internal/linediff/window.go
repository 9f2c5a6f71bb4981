package linediff

import (
	"iter"
	"slices"
)

// The parameters of the hash function FNV-1a. Unlike package maphash, the function has no random
// seed, so the same texts always produce the same diff.
const (
	fnvOffset = 14695981039346656037
	fnvPrime  = 1099511628211
)

// hashLines yields the hash of each line of t, and the offset at which the line ends.
func hashLines(t Text) iter.Seq2[uint64, int] {
	return func(yield func(uint64, int) bool) {
		hash := uint64(fnvOffset)
		offset := 0
		for piece := range t.Pieces() {
			for i := range len(piece) {
				hash = (hash ^ uint64(piece[i])) * fnvPrime
				if piece[i] != '\n' {
					continue
				}
				if !yield(hash, offset+i+1) {
					return
				}
				hash = fnvOffset
			}
			offset += len(piece)
		}

		if t.endsInsideLine() {
			yield(hash, offset)
		}
	}
}

// A window holds the hashes of a limited number of consecutive lines. It moves only forwards, and
// hashes no line twice.
type window struct {
	text     Text
	maxLines int

	hashes []uint64
	starts []int // the offset of each line
	end    int   // the offset after the last line
}

// moveTo makes the window begin with the line at offset, and fills the window.
func (w *window) moveTo(offset int) {
	passed, _ := slices.BinarySearch(w.starts, offset)
	w.hashes = slices.Delete(w.hashes, 0, passed)
	w.starts = slices.Delete(w.starts, 0, passed)
	w.end = max(w.end, offset)
	if len(w.hashes) == w.maxLines {
		return
	}

	base := w.end
	for hash, end := range hashLines(w.text.slice(base, w.text.Len())) {
		w.hashes = append(w.hashes, hash)
		w.starts = append(w.starts, w.end)
		w.end = base + end
		if len(w.hashes) == w.maxLines {
			return
		}
	}
}

// isLast reports whether the window reaches the end of the text.
func (w *window) isLast() bool {
	return w.end == w.text.Len()
}

// trustedLines returns for how many of the window's lines the result of a search can be trusted. A
// line near the end of the window may have its counterpart just beyond the other window, and would
// then be paired with the wrong line or with none.
func (w *window) trustedLines() int {
	if w.isLast() {
		return len(w.hashes)
	}
	return len(w.hashes) * 3 / 4
}
