package runner

import (
	"regexp"
	"strings"
)

// doubleQuoteEscaper escapes the characters that are special within double quotes.
var doubleQuoteEscaper = strings.NewReplacer(`\`, `\\`, "$", `\$`, "`", "\\`", `"`, `\"`)

// nonASCIIPattern matches a sequence of bytes that are not ASCII, and the digit after it, if any.
var nonASCIIPattern = regexp.MustCompile(`[^[:ascii:]]+[0-9]?`)

// emptyExpansion expands to nothing within double quotes.
const emptyExpansion = "${0+}"

// quote quotes a word for the shell, in any locale that glibc lists as supported. ASCII may become
// twice as long, and other UTF-8 four times.
func quote(word string) string {
	// Bash parses text in the agent's locale. In GBK, Big5 and Shift JIS, a backslash can be the
	// second byte of a character, and then escapes nothing. A quote never can.
	if nonASCIIPattern.MatchString(word) {
		return nonASCIIPattern.ReplaceAllStringFunc(singleQuote(word), endPartialCharacter)
	}

	// Take the shorter way. Within single quotes, a single quote takes three more bytes. Within
	// double quotes, each special character takes one more.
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

// endPartialCharacter rewrites a match of nonASCIIPattern within single quotes, so that it does not
// end with the first half of a character of four bytes. Bash takes any byte for the third of such a
// character, even the closing quote.
func endPartialCharacter(match string) string {
	text := strings.TrimRight(match, "0123456789")
	digit := match[len(text):]

	// In EUC-TW, that half is 0x8E and a byte from 0xA1 on. Quotes between the two would make UTF-8
	// invalid. So the text goes into double quotes, before an expansion to nothing whose "$" may be
	// taken for the third byte: "TEXT${0+}".
	if n := len(text); n >= 2 && text[n-2] == 0x8e && text[n-1] >= 0xa1 {
		return `'"` + text + emptyExpansion + `"'` + digit
	}

	// In GB18030, it ends with a digit. Two quotes separate that from the byte before it.
	if digit != "" {
		return text + "''" + digit
	}
	return text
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
