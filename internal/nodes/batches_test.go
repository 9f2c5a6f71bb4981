package nodes

import (
	"fmt"
	"testing"
)

// sizes counts the nodes of each batch.
func sizes(batches []int) (sizes []int) {
	for _, batch := range batches {
		for batch >= len(sizes) {
			sizes = append(sizes, 0)
		}
		sizes[batch]++
	}
	return sizes
}

// TestSplit cuts nodes into batches.
func TestSplit(t *testing.T) {
	ramp := []Size{{1, false}, {10, true}, {50, true}}
	for _, test := range []struct {
		sizes []Size
		nodes int
		want  string
	}{
		{nil, 4, "[4]"},
		{ramp, 1, "[1]"},
		{ramp, 3, "[1 1 1]"},
		{ramp, 9, "[1 1 5 2]"},
		{ramp, 100, "[1 10 50 39]"},
		{ramp, 5000, "[1 500 2500 1999]"},
		{[]Size{{1, true}}, 5, "[1 1 1 1 1]"},
		{[]Size{{100, true}}, 5, "[5]"},
		{[]Size{{7, false}, {2, false}}, 5, "[5]"},
	} {
		if got := fmt.Sprint(sizes(assignBatches(test.sizes, test.nodes))); got != test.want {
			t.Errorf("%v of %d nodes: %s, want %s", test.sizes, test.nodes, got, test.want)
		}
	}
}
