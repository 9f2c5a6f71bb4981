// Package bom handles the byte-order mark, which some programs on Windows put at the start of a text.
package bom

import "strings"

// Trim returns text without the UTF-8 byte-order marks at its start.
func Trim(text string) string {
	return strings.TrimLeft(text, "\ufeff")
}

// IsUTF16 reports whether text begins with a byte-order mark of UTF-16.
func IsUTF16(text string) bool {
	return strings.HasPrefix(text, "\xff\xfe") || strings.HasPrefix(text, "\xfe\xff")
}
