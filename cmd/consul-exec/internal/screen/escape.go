package screen

import (
	"fmt"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"
)

// Escape replaces everything that could control a terminal or begin a line with Go's
// escape sequences, such as \x1b and \n. Valid JSON keeps its meaning.
func Escape(text string) string {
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

// isControl reports whether a character controls a terminal, separates lines or changes
// the direction of text.
func isControl(r rune) bool {
	// Both are harmless, and JSON has no escape \x7f.
	if r == '\t' || r == '\x7f' {
		return false
	}
	return unicode.In(r, unicode.Cc, unicode.Zl, unicode.Zp, unicode.Bidi_Control)
}

// Word is like [Escape], but also escapes white space and invisible characters, so that the text
// can't pose as several columns or as another word. It writes each of their bytes as \xNN.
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
