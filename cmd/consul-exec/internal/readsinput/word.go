package readsinput

import (
	"regexp"
	"strings"

	"mvdan.cc/sh/v3/syntax"
)

// A word is an argument of a program, as far as it is known before the command runs.
type word struct {
	// text has no quotes, and has unknownText in place of each expansion.
	text string

	// isOpen is true if the word begins with an expansion that can become any number of arguments,
	// such as $OPTIONS without quotes, or "$@".
	isOpen bool
}

// unknownText is itself an expansion, so that it stays unknown if "sh -c" parses the word again.
const unknownText = "${_}"

const devStdin = "/dev/stdin"

// These patterns match an escape. Their group is the character that it stands for.
var (
	escapePattern       = regexp.MustCompile(`\\(.)`)
	quotedEscapePattern = regexp.MustCompile("\\\\([$`\"\\\\])") // in double quotes
)

// meansStdin reports whether the word names standard input in place of a file.
func (w word) meansStdin() bool {
	return w.text == "-" || w.text == devStdin
}

func wordsOf(parsed []*syntax.Word) []word {
	var words []word
	for _, w := range parsed {
		words = append(words, wordOf(w))
	}
	return words
}

func wordOf(parsed *syntax.Word) word {
	return word{text: textOf(parsed.Parts, escapePattern), isOpen: isOpen(parsed.Parts[0])}
}

func textOf(parts []syntax.WordPart, escape *regexp.Regexp) string {
	var text strings.Builder
	for _, part := range parts {
		switch part := part.(type) {
		case *syntax.Lit:
			text.WriteString(escape.ReplaceAllString(part.Value, "$1"))
		case *syntax.DblQuoted:
			text.WriteString(textOf(part.Parts, quotedEscapePattern))
		case *syntax.SglQuoted:
			if part.Dollar { // $'…' has escapes of its own
				text.WriteString(unknownText)
			} else {
				text.WriteString(part.Value)
			}
		default:
			text.WriteString(unknownText)
		}
	}
	return text.String()
}

// isOpen returns [word.isOpen] for a word that begins with first.
func isOpen(first syntax.WordPart) bool {
	switch first := first.(type) {
	case *syntax.Lit, *syntax.SglQuoted:
		return false
	case *syntax.DblQuoted:
		return len(first.Parts) > 0 && isList(first.Parts[0])
	default:
		return true
	}
}

// isList reports whether part is $@ or a subscripted array, as in ${files[@]}.
func isList(part syntax.WordPart) bool {
	expansion, isParameter := part.(*syntax.ParamExp)
	if !isParameter {
		return false
	}
	return expansion.Index != nil || expansion.Param == nil || expansion.Param.Value == "@"
}
