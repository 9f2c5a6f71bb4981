// Package bom handles the byte-order mark, which some programs on Windows put at the start of a text.
package bom

import (
	"encoding/binary"
	"strings"
	"unicode/utf16"
)

// Trim returns text without the UTF-8 byte-order marks at its start.
func Trim(text string) string {
	return strings.TrimLeft(text, "\ufeff")
}

// IsUTF16 reports whether text begins with a byte-order mark of UTF-16.
func IsUTF16(text string) bool {
	return strings.HasPrefix(text, "\xff\xfe") || strings.HasPrefix(text, "\xfe\xff")
}

// ToUTF8 converts text to UTF-8 if it begins with a byte-order mark of UTF-16, as a file from
// PowerShell does. It returns any other text unchanged.
func ToUTF8(text string) string {
	if !IsUTF16(text) {
		return text
	}

	var order binary.ByteOrder = binary.LittleEndian
	if text[0] == 0xfe {
		order = binary.BigEndian
	}
	units := make([]uint16, len(text)/2)
	for i := range units {
		units[i] = order.Uint16([]byte(text[2*i : 2*i+2]))
	}
	return string(utf16.Decode(units))
}
