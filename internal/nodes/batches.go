package nodes

import (
	"fmt"
	"slices"
)

// A Size is the size of a batch: a number of nodes, or a percentage of all.
type Size struct {
	N       int
	Percent bool
}

func (s Size) String() string {
	if s.Percent {
		return fmt.Sprintf("%d%%", s.N)
	}
	return fmt.Sprint(s.N)
}

// split returns to which batch each of n nodes belongs, from 0. The last size repeats.
// Without sizes there is one batch.
func split(sizes []Size, n int) []int {
	batches := make([]int, 0, n)
	for batch := 0; len(batches) < n; batch++ {
		size := n
		if len(sizes) > 0 {
			next := sizes[min(batch, len(sizes)-1)]
			if size = next.N; next.Percent {
				size = (n*next.N + 99) / 100 // rounded up
			}
		}
		batches = append(batches, slices.Repeat([]int{batch}, min(size, n-len(batches)))...)
	}
	return batches
}

// nextBatch returns the number of the next batch, or -1 if there is none or a node of
// an earlier batch has not ended.
func (s *Set) nextBatch() int {
	if s.count[Offered]+s.count[InDoubt]+s.count[Running] > 0 {
		return -1
	}
	i := slices.IndexFunc(s.nodes, func(n *Node) bool { return n.Phase == Waiting })
	if i < 0 || s.nodes[i].Batch < s.begun {
		return -1
	}
	return s.nodes[i].Batch
}

// fruitless reports whether no node of the last batch has succeeded. That ends the run,
// unless MaxFailures is set. If all nodes of a batch have gone down, the one before it
// counts. If there is none, only a gate can let the next batch pass.
func (s *Set) fruitless() bool {
	last := -1
	for _, n := range s.nodes {
		if n.Batch < s.begun && n.Phase != Down {
			last = max(last, n.Batch)
		}
	}
	return s.begun > 0 && (last >= 0 || !s.Gated) && s.hasFailed(last)
}

// hasFailed reports whether a batch has no success, and MaxFailures is not set.
func (s *Set) hasFailed(batch int) bool {
	succeeded := func(n *Node) bool { return n.Batch == batch && n.Phase == Exited && n.ExitCode == 0 }
	return s.MaxFailures == 0 && !slices.ContainsFunc(s.nodes, succeeded)
}

// BatchAtGate returns the nodes of the next batch if the gate has to be asked now, or nil.
func (s *Set) BatchAtGate() (names []string) {
	batch := s.nextBatch()
	if !s.Gated || batch < 0 || s.stopped() || s.killing {
		return nil
	}
	for _, n := range s.nodes {
		if n.Phase == Waiting && n.Batch == batch {
			names = append(names, n.Name)
		}
	}
	return names
}

// PassGate records that the gate has let these nodes pass.
func (s *Set) PassGate(names []string) { s.begun = s.byName[names[0]].Batch + 1 }

// EarlierBatches returns the nodes of the batches that have had the job, and those that have taken it from
// an earlier call.
func (s *Set) EarlierBatches() (before []*Node) {
	for _, n := range s.nodes {
		if n.Batch >= 0 && (n.Batch < s.begun || !n.AckedAt.IsZero()) {
			before = append(before, n)
		}
	}
	return before
}
