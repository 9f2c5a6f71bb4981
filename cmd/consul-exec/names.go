package main

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// maxNames bounds what one range stands for: web-[1-999999999] is a mistake.
const maxNames = 100_000

var (
	comment = regexp.MustCompile(`(?m)(^|\s)#.*$`)
	listed  = regexp.MustCompile(`(?:\[[^\]]*\]|[^\s,])+`)
	folded  = regexp.MustCompile(`^([^\[\]]*)(?:\[([0-9,-]+)\](.*))?$`)
)

// parseNames reads names, folded or not, between commas, spaces and lines. "#"
// begins a comment.
func parseNames(list string) (names []string, err error) {
	list = comment.ReplaceAllString(strings.TrimPrefix(list, "\ufeff"), "")
	for _, name := range listed.FindAllString(list, -1) {
		found, err := unfold(name)
		if err != nil {
			return nil, fmt.Errorf("%q: %w", name, err)
		}
		names = append(names, found...)
	}
	return names, nil
}

// unfold returns the names that a folded name stands for: see fold.
func unfold(name string) (names []string, err error) {
	match := folded.FindStringSubmatch(name)
	if match == nil {
		return nil, fmt.Errorf("want a name, or several as in web-[01-20,22]")
	}
	before, ranges, after := match[1], match[2], match[3]
	if ranges == "" {
		return []string{name}, nil
	}
	ends, err := unfold(after)
	if err != nil {
		return nil, err
	}
	for part := range strings.SplitSeq(ranges, ",") {
		first, last, isRange := strings.Cut(part, "-")
		if !isRange {
			last = first
		}
		from, err1 := strconv.Atoi(first)
		to, err2 := strconv.Atoi(last)
		if err1 != nil || err2 != nil || from > to {
			return nil, fmt.Errorf("%q is no range", part)
		}
		if (to-from+1)*len(ends) > maxNames-len(names) || to-from >= maxNames {
			return nil, fmt.Errorf("stands for more than %d names", maxNames)
		}
		for n := range to - from + 1 {
			for _, end := range ends {
				names = append(names, fmt.Sprintf("%s%0*d%s", before, len(first), from+n, end))
			}
		}
	}
	return names, nil
}

// odd matches what the name of a node in a list can't have, or what could control a terminal.
var odd = regexp.MustCompile(`^#|[\s,\[\]\pC\pZ]`)

// label returns a name as it is printed. An odd one can't look like other text, and -nodes
// takes it for no other node: "x, db-1" becomes x\x2c\x20db-1.
func label(name string) string {
	return odd.ReplaceAllStringFunc(name, func(char string) string { return fmt.Sprintf(`\x%02x`, []rune(char)[0]) })
}

var digits = regexp.MustCompile(`[0-9]{1,9}`)

// fold abbreviates a list of node names: web-[01-05,07].example.com,db. Numbers
// in a range are padded with zeros to the width of the first: [08-10] means 08,
// 09 and 10, but [8-10] means 8, 9 and 10.
func fold(names []string) string {
	names = slices.Clone(names)
	for i, name := range names {
		names[i] = label(name)
	}
	type family struct {
		before, after string // the text around a number
		whole         bool   // or before is a whole name
	}
	around := func(name string, number []int) family {
		return family{before: name[:number[0]], after: name[number[1]:]}
	}
	size := make(map[family]int)
	for _, name := range names {
		for _, at := range digits.FindAllStringIndex(name, -1) {
			size[around(name, at)]++
		}
	}

	// Of several numbers in a name, fold the one that puts most names into one
	// family. If several do so, fold the last one.
	numbers := make(map[family][]string)
	var order []family
	for _, name := range names {
		f, number, most := family{before: name, whole: true}, "", 2
		for _, at := range digits.FindAllStringIndex(name, -1) {
			if g := around(name, at); size[g] >= most {
				f, number, most = g, name[at[0]:at[1]], size[g]
			}
		}
		if numbers[f] == nil {
			order = append(order, f)
		}
		numbers[f] = append(numbers[f], number)
	}

	var parts []string
	for _, f := range order {
		middle := numbers[f][0]
		if len(numbers[f]) > 1 {
			middle = "[" + ranges(numbers[f]) + "]"
		}
		parts = append(parts, f.before+middle+f.after)
	}
	return strings.Join(parts, ",")
}

// brief folds names to some 500 characters at most, and says how many are left out.
func brief(names []string) string { return first(len(names), names) }

// first folds the first n names, or fewer if brief would.
func first(n int, names []string) string {
	text := fold(names[:n])
	switch {
	case len(text) > 500 && n > 1:
		return first(n/2, names)
	case n < len(names):
		text += fmt.Sprintf(" and %d more", len(names)-n)
	}
	return text
}

// ranges abbreviates a list of numbers: 01-05,07.
func ranges(numbers []string) string {
	slices.SortFunc(numbers, func(a, b string) int {
		return cmp.Or(cmp.Compare(len(a), len(b)), strings.Compare(a, b))
	})
	var parts []string
	for i := 0; i < len(numbers); {
		first, last := numbers[i], numbers[i]
		for i++; i < len(numbers); i++ {
			n, _ := strconv.Atoi(last)
			if numbers[i] != fmt.Sprintf("%0*d", len(last), n+1) {
				break
			}
			last = numbers[i]
		}
		if first != last {
			first += "-" + last
		}
		parts = append(parts, first)
	}
	return strings.Join(parts, ",")
}
