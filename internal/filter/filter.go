// Package filter inspects and rewrites expressions in Consul's filter language, before they are sent
// to Consul. It does not evaluate them.
//
// Its subject is the node that lacks a key which the expression compares. Consul answers for such a
// node without saying so: "!=" is true, and so are both "matches" and "not matches". The mistyped
//
//	Meta.evn != "prod"
//
// therefore selects every node. Here a positive comparison is false for a missing key, and a negative
// one is undecided. [Filter.Possible] and [Filter.Certain] let Consul find the nodes that depend on it.
//
// syntax.go contains the parser, which follows the grammar of go-bexpr v0.1.2, the library that Consul
// uses.
package filter

import (
	"slices"
	"strconv"
	"strings"
)

// A Key identifies an entry of one of a node's maps, such as the entry "env" of Meta.
type Key struct{ Map, Name string }

// A Filter is a parsed expression.
type Filter struct {
	expression string
	terms      []term // in the order of the text, without those that the text itself guards
	usesMaps   bool
}

// A term is a comparison of a key's value, together with any "not" that applies to nothing else.
type term struct {
	span
	text   string
	key    Key
	quoted string // the name of the key, as a string of the filter language

	isNegative bool // the expression as a whole asks for the comparison's test to fail
	isInverted bool // an odd number of "not" applies to the term from outside
	isEnclosed bool // the term is all that a pair of parentheses contains

	// selectsMissing is true if Consul counts the term in favour of a node that lacks the key.
	selectsMissing bool
}

// Parse parses an expression. After a syntax error, the methods of the Filter return the expression
// unchanged, and Consul reports the error.
func Parse(expression string) Filter {
	f := Filter{expression: expression}
	if root, isValid := parse(expression); isValid {
		f.addTerms(root, false)
	}
	return f
}

// addTerms adds the terms in a part of the expression. isInverted says whether an odd number of
// "not" applies to the part.
func (f *Filter) addTerms(part node, isInverted bool) {
	g, isEnclosed := part.(group)
	if isEnclosed {
		part = g.inner
	}

	if c, isNegated, isTerm := onlyComparisonOf(part); isTerm {
		t := term{span: part.place(), isInverted: isInverted, isEnclosed: isEnclosed}
		f.addTerm(t, c, isNegated != isInverted)
		return
	}

	switch part := part.(type) {
	case group:
		f.addTerms(part, isInverted)
	case negation:
		f.addTerms(part.operand, !isInverted)
	case junction:
		first := len(f.terms)
		for _, operand := range part.operands {
			f.addTerms(operand, isInverted)
		}

		guarded := guardedKeys(part)
		unguarded := slices.DeleteFunc(f.terms[first:], func(t term) bool { return guarded[t.key] })
		f.terms = f.terms[:first+len(unguarded)]
	}
}

// guardedKeys returns the keys whose absence decides a junction, whatever its other operands say. An
// example is "env" in the junction "env" not in Meta or Meta.env != "prod".
func guardedKeys(j junction) map[Key]bool {
	keys := make(map[Key]bool)
	for _, operand := range j.operands {
		c, isNegated, isOnly := onlyComparisonOf(operand)
		isKeyTest := isOnly && c.operator == opContains && slices.Contains(nodeMaps, c.selector)
		if isTrueIfMissing := c.isNegated != isNegated; isKeyTest && isTrueIfMissing != j.isAnd {
			keys[Key{Map: c.selector, Name: textOf(c.value)}] = true
		}
	}
	return keys
}

// onlyComparisonOf returns the comparison of a part that has no other, and whether the part negates it.
func onlyComparisonOf(part node) (c comparison, isNegated, isOnly bool) {
	for {
		switch outer := part.(type) {
		case comparison:
			return outer, isNegated, true
		case group:
			part = outer.inner
		case negation:
			part = outer.operand
			isNegated = !isNegated
		default:
			return comparison{}, false, false
		}
	}
}

