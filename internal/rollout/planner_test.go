package rollout

import (
	"strings"
	"testing"

	"github.com/consulexec/consulexec/internal/checks"
	"github.com/consulexec/consulexec/internal/nodes"
)

// candidateKinds has a letter for each kind of node.
var candidateKinds = map[rune]candidate{
	'H': {level: checks.Healthy, hasServed: true},
	'W': {level: checks.Serving, hasServed: true},
	'C': {level: checks.Critical},
	'R': {level: checks.Missing},                             // reaped
	'D': {level: checks.Critical, hasServed: true},           // drained by its gate
	'M': {level: checks.Critical, down: nodes.InMaintenance}, // by somebody else
}

// plannerOf returns a planner for the nodes a, b, c and so on, which are given by their kinds. unselected has
// the other nodes of the service.
func plannerOf(selected, unselected string, floor int, sizes ...Size) *planner {
	p := &planner{sizes: sizes, total: len(selected), floor: floor}
	for _, kind := range selected + unselected {
		p.capacity.add(candidateKinds[kind].level, 1)
	}

	var candidates []candidate
	for i, kind := range selected {
		c := candidateKinds[kind]
		c.name = string(rune('a' + i))
		candidates = append(candidates, c)
	}
	p.enqueue(candidates)
	return p
}

func TestPlannerChoosesBatches(t *testing.T) {
	var (
		one    = []Size{{N: 1}}
		all    = []Size{{N: 100, Percent: true}}
		canary = []Size{{N: 1}, {N: 100, Percent: true}}
	)
	tests := []struct {
		name              string
		nodes, unselected string
		floor             int
		sizes             []Size
		want, wantLeft    string
	}{
		{name: "no floor", nodes: "HHH", sizes: all, want: "abc"},
		{name: "the floor splits a batch", nodes: "HHH", floor: 1, sizes: all, want: "ab c"},
		{name: "and limits growth", nodes: "HHHHH", floor: 3, sizes: canary, want: "a bc de"},
		{name: "a single node", nodes: "H", floor: 1, sizes: one, wantLeft: "a"},
		{name: "unselected nodes count", nodes: "HH", unselected: "H", floor: 1, sizes: all, want: "ab"},
		{name: "only if they are healthy", nodes: "H", unselected: "WC", floor: 1, sizes: one, wantLeft: "a"},

		{name: "broken nodes go first", nodes: "HCHR", sizes: one, want: "b d a c"},
		{name: "and make room", nodes: "HCC", floor: 1, sizes: all, want: "bc a"},
		{name: "they cost nothing", nodes: "CR", floor: 5, sizes: all, want: "ab"},
		{name: "their room may not suffice", nodes: "HC", floor: 2, sizes: one, want: "b", wantLeft: "a"},
		{name: "they are canaries only for each other", nodes: "HHHCCC", sizes: canary, want: "d efa bc"},
		{name: "a drained node is a canary", nodes: "DHH", sizes: canary, want: "a bc"},
		{name: "and needs one", nodes: "CDDC", sizes: canary, want: "a bd c"},

		{name: "a warning keeps its place", nodes: "HWH", floor: 1, sizes: one, want: "a b c"},
		{name: "but passes the last healthy node", nodes: "HW", floor: 1, sizes: one, want: "b a"},
		{name: "warnings cover each other", nodes: "WWW", floor: 1, sizes: all, want: "ab c"},
		{name: "the last that serves", nodes: "W", unselected: "C", floor: 1, sizes: one, wantLeft: "a"},
		{name: "both floors hold in one batch", nodes: "HHWW", floor: 1, sizes: all, want: "acd b"},

		{name: "maintenance takes no place", nodes: "MHH", sizes: canary, want: "b c"},
		{name: "and does not count", nodes: "MH", floor: 1, sizes: one, wantLeft: "b"},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			p := plannerOf(test.nodes, test.unselected, test.floor, test.sizes...)

			var batches []string
			for _, batch := range p.forecast() {
				batches = append(batches, strings.Join(batch, ""))
			}

			wantNames(t, "the batches", batches, test.want)
			left := candidateNames(p.queue.remaining())
			wantNames(t, "the nodes that the floor holds up", left, test.wantLeft)
		})
	}
}

func TestNodeBehindABatchThatTheFloorHasFilledMayStillReturn(t *testing.T) {
	for kinds, wantBatch := range map[string]string{"HMH": "a", "WHMH": "a b"} {
		next := plannerOf(kinds, "W", 1, Size{N: 4}).next()

		wantNames(t, "the batch of "+kinds, candidateNames(next.batch), wantBatch)
		wantNames(t, "the nodes of "+kinds+" that are down", candidateNames(next.down), "")
	}
}

func TestNodeIsDownOnlyAtItsTurn(t *testing.T) {
	tests := []struct {
		nodes               string
		wantBatch, wantDown string
	}{
		{nodes: "MHH", wantBatch: "b", wantDown: "a"},
		{nodes: "HMH", wantBatch: "a"},
		{nodes: "MC", wantBatch: "b"},
		{nodes: "MM", wantDown: "a b"},
		{nodes: "HM"}, // its return would let a start
	}
	for _, test := range tests {
		t.Run(test.nodes, func(t *testing.T) {
			next := plannerOf(test.nodes, "", 1, Size{N: 1}).next()

			wantNames(t, "the batch", candidateNames(next.batch), test.wantBatch)
			wantNames(t, "the nodes that are down", candidateNames(next.down), test.wantDown)
		})
	}
}
