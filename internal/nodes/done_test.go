package nodes

import (
	"testing"
	"time"

	"github.com/consulexec/consulexec/internal/runner"
)

func TestKillWaitsForFurtherNodesOnlyIfTheyAreUnknown(t *testing.T) {
	tests := []struct {
		name     string
		expected []string
		minNodes int
		wantDone bool
	}{
		{name: "known nodes", expected: []string{"a"}, wantDone: true},
		{name: "unknown nodes"},
		{name: "unknown nodes, and MinNodes is reached", minNodes: 1},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			r := newRun(t, Config{QueryFor: time.Minute, MinNodes: test.minNodes}, test.expected...)
			r.reconcile()
			r.ack("a")
			r.endJob("a", "", runner.Trailer{})

			r.StartKilling(r.now)
			r.reconcile()

			wantEqual(t, "Done after 4 s", r.Done(r.at(4).now), test.wantDone)
			wantEqual(t, "Done after 5 s", r.Done(r.at(5).now), true)
		})
	}
}

// Each run has to be done after its last step, and not before.
func TestRunIsDoneOnceNoNodeCanAnswer(t *testing.T) {
	// In each step a node may write something, and then the run makes a work.
	type step struct {
		second float64
		node   string
		does   agentWrite
	}
	known := []string{"a", "b"}

	tests := []struct {
		name     string
		expected []string // nil if the run does not know its nodes
		minNodes int
		steps    []step
	}{
		{
			name:     "all expected nodes exit",
			expected: known,
			steps: []step{
				{second: 0},
				{second: 1, node: "a", does: acks},
				{second: 2, node: "a", does: succeeds},
				{second: 3, node: "b", does: acks},
				{second: 9, node: "b", does: succeeds},
			},
		},
		{
			name:     "one node never acks",
			expected: known,
			steps: []step{
				{second: 0, node: "a", does: acks},
				{second: 1, node: "a", does: succeeds},
				{second: 2},
				{second: 4},
				{second: 5},
			},
		},
		{
			name:     "no node acks",
			expected: known,
			steps:    []step{{second: 1}, {second: 2}, {second: 4}, {second: 5}},
		},
		{
			name:     "one node is lost",
			expected: known,
			steps: []step{
				{second: 0, node: "a", does: acks},
				{second: 0, node: "b", does: acks},
				{second: 2, node: "b", does: succeeds},
				{second: 3, node: "a", does: exitsUnreadably},
			},
		},
		{
			name:     "an unexpected node is waited for",
			expected: known,
			steps: []step{
				{second: 0, node: "a", does: acks},
				{second: 0, node: "b", does: acks},
				{second: 0, node: "c", does: acks},
				{second: 1, node: "a", does: succeeds},
				{second: 1, node: "b", does: succeeds},
				{second: 2, node: "c", does: succeeds},
			},
		},
		{
			name:     "MinNodes is reached by an unexpected node",
			expected: known,
			minNodes: 3,
			steps: []step{
				{second: 0, node: "a", does: acks},
				{second: 0, node: "b", does: acks},
				{second: 1, node: "a", does: succeeds},
				{second: 2, node: "b", does: succeeds},
				{second: 3, node: "c", does: acks},
				{second: 4, node: "c", does: succeeds},
			},
		},
		{
			name:     "MinNodes is not reached",
			expected: known,
			minNodes: 3,
			steps: []step{
				{second: 0, node: "a", does: acks},
				{second: 1, node: "a", does: succeeds},
				{second: 1, node: "b", does: acks},
				{second: 8, node: "b", does: succeeds},
				{second: 12},
				{second: 13},
			},
		},
		{
			name: "unknown nodes: silence follows the last exit",
			steps: []step{
				{second: 1},
				{second: 1, node: "a", does: acks},
				{second: 8, node: "a", does: heartbeats},
				{second: 9, node: "a", does: succeeds},
				{second: 10},
				{second: 11},
			},
		},
		{
			name:  "unknown nodes: silence from the start",
			steps: []step{{second: 1}, {second: 2}},
		},
		{
			name:     "unknown nodes: MinNodes is reached",
			minNodes: 1,
			steps: []step{
				{second: 3},
				{second: 4, node: "a", does: acks},
				{second: 5, node: "a", does: succeeds},
			},
		},
		{
			name:     "unknown nodes: MinNodes is reached while a node is running",
			minNodes: 1,
			steps: []step{
				{second: 1, node: "a", does: acks},
				{second: 1, node: "b", does: acks},
				{second: 2, node: "a", does: succeeds},
				{second: 9},
				{second: 10, node: "b", does: succeeds},
			},
		},
		{
			name:     "unknown nodes: MinNodes is not reached",
			minNodes: 2,
			steps: []step{
				{second: 1, node: "a", does: acks},
				{second: 2, node: "a", does: succeeds},
				{second: 6},
				{second: 7},
			},
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			r := newRun(t, Config{MinNodes: test.minNodes}, test.expected...)
			r.reconcile()

			for i, step := range test.steps {
				r.at(step.second)
				if step.does != nil && !step.does(r, step.node) {
					t.Fatalf("step %d: the write of %s was ignored", i, step.node)
				}
				r.reconcile()

				wantDone := i == len(test.steps)-1
				if got := r.Done(r.now); got != wantDone {
					t.Fatalf("step %d: Done = %v, want %v", i, got, wantDone)
				}
				if deadline := r.NextDeadline(); !wantDone && !deadline.After(r.now) {
					t.Fatalf("step %d: NextDeadline = %v, want after %v",
						i, deadline.Sub(r.start), r.elapsed())
				}
			}
		})
	}
}
