package nodes

import (
	"errors"
	"fmt"
	"testing"
	"time"
)

// TestLookUp has nodes fall silent, and the catalog say in turn what it knows of them.
func TestLookUp(t *testing.T) {
	g := play(t, Config{LostTimeout: 1 << 60}, "a", "b", "c")
	g.act()
	for _, name := range []string{"a", "b", "c", "stranger"} {
		g.does(name, "ack")
	}
	g.at(4).does("a", "beat") // a node is looked up after 3 s
	for _, step := range []struct {
		second float64
		names  string // that are looked up
		found  Health // thereupon
		want   string // who is out of reach then
	}{
		{2, "[]", Health{}, ""},
		{3, "[b c stranger]", Health{Known: map[string]bool{"c": false, "stranger": false}}, "c"},
		{4, "[]", Health{}, "c"},             // two seconds after the last time at the earliest
		{5, "[b c stranger]", Health{}, "c"}, // too many to look up each
		{7, "[a b c stranger]", Health{Known: map[string]bool{"a": true, "b": true, "c": true}}, ""},
		{9, "[a b c stranger]", Health{Known: map[string]bool{"c": false}}, "c"},
		{11, "[a b c stranger]", Health{Err: errors.New("no answer")}, "c"},
		{13, "[a b c stranger]", Health{Err: errors.New("no"), Denied: true}, ""},
		{60, "[]", Health{}, ""}, // never again
	} {
		p := new(Plan)
		g.planLookup(p, g.at(step.second).now)
		if got := fmt.Sprint(p.Silent); got != step.names || p.LookUp != (got != "[]") {
			t.Errorf("after %v s %s are looked up, want %s", step.second, got, step.names)
		}
		if p.LookUp {
			if again := new(Plan); true {
				g.planLookup(again, g.at(100).now)
				if again.LookUp {
					t.Error("looked up twice at once")
				}
			}
			g.UpdateHealth(step.found)
		}
		got := ""
		for _, n := range g.nodes {
			if n.liveness.unreachable != nil {
				got += n.Name
			}
		}
		if got != step.want {
			t.Errorf("after %v s %q are out of reach, want %q", step.second, got, step.want)
		}
	}
}

// TestLookUpMany has many nodes fall silent at once, some of which were gone. Only these
// are looked up one by one.
func TestLookUpMany(t *testing.T) {
	var names []string
	for i := range 2 * maxNodeLookups {
		names = append(names, fmt.Sprintf("n-%02d", i))
	}
	g := play(t, Config{QueryFor: time.Minute}, names...)
	g.act()
	for _, name := range names {
		g.does(name, "ack")
	}
	g.byName["n-03"].liveness.unreachable, g.byName["n-11"].liveness.unreachable = errNotInCatalog, errNotInCatalog
	if p := g.Plan(g.at(2.9).now); p.LookUp {
		t.Error("looked up too early")
	}
	if p := g.Plan(g.at(3).now); !p.LookUp || fmt.Sprint(p.Silent) != "[n-03 n-11]" {
		t.Errorf("%s are looked up, %v", p.Silent, p.LookUp)
	}
}
