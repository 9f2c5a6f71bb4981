// Package utf8cut removes the partial character that is left when UTF-8 text is cut at an arbitrary
// byte, so that valid text stays valid. Data that is not text loses at most three bytes.
package utf8cut

import "unicode/utf8"

// maxPartial is the maximum length in bytes of a partial character.
const maxPartial = utf8.UTFMax - 1

// TrimEnd returns head, the data before a cut, without any incomplete character at its end.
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

// TrimStart returns tail, the data after a cut, without any incomplete character at its start.
func TrimStart(tail []byte) []byte {
	start := 0
	for start < min(len(tail), maxPartial) && !utf8.RuneStart(tail[start]) {
		start++
	}
	return tail[start:]
}