// addTerm completes and adds t, if its comparison is of a key's value. isNegated says whether an odd
// number of "not" applies to the comparison.
func (f *Filter) addTerm(t term, c comparison, isNegated bool) {
	path := pathElement.FindAllString(c.selector, -1)
	if !slices.Contains(nodeMaps, path[0]) {
		return
	}
	f.usesMaps = true

	// A test such as "env" in Meta compares no value, and Consul refuses "is empty" for a value.
	if len(path) != 2 || c.operator == opEmpty {
		return
	}

	t.text = f.expression[t.start:t.end]
	t.key = Key{Map: path[0], Name: textOf(path[1])}
	t.quoted = path[1]
	if t.quoted == t.key.Name {
		t.quoted = strconv.Quote(t.key.Name)
	}

	isTrueIfMissing := c.isNegated || c.operator == opMatches
	t.selectsMissing = isTrueIfMissing != isNegated
	t.isNegative = c.isNegated != isNegated
	f.terms = append(f.terms, t)
}

// The maps in a node's entry in the catalog.
const (
	Meta            = "Meta"
	TaggedAddresses = "TaggedAddresses"
)

var nodeMaps = []string{Meta, TaggedAddresses}

// UsesMaps reports whether the expression refers to Meta or TaggedAddresses, which the node's own
// agent writes to the catalog.
func (f Filter) UsesMaps() bool { return f.usesMaps }

// NegatedKeys returns the keys of the negative comparisons, each once.
func (f Filter) NegatedKeys() []Key {
	var keys []Key
	isListed := make(map[Key]bool)
	for _, t := range f.terms {
		if t.isNegative && !isListed[t.key] {
			isListed[t.key] = true
			keys = append(keys, t.key)
		}
	}
	return keys
}

// Possible returns an expression that selects a node if the filter does so when the node's undecided
// comparisons count for it.
func (f Filter) Possible() string {
	return f.rewrite(func(t term) string { return t.forConsul(t.isNegative) })
}

// Certain returns an expression that selects a node if the filter does so when the node's undecided
// comparisons count against it.
func (f Filter) Certain() string {
	return f.rewrite(func(t term) string { return t.forConsul(false) })
}

// Skipping returns, on one line, the filter as a user can write it to have the negative comparisons of
// these keys count against the nodes that lack them.
func (f Filter) Skipping(keys []Key) string { return f.advise(keys, false) }

// Selecting is like Skipping, but has the comparisons count for those nodes.
func (f Filter) Selecting(keys []Key) string { return f.advise(keys, true) }

func (f Filter) advise(keys []Key, selectsMissing bool) string {
	isWanted := make(map[Key]bool)
	for _, key := range keys {
		isWanted[key] = true
	}

	return oneLine(f.rewrite(func(t term) string {
		if !t.isNegative || !isWanted[t.key] {
			return t.text
		}
		return t.enclose(t.guarded(selectsMissing))
	}))
}

// rewrite returns the expression with each term replaced by what replace returns for it.
func (f Filter) rewrite(replace func(term) string) string {
	var rewritten strings.Builder
	copied := 0
	for _, t := range f.terms {
		rewritten.WriteString(f.expression[copied:t.start])
		rewritten.WriteString(replace(t))
		copied = t.end
	}
	return rewritten.String() + f.expression[copied:]
}

// forConsul returns a form of the term that counts for a node without the key if selectsMissing is true,
// and against that node otherwise. It avoids parentheses, each level of which triples the time that
// Consul takes.
func (t term) forConsul(selectsMissing bool) string {
	if selectsMissing == t.selectsMissing {
		return t.text
	}
	if usesAnd := selectsMissing == t.isInverted; usesAnd {
		return t.guarded(selectsMissing) // "and" binds more tightly than anything around the term
	}
	return t.enclose(t.guarded(selectsMissing))
}

// guarded returns the term behind a test for its key, which decides for the nodes without the key.
func (t term) guarded(selectsMissing bool) string {
	if selectsMissing == t.isInverted {
		return t.quoted + " in " + t.key.Map + " and " + t.text
	}
	return t.quoted + " not in " + t.key.Map + " or " + t.text
}

// enclose puts parentheses around a replacement for the term, unless they are already there.
func (t term) enclose(replacement string) string {
	if t.isEnclosed {
		return replacement
	}
	return "(" + replacement + ")"
}
