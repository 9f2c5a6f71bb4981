// Package textfile reads the files that users pass to the program, in the forms in which editors and
// shells save them.
package textfile

import (
	"fmt"
	"io"
	"strings"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// ByteOrderMark is the character with which some programs on Windows begin a text.
const ByteOrderMark = "\ufeff"

var lineEndReplacer = strings.NewReplacer("\r\r\n", "\n", "\r\n", "\n", "\r", "\n")

// Read returns all bytes of r. It fails if there are more than limit, which is a multiple of 1 KiB.
func Read(r io.Reader, limit int) (string, error) {
	content, err := io.ReadAll(io.LimitReader(r, int64(limit)+1))
	if err != nil {
		return "", err
	}

	if len(content) <= limit {
		return string(content), nil
	}
	if limit%(1<<20) == 0 {
		return "", fmt.Errorf("is too large: want at most %d MiB", limit>>20)
	}
	return "", fmt.Errorf("is too large: want at most %d KiB", limit>>10)
}

// Decode converts content to UTF-8 if it begins with a byte-order mark of UTF-16. It returns any other
// content byte for byte, because a script may end in binary data, and because the checksum of a run
// with an ID covers even the byte-order mark of a script in UTF-8.
func Decode(content string) string {
	if strings.HasPrefix(content, ByteOrderMark) {
		return content
	}

	// The decoder replaces invalid input instead of failing.
	text, _, _ := transform.String(unicode.BOMOverride(transform.Nop), content)
	return text
}

// WithUnixLineEnds returns text with "\n" at the end of each line.
func WithUnixLineEnds(text string) string {
	if !strings.Contains(text, "\r") {
		return text
	}
	return lineEndReplacer.Replace(text)
}

// Shorten returns text for use in an error. If text is very long, Shorten omits its middle, because an
// error begins with its subject and ends with its cause.
func Shorten(text string) string {
	const maxLength, kept = 1000, 300

	if len(text) <= maxLength {
		return text
	}
	start := strings.ToValidUTF8(text[:kept], "")
	end := strings.ToValidUTF8(text[len(text)-kept:], "")
	return fmt.Sprintf("%s… (%d more bytes) …%s", start, len(text)-len(start)-len(end), end)
}
