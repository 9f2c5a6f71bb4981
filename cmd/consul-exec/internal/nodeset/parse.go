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
	"regexp"
	"strconv"
	"strings"
)

// maxNames limits how many names one entry of a list may expand to. It exceeds the size of any
// Consul datacenter, and keeps a typo such as web-[1-999999999] from exhausting memory.
const maxNames = 100_000

const byteOrderMark = "\ufeff"

var (
	commentPattern = regexp.MustCompile(`(?m)(^|\s)#.*$`)

	// entryPattern matches one entry of a list. A comma inside brackets does not end the entry.
	entryPattern = regexp.MustCompile(`(?:\[[^\]]*\]|[^\s,])+`)

	// foldedPattern splits an entry at its first pair of brackets, if it has one.
	foldedPattern = regexp.MustCompile(`^([^\[\]]*)(?:\[([0-9,-]+)\](.*))?$`)
)

// Parse returns the names in list, in order. Entries are separated by commas or white space, and
// may use the folded notation. A "#" at the start of a word begins a comment.
func Parse(list string) ([]string, error) {
	list = strings.TrimPrefix(list, byteOrderMark)
	list = commentPattern.ReplaceAllString(list, "")

	var names []string
	for _, entry := range entryPattern.FindAllString(list, -1) {
		expanded, err := expand(entry)
		if err != nil {
			return nil, fmt.Errorf("%q: %w", entry, err)
		}
		names = append(names, expanded...)
	}
	return names, nil
}

// expand returns the names that one entry stands for.
func expand(entry string) ([]string, error) {
	match := foldedPattern.FindStringSubmatch(entry)
	if match == nil {
		return nil, errors.New("want a name, or several as in web-[01-20,22]")
	}
	prefix, ranges, rest := match[1], match[2], match[3]
	if ranges == "" {
		return []string{entry}, nil
	}

	suffixes, err := expand(rest)
	if err != nil {
		return nil, err
	}

	var names []string
	for text := range strings.SplitSeq(ranges, ",") {
		r, err := parseRange(text)
		if err != nil {
			return nil, err
		}

		// The first condition keeps the product from overflowing.
		span := r.last - r.first
		if span >= maxNames || len(names)+(span+1)*len(suffixes) > maxNames {
			return nil, fmt.Errorf("stands for more than %d names", maxNames)
		}

		for i := range span + 1 {
			for _, suffix := range suffixes {
				names = append(names, prefix+pad(r.first+i, r.width)+suffix)
			}
		}
	}
	return names, nil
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
