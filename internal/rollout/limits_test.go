package rollout

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/consulexec/consulexec/internal/nodes"
)

// waitOutAckTimeout lets a node miss all its offers. It returns the other nodes that are
// offered the job when the run gives up on it.
func (r *fakeRun) waitOutAckTimeout(name string) []string {
	var offered []string
	for range ackTimeout / time.Second {
		r.now = r.now.Add(time.Second)
		offered = r.reconcile()
	}
	return slices.DeleteFunc(offered, func(other string) bool { return other == name })
}

var haltNames = map[nodes.Halt]string{
	nodes.NotHalted:        "NotHalted",
	nodes.HaltedByFailures: "HaltedByFailures",
	nodes.HaltedBySilence:  "HaltedBySilence",
	nodes.HaltedByLost:     "HaltedByLost",
}

// Each run expects the nodes c, a, d and b, in that order.
func TestLimitsDecideWhichNodesGetTheJob(t *testing.T) {
	type step struct {
		node        string
		does        agentWrite // after its ack
		staysSilent bool       // instead, it never acknowledges the job
		wantOffered string
	}
	ramp := []Size{{N: 1}, {N: 50, Percent: true}}

	tests := []struct {
		name        string
		config      options
		hasDownNode bool
		wantFirst   string // the nodes that get the job at the start
		steps       []step
		wantSkipped int
		wantHalted  nodes.Halt
	}{
		{
			name:      "no limit",
			wantFirst: "c a d b",
			steps:     []step{{node: "a", does: succeeds}},
		},
		{
			name:      "one at a time",
			config:    options{Concurrency: 1},
			wantFirst: "c",
			steps: []step{
				{node: "c", does: succeeds, wantOffered: "a"},
				{node: "a", does: succeeds, wantOffered: "d"},
				{node: "d", does: succeeds, wantOffered: "b"},
				{node: "b", does: succeeds},
			},
		},
		{
			name:      "two at a time, and one is slow",
			config:    options{Concurrency: 2},
			wantFirst: "c a",
			steps: []step{
				{node: "a", does: succeeds, wantOffered: "d"},
				{node: "d", does: succeeds, wantOffered: "b"},
				{node: "b", does: succeeds},
				{node: "c", does: succeeds},
			},
		},
		{
			name:      "silence and failure free a slot",
			config:    options{Concurrency: 1},
			wantFirst: "c",
			steps: []step{
				{node: "c", staysSilent: true, wantOffered: "a"},
				{node: "a", does: fails, wantOffered: "d"},
			},
		},
		{
			name:      "a lost node keeps its slot",
			config:    options{Concurrency: 2},
			wantFirst: "c a",
			steps: []step{
				{node: "c", does: exitsUnreadably},
				{node: "a", does: succeeds, wantOffered: "d"},
				{node: "d", does: exitsUnreadably},
			},
			wantSkipped: 1,
			wantHalted:  nodes.HaltedByLost,
		},
		{
			name:      "the first failure halts the run",
			config:    options{Concurrency: 1, MaxFailures: 1},
			wantFirst: "c",
			steps: []step{
				{node: "c", does: succeeds, wantOffered: "a"},
				{node: "a", does: fails},
			},
			wantSkipped: 2,
			wantHalted:  nodes.HaltedByFailures,
		},
		{
			name:      "lost and failed nodes count, silent ones do not",
			config:    options{Concurrency: 1, MaxFailures: 2},
			wantFirst: "c",
			steps: []step{
				{node: "c", does: exitsUnreadably, wantOffered: "a"},
				{node: "a", staysSilent: true, wantOffered: "d"},
				{node: "d", does: fails},
			},
			wantSkipped: 1,
			wantHalted:  nodes.HaltedByFailures,
		},
		{
			name:        "a node that is down is not a failure",
			config:      options{Concurrency: 1, MaxFailures: 1},
			hasDownNode: true,
			wantFirst:   "c",
			steps:       []step{{node: "c", does: fails}},
			wantSkipped: 3,
			wantHalted:  nodes.HaltedByFailures,
		},
		{
			name:        "MaxNodes skips the other nodes",
			config:      options{MaxNodes: 2},
			wantFirst:   "c a",
			steps:       []step{{node: "a", does: succeeds}, {node: "c", does: succeeds}},
			wantSkipped: 2,
		},
		{
			name:        "MaxNodes replaces silent nodes",
			config:      options{MaxNodes: 1, MaxFailures: 1},
			hasDownNode: true,
			wantFirst:   "c",
			steps: []step{
				{node: "c", staysSilent: true, wantOffered: "a"},
				{node: "a", staysSilent: true, wantOffered: "d"},
				{node: "d", does: succeeds},
			},
			wantSkipped: 1,
		},
		{
			name:      "MaxNodes counts nodes that fail",
			config:    options{MaxNodes: 2, Concurrency: 1},
			wantFirst: "c",
			steps: []step{
				{node: "c", does: fails, wantOffered: "a"},
				{node: "a", does: exitsUnreadably},
			},
			wantSkipped: 2,
		},
		{
			name:        "one batch after the other",
			config:      options{Batches: ramp},
			hasDownNode: true,
			wantFirst:   "c",
			steps: []step{
				{node: "c", does: succeeds, wantOffered: "a d"},
				{node: "a", does: fails},
				{node: "d", does: succeeds, wantOffered: "b"},
				{node: "b", does: fails},
			},
		},
		{
			name:      "only a success makes batches grow",
			config:    options{Batches: ramp, MaxFailures: 2},
			wantFirst: "c",
			steps: []step{
				{node: "c", staysSilent: true, wantOffered: "a"},
				{node: "a", does: fails, wantOffered: "d"},
				{node: "d", does: succeeds, wantOffered: "b"},
			},
		},
		{
			name:      "MaxFailures halts a run within a batch",
			config:    options{Batches: ramp, MaxFailures: 2, Concurrency: 1},
			wantFirst: "c",
			steps: []step{
				{node: "c", does: fails, wantOffered: "a"},
				{node: "a", does: succeeds, wantOffered: "d"},
				{node: "d", does: fails},
			},
			wantSkipped: 1,
			wantHalted:  nodes.HaltedByFailures,
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			r := newRun(t, test.config)
			if test.hasDownNode {
				r.set.MarkDown("z", nodes.Because(nodes.AgentDown))
			}
			r.Expect(Selection{Alive: []string{"c", "a", "d", "b"}, AreListed: true})

			offered := r.reconcile()
			wantNames(t, "first offer", offered, test.wantFirst)

			for _, step := range test.steps {
				if step.staysSilent {
					offered = r.waitOutAckTimeout(step.node)
				} else {
					r.ack(step.node)
					step.does(r, step.node)
					offered = r.reconcile()
				}
				wantNames(t, fmt.Sprintf("offer after %s has ended", step.node), offered, step.wantOffered)
			}

			wantEqual(t, "skipped nodes", r.set.Count(nodes.Skipped), test.wantSkipped)
			wantEqual(t, "Halted", haltNames[r.set.Limits().Halt], haltNames[test.wantHalted])
		})
	}
}
