package typo

import "testing"

func TestClosest(t *testing.T) {
	dictionary := NewDictionary([]string{
		"web", "web", "web-01", "web-02", "web-11", "db-1", "lb", "postgres", "10.0.0.1",
		"cache-a", "cache-b", "mail.example.com", "app-1.east", "app-1.west",
		"evil-1.\x1b[2J", "evil-2.x; reboot", "-evil-3",
	})

	tests := []struct{ name, typed, want string }{
		{name: "swapped letters", typed: "wbe", want: "web"},
		{name: "swapped letters of a short word", typed: "bd-1", want: "db-1"},
		{name: "a missing letter", typed: "we-02", want: "web-02"},
		{name: "two typos in a long word", typed: "psotgers", want: "postgres"},
		{name: "case", typed: "WEB-01", want: "web-01"},
		{name: "punctuation and zeros", typed: "web1", want: "web-01"},
		{name: "an added domain", typed: "web-2.example.com", want: "web-02"},
		{name: "a missing domain", typed: "mail", want: "mail.example.com"},
		{name: "a typo in one of two domains", typed: "app-1.esat", want: "app-1.east"},
		{name: "the closer of two", typed: "cachea", want: "cache-a"},

		{name: "another number", typed: "web-03"},
		{name: "two numbers are not one", typed: "web-1-1"},
		{name: "another address", typed: "10.0.0.2"},
		{name: "another short word", typed: "db"},
		{name: "two typos in a short word", typed: "wax"},
		{name: "two that are equally close", typed: "cache-c"},
		{name: "two domains", typed: "app-1"},
		{name: "a name that controls the terminal", typed: "evil-1"},
		{name: "a name with a command", typed: "evil-2"},
		{name: "a name that is a flag", typed: "evil-3"},
	}
	for _, test := range tests {
		if got := dictionary.Closest(test.typed); got != test.want {
			t.Errorf("%s: got %q for %q, want %q", test.name, got, test.typed, test.want)
		}
	}
}
