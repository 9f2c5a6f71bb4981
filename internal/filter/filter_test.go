package filter

// The conformance tests in test/integration check which nodes the rewritten expressions select.

import (
	"cmp"
	"testing"
)

func TestRequireKeys(t *testing.T) {
	tests := []struct {
		expression string
		want       string // empty if the expression stays as it is
	}{
		{expression: `Meta.a matches "x"`, want: `not Meta.a not matches "x"`},
		{expression: `Meta.a not matches x`, want: `not Meta.a matches x`},
		{expression: " (Meta[ `a-b` ]\n\tnot\r\nmatches  1.5)\n", want: " (not Meta[ `a-b` ] matches 1.5)\n"},
		{expression: `TaggedAddresses.wan matches a.b`, want: `not TaggedAddresses.wan not matches a.b`},
		{expression: `Node matches "x"`},
		{expression: `Meta.a != "x" and x not in Meta.a and Meta is not empty`},

		// Negations.
		{expression: `not Meta.a matches x`},
		{expression: `not (Node == a or (Meta.a not matches x))`},
		{expression: `not not Meta.a matches x`, want: `not not not Meta.a not matches x`},
		{expression: `not (not Meta.a matches x)`, want: `not (not not Meta.a not matches x)`},
		{
			expression: `not (Meta.a matches x) or Meta.b matches y and not Meta.c matches z`,
			want:       `not (Meta.a matches x) or not Meta.b not matches y and not Meta.c matches z`,
		},

		// Keywords that are only text.
		{expression: `Node == "Meta.a matches x"`},
		{expression: `Meta["not ("] matches ") or"`, want: `not Meta["not ("] not matches ") or"`},
		{expression: `Meta.not matches not`, want: `not Meta.not not matches not`},
		{expression: `not in Meta or Meta.a matches x`, want: `not in Meta or not Meta.a not matches x`},
		{expression: `Node == not and Meta.a matches x`, want: `Node == not and not Meta.a not matches x`},
		{expression: "Node == `\\` or Meta.a matches x", want: "Node == `\\` or not Meta.a not matches x"},

		// Tests for the key.
		{expression: `a in Meta and Meta.a matches x`, want: `a in Meta and not Meta.a not matches x`},
		{expression: `a not in Meta or Meta.a matches x`, want: `a not in Meta or not Meta.a not matches x`},
		{
			expression: `b not in Meta and Meta.a matches x`,
			want:       `b not in Meta and not Meta.a not matches x`,
		},
		{expression: `("a" not in Meta or Meta.a == y) and Meta["a"] not matches x`},
		{expression: `(Meta.a is empty or Meta.a != y) and Meta.a not matches x`},
		{
			expression: `not Meta.a is empty and Meta.a matches x`,
			want:       `not Meta.a is empty and not Meta.a not matches x`,
		},
		{expression: `Meta.a not matches x and not Meta contains "a"`},
		{expression: `not (a in Meta or not Meta.a matches x)`},
		{
			expression: `(a not in Meta and Node == b or Meta.a matches x) and Node != c`,
			want:       `(a not in Meta and Node == b or not Meta.a not matches x) and Node != c`,
		},

		// Syntax errors.
		{expression: `Meta.a matches`},
		{expression: `(Meta.a matches x`},
		{expression: `Meta.a matches x && Node == a`},
	}
	for _, test := range tests {
		want := cmp.Or(test.want, test.expression)
		if got := RequireKeys(test.expression); got != want {
			t.Errorf("%s\n got: %s\nwant: %s", test.expression, got, want)
		}
	}
}

func TestDepthCountsParenthesesOutsideStrings(t *testing.T) {
	tests := []struct {
		name       string
		expression string
		want       int
	}{
		{name: "empty", expression: "", want: 0},
		{name: "side by side", expression: "(a) and (b)", want: 1},
		{name: "nested", expression: "((a) or b) and not (c)", want: 2},
		{name: "at the limit", expression: "((((((a))))))", want: 6},
		{name: "closed before opened", expression: ")))(((a", want: 0},
		{name: "in double quotes", expression: `Node == "((" and (a)`, want: 1},
		{name: "nested after a string", expression: `Node == "(" and ((a))`, want: 2},
		{name: "an escaped quote ends a string", expression: `Node == "\" and ((a))`, want: 2},
		{name: "backquotes have no escapes", expression: "Node == `((\\` and (a)", want: 1},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			if got := Depth(test.expression); got != test.want {
				t.Errorf("Depth(%q) = %d, want %d", test.expression, got, test.want)
			}
		})
	}
}
