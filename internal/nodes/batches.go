package nodes

import (
	"fmt"
	"slices"
)

// A Size is the size of a batch: a number of nodes, or a percentage of all nodes.
type Size struct {
	N       int
	Percent bool
}

// String returns the size in the form "3" or "25%".
func (s Size) String() string {
	if s.Percent {
		return fmt.Sprintf("%d%%", s.N)
	}
	return fmt.Sprint(s.N)
}

// of returns the size as a number of nodes, out of total. A percentage is rounded up.
func (s Size) of(total int) int {
	if s.Percent {
		return (total*s.N + 99) / 100
	}
	return s.N
}

// assignBatches returns the batch of each of total nodes, counted from 0. The last size
// repeats. Without sizes there is one batch.
func assignBatches(sizes []Size, total int) []int {
	batches := make([]int, 0, total)
	for batch := 0; len(batches) < total; batch++ {
		size := total - len(batches)
		if len(sizes) > 0 {
			size = min(size, sizes[min(batch, len(sizes)-1)].of(total))
		}
		batches = append(batches, slices.Repeat([]int{batch}, size)...)
	}
	return batches
}

// firstWaiting returns the first node in the phase Waiting, or nil.
func (s *Set) firstWaiting() *Node {
	for _, n := range s.nodes {
		if n.Phase == Waiting {
			return n
		}
	}
	return nil
}

// nextBatch returns the batch that is due to start. It returns -1 if there is none, or
// if a node of an earlier batch has not ended.
func (s *Set) nextBatch() int {
	if s.numInFlight() > 0 {
		return -1
	}

	n := s.firstWaiting()
	if n == nil || n.Batch < s.batchesStarted {
		return -1
	}
	return n.Batch
}

// lastBatchFailed reports whether the last batch that was started has failed, which
// halts the run. If all nodes of a batch have gone down, the batch before it counts.
// If there is none, only a gate can let the next batch pass.
func (s *Set) lastBatchFailed() bool {
	if s.batchesStarted == 0 {
		return false
	}

	last := -1
	for _, n := range s.nodes {
		if n.Batch < s.batchesStarted && n.Phase != Down {
			last = max(last, n.Batch)
		}
	}
	if last < 0 && s.Config.Gated {
		return false
	}
	return s.batchFailed(last)
}

// batchFailed reports whether no node of a batch has succeeded. MaxFailures replaces
// this rule, so no batch fails if it is set.
func (s *Set) batchFailed(batch int) bool {
	succeeded := func(n *Node) bool {
		return n.Batch == batch && n.Phase == Exited && n.ExitCode == 0
	}
	return s.Config.MaxFailures == 0 && !slices.ContainsFunc(s.nodes, succeeded)
}

// BatchAtGate returns the names of the next batch's nodes if that batch is waiting for
// the gate, and nil otherwise.
func (s *Set) BatchAtGate() []string {
	if !s.Config.Gated || s.killing || s.reachedMaxFailures() {
		return nil
	}

	batch := s.nextBatch()
	if batch < 0 {
		return nil
	}
	return s.namesOf(func(n *Node) bool { return n.Phase == Waiting && n.Batch == batch })
}

// PassGate records that the gate has approved the batch that BatchAtGate returned.
func (s *Set) PassGate(names []string) {
	s.batchesStarted = s.byName[names[0]].Batch + 1
}

// EarlierBatches returns the nodes of the batches that have started, and the nodes that
// acknowledged the job of an earlier call.
func (s *Set) EarlierBatches() []*Node {
	var earlier []*Node
	for _, n := range s.nodes {
		if n.Batch >= 0 && (n.Batch < s.batchesStarted || n.hasAcked()) {
			earlier = append(earlier, n)
		}
	}
	return earlier
}

// restoreBatches marks the batches as started in which an earlier call has reached a
// node. With a gate, each call needs its own approval for the nodes that still wait.
func (s *Set) restoreBatches() {
	limit := len(s.nodes)
	if n := s.firstWaiting(); n != nil && s.Config.Gated {
		limit = n.Batch
	}

	for _, n := range s.nodes {
		if n.hasAcked() {
			s.batchesStarted = max(s.batchesStarted, min(n.Batch+1, limit))
		}
	}
}
