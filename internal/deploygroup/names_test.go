package deploygroup

import (
	"slices"
	"strings"
	"testing"
)

// aliasOfWeb1 must never change: users put it into their commands, and records store it.
const aliasOfWeb1 = "unknown-node-c4719afa76fa448b"

func TestNodeWhoseNameIsNotKnownGetsAnAlias(t *testing.T) {
	changes := changesOf(byName{"a": changed, "b": suspect, "c": changed, "d": resolved, "web-1": changed})
	leftOut := changes.AtRisk(nil, nil).Without([]string{"c"})

	got := leftOut.Names([]string{"b", "A", "a", "b", "c", "d", "e"})

	if want := []string{"A", "b", aliasOfWeb1}; !slices.Equal(got, want) {
		t.Errorf("got the names %q, want %q", got, want)
	}
}

func TestAliasStandsForItsNode(t *testing.T) {
	changes := changesOf(byName{"web-1": suspect})

	if got := changes.Of(aliasOfWeb1); got != suspect {
		t.Errorf("got the change %+v, want that of web-1", got)
	}
	if got := changes.Names([]string{aliasOfWeb1, "web-1"}); !slices.Equal(got, []string{"web-1"}) {
		t.Errorf("got the names %q, want the real name", got)
	}
	for _, name := range []string{aliasPrefix, aliasOfWeb1 + "00", aliasOfWeb1 + "x", "web-1"} {
		if isAlias(name) && AliasOf(name) == AliasOf("web-1") {
			t.Errorf("%q counts as the alias of web-1", name)
		}
	}
}

func TestGroupStoresTheNamesOfChangedNodesThatARunDidNotSelect(t *testing.T) {
	history := History{
		Group: Group{
			Runs:    []string{"last"},
			Changed: changesOf(byName{"back": changed, "repaired": resolved, "nameless": changed}),
			Names:   []string{"back", "repaired"},
		},
		Newest:   &Run{ID: "last", Started: byName{"absent": changed, "selected": changed}},
		Recorded: []string{"absent", "selected", "unchanged"},
	}

	group := history.After("new", Catalog{Selected: []string{"back", "selected"}})

	if want := []string{"absent", "back"}; !slices.Equal(group.Names, want) {
		t.Errorf("got the names %q, want %q", group.Names, want)
	}
}

func TestStoredNamesAreLimited(t *testing.T) {
	history := History{Newest: &Run{Started: make(byName)}}
	for _, name := range numbered(1000) {
		name += strings.Repeat("<", 20) // JSON needs six bytes for each
		history.Newest.Started[name] = changed
		history.Recorded = append(history.Recorded, name)
	}
	group := history.After("new", Catalog{})

	withNames := len(group.Marshal())
	group.Names = nil
	size := withNames - len(group.Marshal()) - len(`,"Names":[`)

	if size > maxNamesSize || size < maxNamesSize/2 {
		t.Errorf("the names take up %d bytes, want nearly %d", size, maxNamesSize)
	}
}
