package cmdline

import "strings"

// ShellQuote quotes word, if necessary, so that POSIX shells, fish and csh all read it literally as
// a single word. Users paste the program's suggestions into any of these shells, and the word may
// come from a run's record in Consul, which an attacker may have forged.
func ShellQuote(word string) string {
	// An interactive shell also expands "!" from its history, and fish and csh treat any brace as
	// syntax.
	if specialWordPattern.MatchString(word) || strings.ContainsAny(word, "!{}") {
		return singleQuote(word)
	}
	return word
}

// singleQuote is like [ShellQuote], but adds quotes even if the word does not need them.
func singleQuote(word string) string {
	var quoted strings.Builder
	for i := range len(word) {
		char := word[i : i+1]
		if isSpecialInQuotes(word[i], word[i+1:]) {
			char = `'\` + char + `'` // outside quotes, a backslash works in all these shells
		}
		quoted.WriteString(char)
	}
	return "'" + quoted.String() + "'"
}

// isSpecialInQuotes reports whether any of the shells would treat char specially between single
// quotes. rest is the part of the word that follows char.
func isSpecialInQuotes(char byte, rest string) bool {
	switch char {
	case '\'':
		return true
	case '!':
		// csh expands history even between single quotes. It does not expand "!=", which occurs in
		// values of -filter.
		return !strings.HasPrefix(rest, "=")
	case '\\':
		// In fish, a backslash escapes a following quote or backslash. A backslash before an
		// invisible character is unsafe too: that character may be lost when the text is copied,
		// leaving the backslash next to a quote.
		isBeforeVisible := rest != "" && ' ' <= rest[0] && rest[0] <= '~'
		return !isBeforeVisible || strings.ContainsAny(rest[:1], `'\!`)
	default:
		return false
	}
}
