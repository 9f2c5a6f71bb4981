package nodes

import "testing"

// The last name has the same keys as "web-1", which comes before it. "d/../web-2" has
// those of a node that comes after it.
var oddNames = []string{"web-1", "d/../web-2", "web-2", "a//b", "..", "c/../web-1"}

func TestNodeWithoutOwnKeysIsUnfenceable(t *testing.T) {
	r := newRun(t, Config{}, oddNames...)

	got := r.namesOf(func(n *Node) bool { return n.launch.unfenceable })
	wantNames(t, "unfenceable nodes", got, "d/../web-2 .. c/../web-1")
}

func TestAckGoesToTheNodeWithExactlyThatName(t *testing.T) {
	r := newRun(t, Config{}, "web", "WEB")
	r.reconcile()

	r.ack("WEB")

	r.wantPhase("web", Offered)
	r.wantPhase("WEB", Running)
}

func TestAgentsSpellingResolvesToExpectedName(t *testing.T) {
	r := newRun(t, Config{}, oddNames...)

	for inKeys, want := range map[string]string{
		"web-1": "web-1",
		"Web-1": "web-1",
		"WEB-2": "web-2",
		"web-3": "web-3",
		"a/b":   "a//b",
	} {
		wantEqual(t, "name for "+inKeys, r.resolveName(inKeys), want)
		wantEqual(t, "cached name for "+inKeys, r.resolveName(inKeys), want)
	}
}
