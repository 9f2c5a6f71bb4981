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
		return max(1, (total*s.N+99)/100)
	}
	return s.N
}

// batchSize returns the size of the next batch, out of total nodes. Each size is used until that
// many more nodes have succeeded, and the last one from then on. So only successes make batches
// grow, and a repeated call makes the same batches as the first. Without sizes, there is one
// batch.
func batchSize(sizes []Size, total, successes int) int {
	size := total
	for _, next := range sizes {
		size = next.of(total)
		if successes < size {
			break
		}
		successes -= size
	}
	return size
}

// Progress says how many batches all calls have begun, and how many are expected in all. The record of an
// idempotent run stores it.
type Progress struct {
	Batch   int `json:",omitempty"`
	Batches int `json:",omitempty"`
}

// Progress returns the progress as of the last [Set.UpdateProgress], or else that of the record.
func (s *Set) Progress() Progress {
	return s.progress
}

// UpdateProgress counts the batches that are still expected. They become more if nodes fail or stay
// silent. The set does this itself when a batch begins.
func (s *Set) UpdateProgress() {
	if s.Config.Batches != nil {
		s.progress.Batches = s.progress.Batch + len(s.laterBatches())
	}
}

// ExpectedBatches is like [Set.Forecast], but changes nothing. So it does not give up on unreachable nodes.
func (s *Set) ExpectedBatches() [][]string {
	if s.haltReason() != NotHalted || s.reachedMaxNodes() {
		return nil
	}
	return s.laterBatches()
}

// Forecast returns the batches in which the waiting nodes would get the job if the command succeeded
// wherever it has not ended yet, except on nodes that are unreachable. If a limit is reached, it skips
// the waiting nodes instead, and returns nil.
func (s *Set) Forecast() [][]string {
	for _, n := range s.nodes {
		if n.isActive() && n.liveness.unreachable != "" {
			s.markLost(n, Because(n.liveness.unreachable))
		}
	}
	s.skipAtLimit()
	return s.laterBatches()
}

// laterBatches returns the batches of the nodes that are not admitted to one yet, if the command
// succeeds wherever it has not ended.
func (s *Set) laterBatches() [][]string {
	successes := s.numSuccesses()
	var waiting []string
	for _, n := range s.nodes {
		switch {
		case n.Phase == Waiting && !n.admitted:
			waiting = append(waiting, n.Name)
		case n.selected && n.mayStillSucceed():
			successes++
		}
	}

	var batches [][]string
	for len(waiting) > 0 {
		size := min(batchSize(s.Config.Batches, s.numAlive, successes), len(waiting))
		batches = append(batches, waiting[:size:size])
		waiting = waiting[size:]
		successes += size
	}
	return batches
}

// mayStillSucceed reports whether the node has not ended, and the record does not know that it has failed.
func (n *Node) mayStillSucceed() bool {
	if n.replayed != nil && !n.replayed.IsSuccess() {
		return false
	}
	return n.Phase == Waiting || n.Phase == Offered || n.isActive()
}

// numSuccesses returns how many nodes make batches grow. Success on a node that is only recorded,
// such as one for staging, does not replace a canary.
func (s *Set) numSuccesses() int {
	successes := 0
	for _, n := range s.nodes {
		if n.hasSucceeded() && n.selected {
			successes++
		}
	}
	return successes
}

// isBatched reports whether nodes have to be admitted to a batch before they get the job.
func (s *Set) isBatched() bool {
	return s.Config.Batches != nil || s.Config.Gated
}

// IsBetweenBatches reports whether the run has batches, and no node has the job now.
func (s *Set) IsBetweenBatches() bool {
	return s.Config.Batches != nil && s.numInFlight() == 0
}

// mayGetOffer reports whether a node waits for the job, and not for a later batch.
func (s *Set) mayGetOffer(n *Node) bool {
	return n.Phase == Waiting && (n.admitted || !s.isBatched())
}

// isBatchDue reports whether nodes wait for a batch, and the last one has ended.
func (s *Set) isBatchDue() bool {
	if !s.isBatched() || s.count[Waiting] == 0 || s.numInFlight() > 0 {
		return false
	}
	return !slices.ContainsFunc(s.nodes, s.mayGetOffer)
}

// nextBatch returns the names of the batch that is due. It returns nil if there is none, or if a wait
// for health comes first.
func (s *Set) nextBatch() []string {
	if !s.isBatchDue() || s.needsHealthWait() {
		return nil
	}

	waiting := s.namesOf(func(n *Node) bool { return n.Phase == Waiting })
	size := batchSize(s.Config.Batches, s.numAlive, s.numSuccesses())
	return waiting[:min(size, len(waiting))]
}

// BatchAtGate returns the names of the next batch's nodes if that batch is waiting for
// the gate, and nil otherwise.
func (s *Set) BatchAtGate() []string {
	if !s.Config.Gated || s.killing || s.haltReason() != NotHalted {
		return nil
	}
	return s.nextBatch()
}

// AdmitBatch lets the named nodes get the job, as far as the limits allow. The run calls it when
// the gate has approved the batch that BatchAtGate returned.
func (s *Set) AdmitBatch(names []string) {
	for _, name := range names {
		s.byName[name].admitted = true
	}
	s.batchIsPending = s.Config.Batches != nil
	if s.Config.Gated {
		s.health.hasAnswer = false // however quickly the gate has answered
	}
}
