package recordstore

import (
	"fmt"
	"slices"
	"strings"
	"testing"
)

func TestOptionsAreThoseOfTheNewestCall(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		for size := range 8 {
			call := c.newCall(withOption("WithBatches", fmt.Sprint(size+1))).succeedOn("a")

			checkEqual(t, "Options", c.read().calls.newest().Options, call.view.call.Options)
		}
	})
}

func TestDigestTellsOptionsApart(t *testing.T) {
	seen := make(map[string]Option)
	for _, option := range []Option{
		{Name: "WithBatches", Values: []string{"1", "2"}},
		{Name: "WithBatches", Values: []string{"2", "1"}},
		{Name: "WithBatches", Values: []string{"1 2"}},
		{Name: "WithNodes", Values: []string{"1", "2"}},
	} {
		digest := digestOf([]Option{option})
		if other, isTaken := seen[digest]; isTaken {
			t.Errorf("%+v has the digest of %+v", option, other)
		}
		seen[digest] = option
	}
}

func TestOmittedValuesStillTellCallsApart(t *testing.T) {
	const numKept = maxValueBytes / len(`"n0000",`)
	names := fleet(numKept + 2)
	newView := func(names []string) *View {
		return NewView(Call{Options: []Option{{Name: "WithNodes", Values: names}}})
	}

	first := newView(names[:numKept+1])
	second := newView(slices.Concat(names[:numKept], names[numKept+1:]))

	want := []Option{{Name: "WithNodes", Values: names[:numKept], Omitted: 1}}
	checkEqual(t, "the saved options", first.own.Options, want)
	checkEqual(t, "the digests are equal", first.digest == second.digest, false)
	checkEqual(t, "the selections are equal", first.own.Selection == second.own.Selection, false)
}

func TestParseAcceptedCallTrustsNoOption(t *testing.T) {
	tooLong := strings.Repeat("x", maxValueBytes)
	tests := []struct {
		name    string
		options []Option
		want    []Option // nil if the call is damaged
	}{
		{name: "shell code before a name", options: []Option{{Name: "reboot;WithNodes"}}},
		{name: "shell code after a name", options: []Option{{Name: "WithNodes;reboot"}}},
		{name: "a long name", options: []Option{{Name: "With" + longText}}},
		{name: "an option twice", options: []Option{{Name: "WithNodes"}, {Name: "WithNodes"}}},
		{name: "a negative count", options: []Option{{Name: "WithNodes", Omitted: -1}}},
		{
			name:    "an option that is no safeguard",
			options: []Option{{Name: "WithScript", Values: []string{"reboot"}, Omitted: 1}},
			want:    []Option{{Name: "WithScript", Values: []string{}, Omitted: 2}},
		},
		{
			name:    "a long value",
			options: []Option{{Name: "WithNodes", Values: []string{"a", tooLong}, Omitted: 1}},
			want:    []Option{{Name: "WithNodes", Values: []string{"a"}, Omitted: 2}},
		},
	}
	for _, tt := range tests {
		value := marshal(acceptedCall{Options: tt.options, Selection: digestOf(nil)})

		call, isValid := parseAcceptedCall(value, 1)

		checkEqual(t, tt.name+" is valid", isValid, tt.want != nil)
		checkEqual(t, tt.name, call.Options, tt.want)
	}

	for _, value := range []string{`{}`, `{"Selection":"0123456789abcdef","Options":1}`} {
		_, isValid := parseAcceptedCall([]byte(value), 1)
		checkEqual(t, value+" is valid", isValid, false)
	}
}

func TestDigestIgnoresTheOrderOfNames(t *testing.T) {
	ab := digestOf([]Option{{Name: "WithNodes", Values: []string{"a", "b"}}})
	ba := digestOf([]Option{{Name: "WithNodes", Values: []string{"b", "a"}}})
	if ab != ba {
		t.Errorf("got the digests %s and %s, want them equal", ab, ba)
	}
}
