package runner

import (
	"regexp"
	"strings"
)

// doubleQuoteEscaper escapes the characters that are special within double quotes.
var doubleQuoteEscaper = strings.NewReplacer(`\`, `\\`, "$", `\$`, "`", "\\`", `"`, `\"`)

// nonASCIIPattern matches a sequence of non-ASCII bytes, and the digit that follows it, if any.
var nonASCIIPattern = regexp.MustCompile(`[^[:ascii:]]+[0-9]?`)

// emptyExpansion expands to nothing within double quotes.
const emptyExpansion = "${0+}"

// quote quotes a word for the shell. The result is safe in any locale that glibc lists as
// supported. Quoting may make ASCII text twice as long, and other UTF-8 text four times as long.
func quote(word string) string {
	// Bash parses text in the agent's locale. In GBK, Big5 and Shift JIS, a backslash can be the
	// second byte of a character, in which case it escapes nothing. A quote character can never be
	// a second byte, so use single quotes for text that is not ASCII.
	if nonASCIIPattern.MatchString(word) {
		return nonASCIIPattern.ReplaceAllStringFunc(singleQuote(word), endPartialCharacter)
	}

	// Use whichever kind of quotes gives the shorter result. Within single quotes, each single
	// quote costs three extra bytes. Within double quotes, each special character costs one.
	singleQuoteCost := 3 * strings.Count(word, "'")
	doubleQuoteCost := 0
	for _, special := range []string{`\`, "$", "`", `"`} {
		doubleQuoteCost += strings.Count(word, special)
	}

	if singleQuoteCost <= doubleQuoteCost {
		return singleQuote(word)
	}
	return `"` + doubleQuoteEscaper.Replace(word) + `"`
}

func singleQuote(word string) string {
	return "'" + strings.ReplaceAll(word, "'", `'\''`) + "'"
}

// endPartialCharacter rewrites a match of nonASCIIPattern in single-quoted text, so that the match
// does not end with what some locales read as the first half of a four-byte character. Bash accepts
// any byte as the third byte of such a character, and so could swallow the closing quote.
func endPartialCharacter(match string) string {
	text := strings.TrimRight(match, "0123456789")
	digit := match[len(text):]

	// In EUC-TW, the first half is 0x8E followed by a byte of 0xA1 or above. Inserting quotes
	// between the two bytes would make the text invalid UTF-8. So put the text in double quotes,
	// and follow it with an empty expansion, whose "$" can safely be taken as the third byte:
	// "TEXT${0+}".
	if n := len(text); n >= 2 && text[n-2] == 0x8e && text[n-1] >= 0xa1 {
		return `'"` + text + emptyExpansion + `"'` + digit
	}

	// In GB18030, the first half ends with a digit. Insert a pair of quotes to separate the digit
	// from the byte before it.
	if digit != "" {
		return text + "''" + digit
	}
	return text
}

// quoteAll quotes words for the shell, and puts a space before each one.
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
		case openQuote == '"' && strings.HasPrefix(text[i:], emptyExpansion):
			i += len(emptyExpansion) - 1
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
