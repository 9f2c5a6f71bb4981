package rollout

import (
	"slices"
	"strconv"
	"testing"
)

func TestForecastUsesEachSizeAndRepeatsTheLast(t *testing.T) {
	ramp := []Size{{N: 1}, {N: 10, Percent: true}, {N: 50, Percent: true}}

	tests := []struct {
		name  string
		sizes []Size
		nodes int
		want  []int
	}{
		{name: "no sizes", nodes: 4, want: []int{4}},
		{name: "ramp over 1", sizes: ramp, nodes: 1, want: []int{1}},
		{name: "ramp over 3", sizes: ramp, nodes: 3, want: []int{1, 1, 1}},
		{name: "ramp over 9", sizes: ramp, nodes: 9, want: []int{1, 1, 5, 2}},
		{name: "ramp over 100", sizes: ramp, nodes: 100, want: []int{1, 10, 50, 39}},
		{name: "ramp over 1001", sizes: ramp, nodes: 1001, want: []int{1, 101, 501, 398}},
		{name: "ramp over 5000", sizes: ramp, nodes: 5000, want: []int{1, 500, 2500, 1999}},
		{name: "rounds up", sizes: []Size{{N: 1, Percent: true}}, nodes: 5, want: []int{1, 1, 1, 1, 1}},
		{name: "100 percent", sizes: []Size{{N: 100, Percent: true}}, nodes: 5, want: []int{5}},
		{name: "larger than the run", sizes: []Size{{N: 7}, {N: 2}}, nodes: 5, want: []int{5}},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			var got []int
			var names []string
			for i := range test.nodes {
				names = append(names, strconv.Itoa(i))
			}
			r := newRun(t, options{Batches: test.sizes}, names...)
			for _, batch := range r.Forecast() {
				got = append(got, len(batch))
			}
			if !slices.Equal(got, test.want) {
				t.Errorf("nodes per batch = %v, want %v", got, test.want)
			}
		})
	}
}
