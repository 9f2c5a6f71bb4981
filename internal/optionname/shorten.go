package optionname

import (
	"fmt"

	"github.com/consulexec/consulexec/internal/utf8cut"
)

const (
	// maxWholeValue is the length of the longest ID, which advice must show in full.
	maxWholeValue = 500

	// shortenedLen is enough to recognise a value.
	shortenedLen = 100
)

// Shorten returns value as a message should show it. Of a long value, it keeps only the beginning,
// and adds the length.
func Shorten(value string) string {
	if len(value) <= maxWholeValue {
		return value
	}
	return fmt.Sprintf("%s… (%d bytes)", utf8cut.TrimEnd([]byte(value[:shortenedLen])), len(value))
}
