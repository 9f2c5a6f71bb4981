package deploygroup

import (
	"errors"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// released must never change: other releases read and write it.
const released = `{"Version":1,"Runs":["YQ==","/w=="],"Unended":["Yg=="],"Changed":[{"Service":"web",` +
	`"IDs":"^web","Tag":"blue","Passing":2,"IsSuspect":true,"IsResolved":true,"Nodes":"xHGa+nb6RIs="}]}`

func TestGroupIsStoredAsReleased(t *testing.T) {
	group := Group{
		Runs:    []string{"a", "\xff"},
		Unended: []string{"b"},
		Changed: changesOf(byName{"web-1": {
			Instances:  Instances{Service: "web", IDs: "^web"},
			Tag:        "blue",
			Passing:    2,
			IsSuspect:  true,
			IsResolved: true,
		}}),
	}
	if got := string(group.Marshal()); got != released {
		t.Errorf("got the value %s, want %s", got, released)
	}

	withAdditions := strings.ReplaceAll(released, "{", `{"Later":[1],`)
	for _, value := range []string{released, withAdditions} {
		if got, err := Parse([]byte(value)); err != nil || !reflect.DeepEqual(got, group) {
			t.Errorf("Parse(%s) = %+v, %v, want %+v", value, got, err, group)
		}
	}
}

func TestLargestGroupFits(t *testing.T) {
	longID := []string{strings.Repeat("x", maxIDLength)}
	group := Group{
		Runs:    slices.Repeat(longID, maxRuns),
		Unended: slices.Repeat(longID, maxUnended),
		Changed: make(Changes),
		Names:   []string{strings.Repeat("x", maxNamesSize)},
	}
	for i, name := range numbered(maxChanges) {
		group.Changed[hashOf(name)] = Change{Instances: web, Passing: i % 100}
	}

	if got, err := Parse(group.Marshal()); err != nil || !reflect.DeepEqual(got, group) {
		t.Errorf("got %d changes and the error %v, want the same group", len(got.Changed), err)
	}
}

func TestForgedGroupIsRefused(t *testing.T) {
	with := func(part, forged string) string { return strings.Replace(released, part, forged, 1) }
	tests := map[string]string{
		"empty":              "",
		"null":               "null",
		"cut short":          released[:len(released)-1],
		"no version":         with(`"Version":1,`, ""),
		"no run":             `{"Version":1}`,
		"empty ID":           with("YQ==", ""),
		"long ID":            with("Yg==", strings.Repeat("AAAA", maxIDLength/3+1)),
		"many runs":          with(`"YQ==",`, strings.Repeat(`"YQ==",`, maxRuns)),
		"many unended runs":  with(`"Yg=="`, `"Yg=="`+strings.Repeat(`,"Yg=="`, maxUnended)),
		"part of a hash":     with(`"Nodes":"`, `"Nodes":"AAAA`),
		"negative instances": with(":2", ":-2"),
		"many instances":     with(":2", ":2000000"),
		"large":              released + strings.Repeat(" ", maxSize),
	}

	for name, value := range tests {
		if _, err := Parse([]byte(value)); err == nil || errors.Is(err, ErrNewerVersion) {
			t.Errorf("%s: got the error %v, want one for damage", name, err)
		}
	}
}

func TestNewerVersionIsNoDamage(t *testing.T) {
	if _, err := Parse([]byte(`{"Version":2,"Runs":7}`)); !errors.Is(err, ErrNewerVersion) {
		t.Errorf("got the error %v, want %v", err, ErrNewerVersion)
	}
}

// Parse either refuses a value with an error that does not quote it, or returns a group that can be stored
// again unchanged. So can the groups that follow from it, or one value would block all later runs.
func FuzzAcceptedGroupCanBeStoredAgain(f *testing.F) {
	seeds := []string{
		released,
		strings.Replace(released, `"YQ==",`, strings.Repeat(`"YQ==",`, maxRuns-1), 1),
		`{"Version":1,"Runs":["YQ=="],"Changed":[null,{"Nodes":"xHGa+nb6RIvEcZr6dvpEiw=="}]}`,
		`{"Version":1,"Runs":[null]}`,
		`{"Version":1,"Runs":"\u001b[2J"}`,
		`{"Version":2,"Runs":7}`,
	}
	for _, seed := range seeds {
		f.Add([]byte(seed))
	}

	plainWords := regexp.MustCompile(`^[a-zA-Z0-9 ]{1,60}$`)

	f.Fuzz(func(t *testing.T, value []byte) {
		group, err := Parse(value)
		if err != nil {
			if !plainWords.MatchString(err.Error()) {
				t.Errorf("got the error %q, want a few words that do not quote the value", err)
			}
			return
		}
		if group.Newest() == "" {
			t.Fatalf("got the group %+v, want one with a run", group)
		}
		if len(value) > maxSize/8 {
			return // it may outgrow maxSize, because JSON takes six bytes for a character such as "<"
		}
		checkCanBeStored(t, "the group", group)

		newest := &Run{ID: group.Newest(), Started: map[string]Change{"web-1": {Instances: web}}}
		history := History{Group: group, Newest: newest, Unended: append(group.Unended, newest.ID)}
		checkCanBeStored(t, "the group after a deploy", history.After("deploy", Catalog{}))

		history.RolledBack = newest
		checkCanBeStored(t, "the group after a rollback", history.After("rollback", Catalog{}))
	})
}

// checkCanBeStored checks that Parse reverses Marshal for a group.
func checkCanBeStored(t *testing.T, what string, group Group) {
	t.Helper()
	if got, err := Parse(group.Marshal()); err != nil || !reflect.DeepEqual(got, group) {
		t.Errorf("%s is read back as %+v, %v, want %+v", what, got, err, group)
	}
}
