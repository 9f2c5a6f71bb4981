// Package utf8cut moves a cut through UTF-8 text to the edge of a character, so that valid text stays
// valid. Data that is not text loses at most three bytes.
package utf8cut

import "unicode/utf8"

// maxPartial is the most bytes that a part of a character has.
const maxPartial = utf8.UTFMax - 1

// TrimEnd returns head without an incomplete character at its end. head is what precedes a cut.
func TrimEnd(head []byte) []byte {
	for i := len(head) - 1; i >= max(0, len(head)-maxPartial); i-- {
		if !utf8.RuneStart(head[i]) {
			continue
		}
		if utf8.FullRune(head[i:]) {
			return head
		}
		return head[:i]
	}
	return head
}

// TrimStart returns tail without the rest of a character at its start. tail is what follows a cut.
func TrimStart(tail []byte) []byte {
	start := 0
	for start < min(len(tail), maxPartial) && !utf8.RuneStart(tail[start]) {
		start++
	}
	return tail[start:]
}
