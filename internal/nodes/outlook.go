package nodes

// An Outlook says what a run has before it, if the command succeeds wherever it has not ended yet.
type Outlook struct {
	// Other calls have started the command on these members. The record had the outcome of those in
	// Replayed, and none for those in Resumed. Nodes that are known to have refused the job are in neither.
	Replayed []string
	Resumed  []string

	// Candidates has the nodes that may still start the command. It is nil if the run does not know
	// its nodes. NumToStart is how many of them MaxNodes allows to.
	Candidates []string
	NumToStart int

	// NumDown is how many selected nodes cannot get the job.
	NumDown int

	// LaterBatches is the number of batches that have not begun. It is 0 without Config.Batches.
	LaterBatches int
}

// Outlook returns what the run has before it. It visits every node.
func (s *Set) Outlook() Outlook {
	outlook := Outlook{Candidates: s.namesOf((*Node).isCandidate), NumDown: s.count[Down]}
	for _, n := range s.Members() {
		switch {
		case n.ackReplayed && n.replayed == nil:
			outlook.Resumed = append(outlook.Resumed, n.Name)
		case n.ackReplayed && !n.replayed.isRefusal():
			outlook.Replayed = append(outlook.Replayed, n.Name)
		}
	}

	outlook.NumToStart = len(outlook.Candidates)
	if s.Config.MaxNodes > 0 {
		outlook.NumToStart = min(outlook.NumToStart, max(0, s.Config.MaxNodes-s.numStarted()))
	}
	if s.Config.Batches != nil {
		outlook.LaterBatches = len(s.laterBatches())
	}
	return outlook
}

// isCandidate reports whether the node has not acknowledged the job, and still may.
func (n *Node) isCandidate() bool {
	return n.Phase == Waiting || n.Phase == Offered
}
