package runner

import "strings"

// doubleQuoteEscaper escapes the characters that are special within double quotes.
var doubleQuoteEscaper = strings.NewReplacer(`\`, `\\`, "$", `\$`, "`", "\\`", `"`, `\"`)

// quote quotes a word for the shell, in the shorter of two ways. Within single quotes, a
// single quote takes three more bytes. Within double quotes, each special character
// takes one more. So the result has at most 2*len(word)+2 bytes.
func quote(word string) string {
	singleQuoteCost := 3 * strings.Count(word, "'")
	doubleQuoteCost := 0
	for _, special := range []string{`\`, "$", "`", `"`} {
		doubleQuoteCost += strings.Count(word, special)
	}

	if singleQuoteCost <= doubleQuoteCost {
		return "'" + strings.ReplaceAll(word, "'", `'\''`) + "'"
	}
	return `"` + doubleQuoteEscaper.Replace(word) + `"`
}

// quoteAll quotes words for the shell, each after a space.
func quoteAll(words []string) string {
	var text strings.Builder
	for _, word := range words {
		text.WriteString(" " + quote(word))
	}
	return text.String()
}

// unquote reverses [quote] for the word at the beginning of text, and returns the text
// that follows it.
func unquote(text string) (word, rest string) {
	var (
		unquoted  strings.Builder
		openQuote byte // 0 outside of quotes
	)
	for i := 0; i < len(text); i++ {
		c := text[i]
		isEscape := c == '\\' && openQuote != '\'' && i+1 < len(text)

		switch {
		case isEscape:
			i++
			unquoted.WriteByte(text[i])
		case openQuote != 0 && c == openQuote:
			openQuote = 0
		case openQuote != 0:
			unquoted.WriteByte(c)
		case c == '\'' || c == '"':
			openQuote = c
		default:
			return unquoted.String(), text[i:]
		}
	}
	return unquoted.String(), ""
}

// unquoteAll reverses [quoteAll] for the words at the beginning of text, and returns the
// text that follows them.
func unquoteAll(text string) (words []string, rest string) {
	for strings.HasPrefix(text, " '") || strings.HasPrefix(text, ` "`) {
		var word string
		word, text = unquote(text[1:])
		words = append(words, word)
	}
	return words, text
}
