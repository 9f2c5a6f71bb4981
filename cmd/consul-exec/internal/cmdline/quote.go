package cmdline

import "strings"

// ShellQuote returns a word in a form that POSIX shells, fish and csh all read as this one word. People paste
// advice into any of them, and the word may come from a forged record.
func ShellQuote(word string) string {
	// A user's shell also expands its history, and fish and csh take any brace for syntax.
	if specialWordPattern.MatchString(word) || strings.ContainsAny(word, "!{}") {
		return singleQuote(word)
	}
	return word
}

// singleQuote is [ShellQuote], but quotes even a word that does not need it.
func singleQuote(word string) string {
	var quoted strings.Builder
	for i := range len(word) {
		char := word[i : i+1]
		if isSpecialInQuotes(word[i], word[i+1:]) {
			char = `'\` + char + `'` // outside of quotes, all shells agree on a backslash
		}
		quoted.WriteString(char)
	}
	return "'" + quoted.String() + "'"
}

// isSpecialInQuotes reports whether some shell would not take a character literally between single quotes.
// rest is what follows it in the word.
func isSpecialInQuotes(char byte, rest string) bool {
	switch char {
	case '\'':
		return true
	case '!':
		// csh expands its history even there, but leaves the "!=" of a filter alone.
		return !strings.HasPrefix(rest, "=")
	case '\\':
		// In fish, it escapes a quote or a backslash. An invisible character between them may get lost
		// when the text is copied.
		isBeforeVisible := rest != "" && ' ' <= rest[0] && rest[0] <= '~'
		return !isBeforeVisible || strings.ContainsAny(rest[:1], `'\!`)
	default:
		return false
	}
}
