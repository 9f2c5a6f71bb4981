package runner

import (
	"regexp"
	"strings"
	"unicode/utf8"
)

// This file finds the binary tail of a script, such as the archive in a self-extracting installer:
//
//	#!/bin/sh
//	sed '1,/^__ARCHIVE__$/d' "$0" | tar xz
//	exit
//	__ARCHIVE__
//	(the tail)
//
// The first bytes of a tail may look like text, and a script's text may contain a control character
// or Latin-1. So a script has a tail only if it contains a NUL or does not end with text, and the tail
// is found from the script's last statement, if there is one.

var (
	// lastStatement matches a line after which the interpreter reads no more of the script, unless the
	// line is in a block.
	lastStatement = regexp.MustCompile(`^\s*(__END__|__DATA__|([^#]*;\s*)?` +
		`(exit( +[\w$?"{}]+)?|exec +[^\s<>&{\d].*) *;?( +#.*)?)\s*$`)

	// blockEnd matches a line that ends a block of a shell script.
	blockEnd = regexp.MustCompile(`^\s*((fi|done|esac)\b|;;|[})])`)
)

const (
	// maxStatementLen is the length of the longest line that is compared with these expressions,
	// which are too slow for megabytes of data.
	maxStatementLen = 1024

	// maxLinesToMarker is how many lines after the last statement may be the marker.
	maxLinesToMarker = 10

	// minMarkerLen keeps the first bytes of a tail from being mistaken for a marker.
	minMarkerLen = 3
)

// tailOffset returns the offset of a script's binary tail, or len(script) if there is none.
func tailOffset(script string) int {
	hasNUL := strings.Contains(script, "\x00") // which no text contains
	if !hasNUL && endsWithText(script) {
		return len(script)
	}

	codeEnd := 0      // the offset after the last statement, or 0
	binaryStart := -1 // the offset of the first line after that statement that looks binary
	offset := 0
	for line := range strings.Lines(script) {
		switch {
		case looksBinary(line):
			if binaryStart < 0 {
				binaryStart = offset
			}
		case len(line) > maxStatementLen:
		case lastStatement.MatchString(line):
			codeEnd = offset + len(line)
			binaryStart = -1
		case blockEnd.MatchString(line):
			codeEnd = 0
		}

		if strings.Contains(line, "\x00") {
			break
		}
		offset += len(line)
	}

	switch {
	case binaryStart >= 0 && codeEnd > 0:
		return codeEnd + markerEnd(script[codeEnd:binaryStart], script[:codeEnd])
	case hasNUL:
		return binaryStart
	default:
		return len(script)
	}
}

// endsWithText reports whether the last line that is not empty is UTF-8 without unusual control
// characters.
func endsWithText(script string) bool {
	trimmed := strings.TrimRight(script, "\r\n")
	line := trimmed[strings.LastIndexByte(trimmed, '\n')+1:]
	return utf8.ValidString(line) && !looksBinary(line)
}

// looksBinary reports whether a line contains a control character that text does not use, or begins
// with a byte that is not UTF-8, as the signatures of xz and PNG do.
func looksBinary(line string) bool {
	isBinary := func(r rune) bool { return r < ' ' && !strings.ContainsRune("\a\b\t\n\v\f\r\x1b", r) }
	first, size := utf8.DecodeRuneInString(line)
	return (first == utf8.RuneError && size == 1) || strings.ContainsFunc(line, isBinary)
}

// markerEnd returns the offset in lines after the marker, or 0 if there is none. The marker is the
// line that code searches for in order to find the tail.
func markerEnd(lines, code string) int {
	offset := 0
	count := 0
	for line := range strings.Lines(lines) {
		offset += len(line)
		word := strings.TrimSpace(line)
		if len(word) >= minMarkerLen && strings.Contains(code, word) {
			return offset
		}

		count++
		if count == maxLinesToMarker {
			break
		}
	}
	return 0
}
