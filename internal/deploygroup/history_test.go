package deploygroup

import (
	"fmt"
	"maps"
	"slices"
	"testing"
)

var (
	web = Instances{Service: "web"}

	changed  = Change{Instances: web}
	suspect  = Change{Instances: web, IsSuspect: true}
	resolved = Change{Instances: web, IsResolved: true}
)

type byName = map[string]Change

func changesOf(nodes byName) Changes {
	changes := make(Changes)
	for name, change := range nodes {
		changes[hashOf(name)] = change
	}
	return changes
}

// numbered returns so many different names.
func numbered(count int) []string {
	var names []string
	for i := range count {
		names = append(names, fmt.Sprint("n", i))
	}
	return names
}

func TestWhichNodesAreChangedOrSuspect(t *testing.T) {
	tests := []struct {
		name       string
		stored     byName
		newest     Run // it is "last", and follows "deploy"
		rolledBack *Run
		catalog    Catalog
		want       byName
	}{
		{
			name:   "an unsuccessful run adds its nodes",
			stored: byName{"a": suspect},
			newest: Run{Started: byName{"b": changed, "c": suspect}},
			want:   byName{"a": suspect, "b": changed, "c": suspect},
		},
		{
			name:   "the last start decides on suspicion",
			stored: byName{"a": suspect, "b": changed},
			newest: Run{Started: byName{"a": changed, "b": suspect}},
			want:   byName{"a": changed, "b": suspect},
		},
		{
			name:   "a success clears only what it has started or excluded",
			stored: byName{"a": suspect, "b": suspect, "c": suspect},
			newest: Run{HasSucceeded: true, Started: byName{"a": changed}, Excluded: []string{"b"}},
			want:   byName{"c": suspect},
		},
		{
			name:   "an exclusion without a success clears nothing",
			stored: byName{"a": suspect},
			newest: Run{Excluded: []string{"a"}},
			want:   byName{"a": suspect},
		},
		{
			name:       "a success that is rolled back counts as none",
			newest:     Run{HasSucceeded: true, Started: byName{"a": changed}},
			rolledBack: &Run{ID: "last"},
			want:       byName{"a": changed},
		},
		{
			name:       "a second rollback keeps the nodes of the first",
			stored:     byName{"a": suspect, "b": suspect},
			newest:     Run{HasSucceeded: true, Started: byName{"a": changed}, Excluded: []string{"c"}},
			rolledBack: &Run{ID: "deploy"},
			want:       byName{"a": resolved, "b": suspect},
		},
		{
			name:   "a deploy forgets what any rollback has resolved",
			stored: byName{"a": resolved, "b": resolved},
			newest: Run{Started: byName{"b": suspect}},
			want:   byName{"b": suspect},
		},
		{
			name:       "a rollback brings in a run that had no group",
			newest:     Run{HasSucceeded: true, Started: byName{"a": changed}},
			rolledBack: &Run{ID: "outside", Started: byName{"b": suspect}},
			want:       byName{"b": suspect},
		},
		{
			name:   "the first count of instances stays",
			stored: byName{"lost": {Passing: 2}, "added": {Passing: 1}, "dead": {}},
			newest: Run{Started: byName{"lost": {Passing: 1}, "added": {Passing: 2}, "dead": {Passing: 1}}},
			want:   byName{"lost": {Passing: 2}, "added": {Passing: 1}, "dead": {Passing: 1}},
		},
		{
			name:       "it also stays for a rollback that follows a successful one",
			stored:     byName{"a": {Passing: 2, IsResolved: true}},
			newest:     Run{Started: byName{"a": {Passing: 1}}},
			rolledBack: &Run{ID: "deploy"},
			want:       byName{"a": {Passing: 2}},
		},
		{
			name:   "other instances are counted anew",
			stored: byName{"a": {Instances: Instances{Service: "web", IDs: "blue"}, Passing: 2}},
			newest: Run{Started: byName{"a": {Instances: web, Passing: 1}}},
			want:   byName{"a": {Instances: web, Passing: 1}},
		},
		{
			name:    "after a sweep, all selected nodes are changed and none is suspect",
			stored:  byName{"a": suspect, "c": suspect},
			newest:  Run{IsSwept: true},
			catalog: Catalog{Selected: []string{"a", "b"}, Listed: []string{"a", "b", "c"}},
			want:    byName{"a": {}, "b": {}},
		},
		{
			name:    "a node that has left is forgotten after a success",
			stored:  byName{"a": suspect, "gone": suspect},
			newest:  Run{HasSucceeded: true},
			catalog: Catalog{Listed: []string{"a"}},
			want:    byName{"a": suspect},
		},
		{
			name:    "until then it may come back",
			stored:  byName{"gone": suspect},
			catalog: Catalog{Listed: []string{"a"}},
			want:    byName{"gone": suspect},
		},
	}

	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			test.newest.ID = "last"
			history := History{
				Group:      Group{Runs: []string{"deploy", "last"}, Changed: changesOf(test.stored)},
				Newest:     &test.newest,
				RolledBack: test.rolledBack,
			}

			got := history.After("new", test.catalog).Changed

			if want := changesOf(test.want); !maps.Equal(got, want) {
				t.Errorf("got the changes %+v, want %+v", got, want)
			}
			if !maps.Equal(history.Group.Changed, changesOf(test.stored)) {
				t.Error("After has modified the history")
			}
		})
	}
}

