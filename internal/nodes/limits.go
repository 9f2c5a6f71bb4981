package nodes

import "slices"

// ReachedMaxNodes reports whether as many nodes have acknowledged the job as MaxNodes
// allows. Nodes in doubt do not count yet.
func (s *Set) ReachedMaxNodes() bool {
	return s.Config.MaxNodes > 0 && s.NumAcked()-s.count[InDoubt] >= s.Config.MaxNodes
}

// reachedMaxFailures reports whether so many nodes have failed that no further node
// gets the job.
func (s *Set) reachedMaxFailures() bool {
	failures := s.numFailed + s.count[Lost]

	// With MaxNodes, a silent node is not a failure: the next node takes its place.
	if s.Config.MaxNodes == 0 {
		failures += s.count[NoResponse]
	}
	return s.Config.MaxFailures > 0 && failures >= s.Config.MaxFailures
}

// Halted reports whether nodes did not get the job because others had failed.
func (s *Set) Halted() bool {
	return s.halted && !s.ReachedMaxNodes()
}

// freeSlots returns how many more nodes Concurrency and MaxNodes allow an offer now.
func (s *Set) freeSlots() int {
	slots := s.count[Waiting]
	if s.Config.Concurrency > 0 {
		slots = min(slots, s.Config.Concurrency-s.numInFlight())
	}
	if s.Config.MaxNodes > 0 {
		slots = min(slots, s.Config.MaxNodes-s.count[Offered]-s.NumAcked())
	}
	return max(slots, 0)
}

// Retryable reports whether a later call with the same ID could learn the outcome of
// a lost node, or start the command on a node that has not run it. After too many
// failures or a failed batch, a later call would start no command.
func (s *Set) Retryable() bool {
	lastBatch := -1 // the last one in which a node has acknowledged the job
	for _, n := range s.nodes {
		if n.hasAcked() {
			lastBatch = max(lastBatch, n.Batch)
		}
	}

	tooManyFailures := s.Config.MaxFailures > 0 && s.numFailed+s.count[Lost] >= s.Config.MaxFailures
	lastBatchFailed := s.Config.Batches != nil && lastBatch >= 0 && s.batchFailed(lastBatch)
	mayStartMore := !tooManyFailures && !lastBatchFailed

	return slices.ContainsFunc(s.nodes, func(n *Node) bool {
		switch n.Phase {
		case Lost:
			return n.lostState() == stateUnreachable
		case NoResponse, Down:
			return mayStartMore
		default:
			return false
		}
	})
}
