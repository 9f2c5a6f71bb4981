package catalog

import "testing"

func TestOnlyPlainNamesAreSafeInAPath(t *testing.T) {
	for _, name := range []string{"web-1", "web.example"} {
		if !isPathSafe(name) {
			t.Errorf("isPathSafe(%q) = false, want true", name)
		}
	}
	for _, name := range []string{"a b", "a/b", "a%2Fb", "..", ".", "a?b", "ä"} {
		if isPathSafe(name) {
			t.Errorf("isPathSafe(%q) = true, want false", name)
		}
	}
}
