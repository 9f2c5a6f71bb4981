// Package secret recognizes a secret that was given in place of a path, so that no error prints it.
//
// The program uses only the public API, and so has a copy of this package. A test there compares the two.
package secret

import (
	"regexp"
	"strings"
)

// contentPattern matches a part of PEM text, as it is or in base64, or the end of a line that others follow.
var contentPattern = regexp.MustCompile(`-----(BEGIN|END)|LS0tLS1CRUdJTi|\S\s*[\r\n]\s*\S`)

// namePattern matches a name without a directory or an extension that contains a UUID, as Consul's tokens
// are, or a long word. Its group is that part.
var namePattern = regexp.MustCompile(
	`^(?:[^/\\]*[^/\\[:alnum:]])?([[:xdigit:]]{8}(?:-[[:xdigit:]]{4}){3}-[[:xdigit:]]{12}|` +
		`[[:alnum:]]{20,})[^/\\.]*$`)

// base64Pattern matches text that begins with base64, which may contain slashes. Its group is that part.
var base64Pattern = regexp.MustCompile(`^([[:alnum:]+/]{20,}=|[[:alnum:]+][[:alnum:]+/]{59,}(?:\s|$))`)

// variablePattern matches the start of a file of variables.
var variablePattern = regexp.MustCompile(`^(export\s+)?[A-Z_][A-Z0-9_]*=`)

// IsContent reports whether value is the content of a file, such as a private key, and so cannot be meant
// as a path.
func IsContent(value string) bool {
	return contentPattern.MatchString(value)
}

// IsLikely reports whether value looks more like a secret than like a path. It is a guess, which is also
// true for a file that is named by a UUID or a checksum. So it may decide how to word an error, but not
// whether there is one.
func IsLikely(value string) bool {
	if IsContent(value) || variablePattern.MatchString(value) {
		return true
	}

	// Words and chains of directories rarely have digits, but random text nearly always does.
	for _, pattern := range []*regexp.Regexp{namePattern, base64Pattern} {
		match := pattern.FindStringSubmatch(value)
		if match != nil && strings.ContainsAny(match[1], "0123456789") {
			return true
		}
	}
	return false
}
