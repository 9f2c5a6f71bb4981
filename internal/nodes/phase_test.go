package nodes

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// It changes a global variable, so it must not be parallel.
func TestForbiddenTransitionDoesNotPanicInAService(t *testing.T) {
	Strict = false
	defer func() { Strict = true }()
	r := newAckedRun(t, Config{}, "a")

	r.move(r.Node("a"), Waiting)

	r.wantPhase("a", Running)
}

func TestDesignPageHasExactlyTheTransitions(t *testing.T) {
	var want []string
	for from, successors := range transitions {
		for _, to := range successors {
			want = append(want, phaseNames[from]+" -> "+phaseNames[to])
		}
	}
	for _, from := range []Phase{Down, NoResponse, Skipped, Lost} { // see Set.revive
		want = append(want, phaseNames[from]+" -> "+phaseNames[Waiting])
	}

	got := documentedTransitions(t)

	for _, transition := range want {
		if !slices.Contains(got, transition) {
			t.Errorf("docs/internals/design.md lacks the transition %s", transition)
		}
	}
	for _, transition := range got {
		if !slices.Contains(want, transition) {
			t.Errorf("docs/internals/design.md has the transition %s, which the code does not", transition)
		}
	}
}

// These patterns match an arrow of a Mermaid diagram and a row of a table. Their groups
// have the phases before and after a transition. A cell may list several.
var (
	arrowPattern = regexp.MustCompile(`(?m)^ *(\w+) --> (\w+)`)
	rowPattern   = regexp.MustCompile(`(?m)^\| ([A-Z][\w, ]*) \| ([\w, ]+) \|`)
)

// documentedTransitions returns the transitions in the diagram and the table of
// docs/internals/design.md, in the form "Waiting -> Offered".
func documentedTransitions(t *testing.T) []string {
	t.Helper()

	page, err := os.ReadFile("../../docs/internals/design.md")
	if err != nil {
		t.Fatal(err)
	}
	_, section, _ := strings.Cut(string(page), "\n## The life of a node\n")
	section, _, _ = strings.Cut(section, "\n## ")

	matches := slices.Concat(
		arrowPattern.FindAllStringSubmatch(section, -1),
		rowPattern.FindAllStringSubmatch(section, -1),
	)
	var documented []string
	for _, match := range matches {
		for from := range strings.SplitSeq(match[1], ", ") {
			for to := range strings.SplitSeq(match[2], ", ") {
				documented = append(documented, from+" -> "+to)
			}
		}
	}
	return documented
}

func TestForbiddenTransitionPanicsInTests(t *testing.T) {
	r := newRun(t, Config{}, "a")
	defer func() {
		if recover() == nil {
			t.Error("a node moved from Waiting to Exited without a panic")
		}
		r.wantPhase("a", Waiting)
	}()
	r.move(r.Node("a"), Exited)
}