func TestWhichRunsAreCurrent(t *testing.T) {
	full := numbered(maxRuns)
	tests := []struct {
		name       string
		runs       []string
		rolledBack *Run
		want       []string
	}{
		{name: "first deploy", want: []string{"new"}},
		{name: "next deploy", runs: []string{"a", "undo"}, want: []string{"new"}},
		{name: "resumed", runs: []string{"a", "new"}, want: []string{"a", "new"}},
		{name: "rollback", runs: []string{"a"}, rolledBack: &Run{ID: "a"}, want: []string{"a", "new"}},
		{name: "of an outsider", runs: []string{"a"}, rolledBack: &Run{ID: "b"}, want: []string{"b", "new"}},
		{
			name:       "too many rollbacks",
			runs:       full,
			rolledBack: &Run{ID: full[0]},
			want:       slices.Concat(full[:2], full[3:], []string{"new"}),
		},
	}

	for _, test := range tests {
		history := History{Group: Group{Runs: test.runs}, RolledBack: test.rolledBack}
		if got := history.After("new", Catalog{}).Runs; !slices.Equal(got, test.want) {
			t.Errorf("%s: got the runs %q, want %q", test.name, got, test.want)
		}
	}
}

func TestGroupForgetsNoNodeOfALargeFleet(t *testing.T) {
	started := make(byName)
	for _, name := range numbered(20_000) {
		started[name] = suspect
	}
	history := History{Newest: &Run{Started: started}}

	group, err := Parse(history.After("new", Catalog{Listed: []string{"n7"}}).Marshal())

	if err != nil || !maps.Equal(group.Changed, changesOf(started)) {
		t.Errorf("got %d changes and the error %v, want all %d", len(group.Changed), err, len(started))
	}
}

func TestGroupStaysWithinItsLimits(t *testing.T) {
	started := make(byName)
	for _, name := range numbered(maxChanges + 1) {
		started[name] = suspect
	}
	history := History{Newest: &Run{Started: started}, Unended: numbered(maxUnended + 1)}

	group := history.After("new", Catalog{Listed: []string{"n7"}})

	if !maps.Equal(group.Changed, changesOf(byName{"n7": suspect})) {
		t.Errorf("got %d changes, want only that of the node in the catalog", len(group.Changed))
	}
	if !slices.Equal(group.Unended, history.Unended[1:]) {
		t.Errorf("got the unended runs %q, want all but the oldest", group.Unended)
	}
}
