package wire

import (
	"fmt"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"github.com/consulexec/consulexec/internal/runner"
)

func TestMarshalProducesWhatAgentsAccept(t *testing.T) {
	const session = "dae8fbde-f4e1-a035-4b48-464820c50899"

	tests := []struct {
		name     string
		document any
		want     string
	}{
		{
			name:     "command",
			document: Job{Job: runner.Job{Command: "uptime"}, Wait: 2 * time.Second},
			want:     `{"Command":"uptime","Wait":2000000000}`,
		},
		{
			name:     "arguments",
			document: Job{Job: runner.Job{Args: []string{"ls", "-l", ""}}, Wait: time.Second},
			want:     `{"Args":["ls","-l",""],"Wait":1000000000}`,
		},
		{
			name:     "script in base64",
			document: Job{Job: runner.Job{Script: []byte("#!/bin/sh\n\xff")}, Wait: time.Second},
			want:     `{"Script":"IyEvYmluL3NoCv8=","Wait":1000000000}`,
		},
		{
			name:     "no escapes for HTML",
			document: Job{Job: runner.Job{Command: `<&> "q" \`}, Wait: time.Second},
			want:     `{"Command":"<&> \"q\" \\","Wait":1000000000}`,
		},
		{
			name:     "event payload",
			document: eventPayload{Prefix: "_rexec", Session: session},
			want:     `{"Prefix":"_rexec","Session":"` + session + `"}`,
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			checkEqual(t, "JSON", string(Marshal(test.document)), test.want)
		})
	}

	payload := Marshal(eventPayload{Prefix: DefaultPrefix, Session: session})
	checkEqual(t, "size of the default payload", len(payload), 68)
}

func TestNameFilterIsShort(t *testing.T) {
	tests := []struct {
		name  string
		names []string
		want  string
	}{
		{name: "one name", names: []string{"web-1"}, want: `^web-1$`},
		{name: "special characters", names: []string{"web.1+"}, want: `^web\.1\+$`},
		{name: "common prefix", names: []string{"web-2", "web-1", "web-3"}, want: `^web-[1-3]$`},
		{
			name:  "common suffix",
			names: []string{"web-1.example.com", "db-2.example.com"},
			want:  `^(db-2|web-1)\.example\.com$`,
		},
		{
			name:  "nested prefixes",
			names: []string{"node-01", "node-02", "node-11", "node-12"},
			want:  `^node-(0[12]|1[12])$`,
		},
		{name: "names that look like groups", names: []string{"(?:a)", "(?:b)"}, want: `^\(\?:[ab]\)$`},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			if got := NameFilter(test.names); got != test.want {
				t.Errorf("nameFilter(%q) = %s, want %s", test.names, got, test.want)
			}
		})
	}
}

// FuzzNameFilter checks that a filter matches its names, and no similar ones. The input
// has one name to a line.
func FuzzNameFilter(f *testing.F) {
	seeds := [][]string{
		{"web-1"},
		{"web-1", "web-10"},
		{"Web", "web"},
		{"a", "ba", "cba"},
		{"é", "è", "ê"},
		{"(?:a)", "(?:b)"},
		{"a|b", "a", "b"},
		{`\Q`, `\E`},
		{"a.b", "a-b", "ab"},
		{"x[0-9]", "x]", "x^"},
	}
	for _, names := range seeds {
		f.Add(strings.Join(names, "\n"))
	}

	f.Fuzz(func(t *testing.T, input string) {
		names := slices.Compact(slices.Sorted(strings.SplitSeq(input, "\n")))
		if !utf8.ValidString(input) || slices.Contains(names, "") {
			return // New rejects such names
		}

		filter := NameFilter(names)
		re, err := regexp.Compile(filter)
		if err != nil {
			t.Fatalf("nameFilter(%q) = %s, which does not compile: %v", names, filter, err)
		}

		for _, name := range names {
			_, firstRune := utf8.DecodeRuneInString(name)
			candidates := []string{
				name, name + "0", "0" + name, name + "\n", name + name, name + names[0],
				name[firstRune:], strings.ToUpper(name),
			}
			for _, candidate := range candidates {
				want := slices.Contains(names, candidate)
				if got := re.MatchString(candidate); got != want {
					t.Errorf("nameFilter(%q) = %s matches %q: got %t, want %t",
						names, filter, candidate, got, want)
				}
			}
		}
	})
}

func TestGroupNamesPacksEveryNameIntoFewEvents(t *testing.T) {
	fits := func(filter string) bool {
		event := NewEvent(DefaultPrefix, Filter{}, anySession)
		event.NodeFilter = filter
		return EventSize(event) <= MaxEventSize
	}

	tests := []struct {
		name      string
		names     []string
		maxGroups int
	}{
		{name: "none", names: nil, maxGroups: 0},
		{name: "one", names: []string{"a"}, maxGroups: 1},
		{name: "numbered", names: numberedNames(2000, "node-%04d"), maxGroups: 5},
		{name: "with a domain", names: numberedNames(500, "web-%03d.eu-west-1.example.com"), maxGroups: 2},
		{name: "nothing in common", names: randomNames(60, 30), maxGroups: 7},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			groups := GroupNames(test.names, fits)

			if len(groups) > test.maxGroups {
				t.Errorf("got %d groups, want at most %d", len(groups), test.maxGroups)
			}
			for _, group := range groups {
				if filter := NameFilter(group); !fits(filter) {
					t.Errorf("got a group with the filter %s, want one that fits into an event", filter)
				}
			}

			got := slices.Concat(groups...)
			want := slices.Sorted(slices.Values(test.names))
			if !slices.Equal(got, want) {
				t.Errorf("the groups have the names %q, want %q", got, want)
			}
		})
	}
}

// numberedNames formats the numbers below count, and returns them in random order.
func numberedNames(count int, format string) []string {
	var names []string
	for _, i := range rand.Perm(count) {
		names = append(names, fmt.Sprintf(format, i))
	}
	return names
}

// randomNames returns names that consist of random letters.
func randomNames(count, length int) []string {
	names := make([]string, count)
	for i := range names {
		for range length {
			names[i] += string(rune('a' + rand.IntN(26)))
		}
	}
	return names
}

func checkEqual[T comparable](t *testing.T, what string, got, want T) {
	t.Helper()
	if got != want {
		t.Errorf("%s: got %v, want %v", what, got, want)
	}
}
