package filter

// The conformance tests in test/integration check which nodes the rewritten expressions select.

import (
	"cmp"
	"testing"
)

func TestGuards(t *testing.T) {
	// An empty result means that the expression stays as it is.
	tests := []struct{ expression, possible, certain string }{
		{expression: `Meta.a == x and x in Meta.b and Meta.c contains x`},
		{expression: `Node != x and not (Node matches x)`},
		{expression: `a not in Meta and not Meta.a is empty and not (Meta.a != x)`},
		{expression: `not Meta.a not matches x`},

		// A plain "matches" needs the key.
		{
			expression: `Meta.a matches "x"`,
			possible:   `"a" in Meta and Meta.a matches "x"`,
			certain:    `"a" in Meta and Meta.a matches "x"`,
		},
		{
			expression: `not not TaggedAddresses.wan matches a.b`,
			possible:   `"wan" in TaggedAddresses and not not TaggedAddresses.wan matches a.b`,
			certain:    `"wan" in TaggedAddresses and not not TaggedAddresses.wan matches a.b`,
		},

		// Negative comparisons.
		{expression: `Meta.a!=x`, certain: `"a" in Meta and Meta.a!=x`},
		{expression: `x not in Meta.a or Node == b`, certain: `"a" in Meta and x not in Meta.a or Node == b`},
		{expression: `((Meta.a not contains x))`, certain: `("a" in Meta and (Meta.a not contains x))`},
		{
			expression: " ( Meta[ `a-b` ]\n\tnot\r\nmatches  1.5 )\n",
			certain:    " ( `a-b` in Meta and Meta[ `a-b` ]\n\tnot\r\nmatches  1.5 )\n",
		},
		{expression: `not (Meta.a == x)`, certain: `"a" in Meta and not (Meta.a == x)`},
		{expression: `not Meta.a matches x`, possible: `("a" not in Meta or not Meta.a matches x)`},
		{
			expression: `not (Node == a or Meta.a == x)`,
			certain:    `not (Node == a or ("a" not in Meta or Meta.a == x))`,
		},

		// Tests for the key.
		{expression: `a not in Meta or (Node == b and Meta.a != x)`},
		{expression: `Meta.a matches x and (Meta contains "a")`},
		{expression: `b in Meta and Meta.a != x`, certain: `b in Meta and "a" in Meta and Meta.a != x`},
		{expression: `a in Meta or Meta.a != x`, certain: `a in Meta or "a" in Meta and Meta.a != x`},

		// Keywords that are only text.
		{expression: `Node == "Meta.a != x"`},
		{expression: `Meta["not ("] != ") or"`, certain: `"not (" in Meta and Meta["not ("] != ") or"`},
		{expression: `Meta.not == not`},
		{expression: `not in Meta.a`},
		{expression: `Node == not and Meta.a != x`, certain: `Node == not and "a" in Meta and Meta.a != x`},
		{
			expression: "Node == `\\` or (Meta.a != x)",
			certain:    "Node == `\\` or (\"a\" in Meta and Meta.a != x)",
		},

		// Syntax errors.
		{expression: `Meta.a !=`},
		{expression: `(Meta.a != x`},
		{expression: `() or Meta.a != x`},
		{expression: `Meta.a != x && Node == a`},
	}
	for _, test := range tests {
		f := Parse(test.expression)
		if got, want := f.Possible(), cmp.Or(test.possible, test.expression); got != want {
			t.Errorf("Possible of %s\n got: %s\nwant: %s", test.expression, got, want)
		}
		if got, want := f.Certain(), cmp.Or(test.certain, test.expression); got != want {
			t.Errorf("Certain of %s\n got: %s\nwant: %s", test.expression, got, want)
		}
	}
}

func TestAdviceIsOneLineAndGuardsOnlyTheGivenKeys(t *testing.T) {
	f := Parse("Meta.a != \"x  y\"\n\tand Meta.b != x or Meta.a matches z\n")
	keys := []Key{{Map: Meta, Name: "a"}}

	const rest = ` Meta.a != "x  y") and Meta.b != x or Meta.a matches z`
	if got, want := f.Skipping(keys), `("a" in Meta and`+rest; got != want {
		t.Errorf("Skipping returns %s, want %s", got, want)
	}
	if got, want := f.Selecting(keys), `("a" not in Meta or`+rest; got != want {
		t.Errorf("Selecting returns %s, want %s", got, want)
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
