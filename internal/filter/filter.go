// Package filter inspects and corrects expressions in Consul's filter language, before they are sent
// to Consul. It does not evaluate them.
//
// Start with [RequireKeys]. syntax.go contains the parser, which follows the grammar of go-bexpr
// v0.1.2, the library that Consul uses.
package filter

import (
	"maps"
	"strings"
)

// RequireKeys rewrites an expression so that "matches" and "not matches" select no node merely
// because the node lacks the key. Consul evaluates both as true for a missing key, so
//
//	Meta.evn matches "^stag"
//
// would select every node. RequireKeys replaces such a comparison with the negation of its opposite,
// which differs only in being false for a missing key:
//
//	not Meta.evn not matches "^stag"
//
// This form needs no parentheses, each level of which multiplies the time that Consul takes.
//
// Two kinds of comparison stay as they are:
//
//   - One that the expression negates. It already counts against a node that lacks the key, and
//     rewriting it would select more nodes.
//   - One that is combined by "and" with a condition that asks for nodes without the key, as in
//     ("env" not in Meta or Meta.env == "dev") and Meta.env not matches "^prod".
//
// The result never selects a node that the original does not. An expression with a syntax error is
// returned unchanged, so that Consul's error refers to the text that the user wrote.
func RequireKeys(expression string) string {
	root, isValid := parse(expression)
	if !isValid {
		return expression
	}

	var rewritten strings.Builder
	copied := 0
	for _, c := range keyTestsOf(root, false).lenient {
		opposite := " not matches "
		if c.isNegated {
			opposite = " matches "
		}
		rewritten.WriteString(expression[copied:c.start] + "not " + c.selector + opposite + c.value)
		copied = c.end
	}
	return rewritten.String() + expression[copied:]
}

// A key identifies an entry of a map, such as the entry "env" of Meta.
type key struct{ mapName, name string }

// keyTests describes how a part of an expression treats missing keys.
type keyTests struct {
	lenient []comparison // the "matches" that count in favour of a node without their key, in order
	absent  map[key]bool // the keys whose absence the part asks for
}

// keyTestsOf returns the keyTests of a part of an expression. isNegated says whether an odd number
// of "not" applies to the part.
func keyTestsOf(part node, isNegated bool) keyTests {
	switch part := part.(type) {
	case negation:
		return keyTestsOf(part.operand, !isNegated)
	case comparison:
		return keyTestsOfComparison(part, isNegated)
	case junction:
		return keyTestsOfJunction(part, isNegated)
	default:
		panic("consulexec: unknown part of a filter")
	}
}

func keyTestsOfComparison(c comparison, isNegated bool) keyTests {
	path := pathOf(c.selector)
	isInverted := c.isNegated != isNegated

	switch {
	case c.operator == opMatches && len(path) == 2 && !isNegated:
		return keyTests{lenient: []comparison{c}}
	case c.operator == opContains && len(path) == 1 && isInverted: // "env" not in Meta
		k := key{mapName: path[0], name: textOf(c.value)}
		return keyTests{absent: map[key]bool{k: true}}
	case c.operator == opEmpty && len(path) == 2 && !isInverted: // Meta.env is empty
		k := key{mapName: path[0], name: path[1]}
		return keyTests{absent: map[key]bool{k: true}}
	default:
		return keyTests{}
	}
}

func keyTestsOfJunction(j junction, isNegated bool) keyTests {
	needsAll := j.isAnd != isNegated // "not (a or b)" means "not a and not b"

	var operands []keyTests
	numAsking := make(map[key]int) // how many operands ask for the absence of each key
	for _, operand := range j.operands {
		tests := keyTestsOf(operand, isNegated)
		operands = append(operands, tests)
		for k := range tests.absent {
			numAsking[k]++
		}
	}

	all := keyTests{absent: make(map[key]bool)}
	for _, own := range operands {
		maps.Copy(all.absent, own.absent)
		for _, c := range own.lenient {
			path := pathOf(c.selector)
			k := key{mapName: path[0], name: path[1]}
			doesAnotherAsk := numAsking[k] > 1 || (numAsking[k] == 1 && !own.absent[k])
			if !needsAll || !doesAnotherAsk {
				all.lenient = append(all.lenient, c)
			}
		}
	}
	return all
}
