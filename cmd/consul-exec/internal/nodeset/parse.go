// Package nodeset reads and writes lists of node names in the folded notation of pdsh
// and ClusterShell, such as web-[01-05,07],db.
//
// Numbers in a range are padded with zeros to the width of the range's first number: [08-10] means
// 08, 09 and 10, but [8-10] means 8, 9 and 10.
//
// [Parse] reads a list, and [Fold] writes one.
package nodeset

import (
	"errors"
	"fmt"
	"iter"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/consulexec/consulexec/cmd/consul-exec/internal/textfile"
)

// These limits are the same as in the library. They keep a typo such as web-[1-999999999] from exhausting
// memory.
const (
	// MaxNames exceeds the size of any Consul datacenter.
	MaxNames = 100_000

	maxNameLength = 1 << 10
)

// rangeCharacters may appear between brackets.
const rangeCharacters = "0123456789,-"

var (
	errTooMany = fmt.Errorf("too many names: want at most %d in total", MaxNames)
	errSyntax  = errors.New("want a name, or several as in web-[01-20,22]")
	errTooLong = fmt.Errorf("the name is too long: want at most %d bytes", maxNameLength)
)

// hostNamePattern is more lenient than DNS, because Consul is too.
var hostNamePattern = regexp.MustCompile(`^[\pL\pN_]([\pL\pM\pN_.-]*[\pL\pM\pN_])?\.?$`)

// A List is a parsed list of names.
type List struct {
	Names []string // in order
	Lines []int    // for each name, the number of its line

	// Comment is the text after "#" if the whole list is a single line.
	Comment string
}

// Parse reads a list. Entries are separated by commas or white space, and may use the folded notation.
// A "#" at the start of an entry begins a comment, which ends with its line.
//
// numEarlier is the number of names from other lists that count toward [MaxNames].
func Parse(text string, numEarlier int) (List, error) {
	text = textfile.WithUnixLineEnds(text)
	isOneLine := !strings.Contains(strings.TrimSpace(text), "\n")

	var list List
	lineNumber := 0
	for line := range strings.Lines(text) {
		lineNumber++
		for start, entry := range entries(line) {
			if strings.HasPrefix(entry, "#") {
				if isOneLine {
					list.Comment = line[start+1:]
				}
				break
			}

			names, err := expand(entry, MaxNames-numEarlier-len(list.Names))
			if err != nil {
				return List{}, entryError(text, lineNumber, entry, err)
			}
			for _, name := range names {
				list.Names = append(list.Names, name)
				list.Lines = append(list.Lines, lineNumber)
			}
		}
	}
	return list, nil
}

func entryError(text string, lineNumber int, entry string, err error) error {
	if !strings.Contains(text, "\n") {
		return fmt.Errorf("%q: %w", textfile.Shorten(entry), err)
	}
	return fmt.Errorf("line %d: %q: %w", lineNumber, textfile.Shorten(entry), err)
}

// IsHostName reports whether name could be the name of a host. Consul accepts other names too, but a
// word such as ";" or "-web-2" is more likely the syntax of another tool.
func IsHostName(name string) bool {
	return hostNamePattern.MatchString(name)
}

// Mentions returns the names that a comment may contain: its entries, and its words without punctuation.
func Mentions(comment string) []string {
	isPunctuation := func(r rune) bool {
		return !unicode.In(r, unicode.L, unicode.M, unicode.N) && !strings.ContainsRune("_.-", r)
	}

	var names []string
	for _, entry := range entries(strings.ReplaceAll(comment, "#", " ")) {
		expanded, err := expand(entry, MaxNames-len(names))
		if err != nil {
			expanded = []string{entry}
		}
		for _, name := range expanded {
			names = append(names, name)
			for word := range strings.FieldsFuncSeq(name, isPunctuation) {
				if word = strings.Trim(word, ".-"); word != name {
					names = append(names, word)
				}
			}
		}
	}
	return names
}

