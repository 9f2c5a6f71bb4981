package screen

import (
	"fmt"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"
)

// Escape replaces every character that could control a terminal or begin a new line with a Go
// escape sequence, such as \x1b or \n. Escaping a line of valid JSON does not change its meaning.
func Escape(text string) string {
	if isPlainASCII(text) {
		return text // most text is, and the loop below is many times slower
	}

	var escaped strings.Builder
	for text != "" {
		r, size := utf8.DecodeRuneInString(text)
		char := text[:size]
		text = text[size:]

		isInvalid := r == utf8.RuneError && size == 1
		if isInvalid || isControl(r) {
			char = strings.Trim(strconv.Quote(char), `"`)
		}
		escaped.WriteString(char)
	}
	return escaped.String()
}

// isPlainASCII reports whether text consists of printable ASCII characters.
func isPlainASCII(text string) bool {
	for i := range len(text) {
		if text[i] < ' ' || text[i] > '~' {
			return false
		}
	}
	return true
}

// isControl reports whether a character controls a terminal, separates lines or changes
// the direction of text.
func isControl(r rune) bool {
	// Tab and DEL are harmless, and \x7f would not be a valid escape in JSON.
	if r == '\t' || r == '\x7f' {
		return false
	}
	return unicode.In(r, unicode.Cc, unicode.Zl, unicode.Zp, unicode.Bidi_Control)
}

// Word is like [Escape], but also escapes white space and invisible characters, so that the text
// cannot be mistaken for several columns or for a different word. It writes each byte of an escaped
// character as \xNN.
func Word(text string) string {
	var escaped strings.Builder
	for text != "" {
		r, size := utf8.DecodeRuneInString(text)
		char := text[:size]
		text = text[size:]

		if r != utf8.RuneError && r != ' ' && unicode.IsPrint(r) {
			escaped.WriteString(char)
			continue
		}
		for _, b := range []byte(char) {
			fmt.Fprintf(&escaped, `\x%02x`, b)
		}
	}
	return escaped.String()
}