// entries yields the entries of a line, each with its offset. A comma between numbers in brackets does not
// end an entry. A byte-order mark does, because each of several concatenated files may have one.
func entries(line string) iter.Seq2[int, string] {
	return func(yield func(int, string) bool) {
		start := 0
		isInBrackets := false
		for i, r := range line {
			isSeparator := unicode.IsSpace(r) || r == '\ufeff' || (r == ',' && !isInBrackets)
			if !isSeparator {
				isInBrackets = r == '[' || (isInBrackets && strings.ContainsRune(rangeCharacters, r))
				continue
			}

			if i > start && !yield(start, line[start:i]) {
				return
			}
			start = i + utf8.RuneLen(r)
			isInBrackets = false
		}

		if start < len(line) {
			yield(start, line[start:])
		}
	}
}

// expand returns the names that one entry stands for. It fails if there are more than limit.
func expand(entry string, limit int) ([]string, error) {
	if !utf8.ValidString(entry) || strings.Contains(entry, "\x00") {
		return nil, errors.New("has a NUL byte or is not UTF-8: save the list as UTF-8")
	}

	parts, err := splitEntry(entry, limit)
	if err != nil {
		return nil, err
	}
	return appendNames(nil, nil, parts), nil
}

// splitEntry returns the parts of the names that entry stands for, each with its alternatives. For
// "a[1-2]b", the parts are {"a"}, {"1", "2"} and {"b"}.
func splitEntry(entry string, limit int) ([][]string, error) {
	var parts [][]string
	count := 1
	length := 0 // of the longest name
	for entry != "" {
		part, rest, err := cutPart(entry)
		if err != nil {
			return nil, err
		}
		parts = append(parts, part)
		entry = rest

		if len(part) > limit/count {
			return nil, errTooMany
		}
		count *= len(part)

		length += len(slices.MaxFunc(part, func(a, b string) int { return len(a) - len(b) }))
		if length > maxNameLength {
			return nil, errTooLong
		}
	}
	return parts, nil
}

// cutPart returns the alternatives for the start of entry, which is either text or a pair of brackets.
func cutPart(entry string) (part []string, rest string, err error) {
	end := strings.IndexAny(entry, "[]")
	if end < 0 {
		return []string{entry}, "", nil
	}
	if end > 0 {
		return []string{entry[:end]}, entry[end:], nil
	}

	ranges, rest, isClosed := strings.Cut(entry[1:], "]")
	if entry[0] != '[' || !isClosed || ranges == "" || strings.Trim(ranges, rangeCharacters) != "" {
		return nil, "", errSyntax
	}

	for text := range strings.SplitSeq(ranges, ",") {
		if len(text) > maxNameLength {
			return nil, "", errTooLong
		}
		r, err := parseRange(text)
		if err != nil {
			return nil, "", err
		}
		if r.last-r.first >= MaxNames-len(part) {
			return nil, "", errTooMany
		}
		for i := range r.last - r.first + 1 {
			part = append(part, pad(r.first+i, r.width))
		}
	}
	return part, rest, nil
}

// appendNames appends each name that consists of prefix and one alternative of each part.
func appendNames(names []string, prefix []byte, parts [][]string) []string {
	if len(parts) == 0 {
		return append(names, string(prefix))
	}

	for _, alternative := range parts[0] {
		names = appendNames(names, append(prefix, alternative...), parts[1:])
	}
	return names
}

// A numberRange is an inclusive range of numbers that are padded to a common width.
type numberRange struct {
	first int
	last  int
	width int
}

// parseRange reads a range such as "08-10", or a single number.
func parseRange(text string) (numberRange, error) {
	firstText, lastText, hasDash := strings.Cut(text, "-")
	if !hasDash {
		lastText = firstText
	}

	first, firstErr := strconv.Atoi(firstText)
	last, lastErr := strconv.Atoi(lastText)
	if firstErr != nil || lastErr != nil || first > last {
		return numberRange{}, fmt.Errorf("%q is not a range", text)
	}
	return numberRange{first: first, last: last, width: len(firstText)}, nil
}

// pad formats a number with leading zeros.
func pad(number, width int) string {
	return fmt.Sprintf("%0*d", width, number)
}
