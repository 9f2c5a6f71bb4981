package nodes

import (
	"fmt"
	"maps"
	"slices"
	"time"
)

// A Size is the size of a batch or of the floor: a number of nodes, or a percentage of all nodes.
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
	if s.config.Batches != nil {
		s.progress.Batches = s.progress.Batch + len(s.laterBatches())
	}
}

// ExpectedBatches is like [Set.Forecast], but changes nothing. So it does not give up on unreachable nodes,
// and the floor halts nothing but the first batch.
func (s *Set) ExpectedBatches() [][]string {
	if s.haltReason() != NotHalted || s.reachedMaxNodes() || s.isHeldByFloor() {
		return nil
	}
	return s.laterBatches()
}

// Forecast returns the batches in which the waiting nodes would get the job if the command succeeded
// wherever it has not ended yet, except on nodes that are unreachable. If a limit is reached, or the floor
// would hold up any batch, it skips the waiting nodes instead, and returns nil.
func (s *Set) Forecast() [][]string {
	for _, n := range s.nodes {
		if n.isActive() && n.liveness.unreachable != "" {
			s.markLost(n, Because(n.liveness.unreachable))
		}
	}
	s.skipAtLimit()

	p := s.newPlanner((*Node).awaitsBatch)
	batches := p.forecast()
	if len(p.queue.remaining()) == 0 {
		return batches
	}

	s.haltAtFloor(slices.Concat(batches...))
	return nil
}

// laterBatches returns the batches of the nodes that are not admitted to one yet, if the command
// succeeds wherever it has not ended.
func (s *Set) laterBatches() [][]string {
	p := s.newPlanner((*Node).awaitsBatch)
	batches := p.forecast()

	// The floor holds up the rest, until just enough nodes have recovered for one at a time.
	for _, c := range p.queue.remaining() {
		batches = append(batches, []string{c.name})
	}
	return batches
}

// newPlanner returns a planner for some of the waiting nodes. It takes the commands that have not ended
// for successes. There are none when a batch is about to begin.
func (s *Set) newPlanner(isCandidate func(*Node) bool) *planner {
	p := &planner{sizes: s.config.Batches, total: s.numAlive, floor: s.floor.size}
	willSucceed := func(n *Node) bool { return n.isOnCourse() && !isCandidate(n) }

	var candidates []candidate
	for _, n := range s.nodes {
		if isCandidate(n) {
			candidates = append(candidates, s.candidateOf(n))
		}

		// Success on a node that is only recorded, such as one for staging, does not replace a canary.
		if n.selected && willSucceed(n) {
			p.countSuccess(!n.Baseline.OutOfService)
		}
	}
	p.enqueue(candidates)

	for _, provider := range s.providers(willSucceed) {
		if !provider.hasFailed {
			p.capacity.add(provider.level, 1)
		}
	}
	return p
}

// awaitsBatch reports whether the node is still to start, and belongs to no batch yet.
func (n *Node) awaitsBatch() bool {
	return n.Phase == Waiting && !n.admitted
}

// isOnCourse reports whether the node's turn has come, and it has succeeded or still may.
func (n *Node) isOnCourse() bool {
	return n.hasSucceeded() || (n.mayStillSucceed() && !n.awaitsBatch())
}

// mayStillSucceed reports whether the node has not ended, and the record does not know that it has failed.
func (n *Node) mayStillSucceed() bool {
	if n.replayed != nil && !n.replayed.IsSuccess() {
		return false
	}
	return n.Phase == Waiting || n.Phase == Offered || n.isActive()
}

// isBatched reports whether nodes have to be admitted to a batch before they get the job.
func (s *Set) isBatched() bool {
	return s.config.Batches != nil || s.config.Gated
}

// IsBetweenBatches reports whether the run has batches, and no node has the job now.
func (s *Set) IsBetweenBatches() bool {
	return s.config.Batches != nil && s.numInFlight() == 0
}

// mayGetOffer reports whether a node waits for the job, and not for a later batch.
func (s *Set) mayGetOffer(n *Node) bool {
	return n.Phase == Waiting && (n.admitted || !s.isBatched())
}

// dueNames returns the nodes that may get an offer, in that order, or nil.
func (s *Set) dueNames() []string {
	if !s.isBatched() {
		return s.Waiting()
	}

	var names []string
	for _, name := range s.batch {
		if n := s.byName[name]; n != nil && s.mayGetOffer(n) {
			names = append(names, name)
		}
	}
	return names
}

// Waiting returns the names of the nodes that are still to get the job.
func (s *Set) Waiting() []string {
	return s.namesOf((*Node).isWaiting)
}

// isBatchDue reports whether nodes wait for a batch, and the last one has ended.
func (s *Set) isBatchDue() bool {
	if !s.isBatched() || s.count[Waiting] == 0 || s.numInFlight() > 0 {
		return false
	}
	return !slices.ContainsFunc(s.nodes, s.mayGetOffer)
}

// mayChooseBatch reports whether a batch is due, and neither a wait for health nor a poll comes first.
func (s *Set) mayChooseBatch() bool {
	return s.isBatchDue() && !s.needsHealthWait() && !s.NeedsRecheck()
}

// chooseBatch admits the next batch if it is due and needs no approval. It also gives up on the nodes that
// are down at their turn, and halts the run at the floor.
func (s *Set) chooseBatch() {
	if !s.mayChooseBatch() {
		return
	}

	batch, down := s.newPlanner((*Node).awaitsBatch).next()
	s.passOver(down)

	if batch != nil && !s.config.Gated {
		s.AdmitBatch(candidateNames(batch))
	}
	if batch == nil && s.count[Waiting] > 0 && !s.mayWaitForFloor() {
		s.haltAtFloor(nil)
	}
}

// reviewBatch applies the latest answer about health to a batch that is admitted and has not begun. The
// batch loses the nodes that are down, and is withdrawn unless all others still fit.
func (s *Set) reviewBatch() {
	if !s.batchIsPending || !s.health.isAnswerFresh || s.numInFlight() > 0 {
		return
	}

	p := s.newPlanner(s.mayGetOffer)
	s.passOver(slices.DeleteFunc(p.queue.remaining(), candidate.isUp))

	batch, _ := p.next()
	if batch == nil || slices.ContainsFunc(p.queue.remaining(), candidate.isUp) {
		s.withdrawBatch()
	}
}

// passOver gives up on nodes that are down at their turn.
func (s *Set) passOver(down []candidate) {
	for _, c := range down {
		s.MarkDown(c.name, Because(c.down))
		if s.config.NoDown {
			s.Remove(c.name)
		}
	}
}

// withdrawBatch has the admitted nodes wait for another batch, unless they have the job.
func (s *Set) withdrawBatch() {
	s.batchIsPending = false
	for _, n := range s.nodes {
		n.admitted = false
	}
}

// beginBatch records that the first nodes of the admitted batch are about to get the job.
func (s *Set) beginBatch() {
	s.batchIsPending = false

	s.health.invalidate()
	s.health.isAnswerFresh = false
	s.floor.mayWait = true
	s.floor.deadline = time.Time{}

	s.progress.Batch++
	s.UpdateProgress()
	s.report(Report{Kind: BatchStarted, Batch: s.dueNames(), Progress: s.progress})
}

// IsBatchStale reports whether the first event of a batch is still queued, and the answer on which the batch
// has begun has expired. An outage, a callback or the events of other runs can hold it up for any time.
func (s *Set) IsBatchStale(now time.Time) bool {
	if !s.readsHealth() || s.count[Offered] == 0 || now.Sub(s.health.polledAt) <= maxAnswerAge {
		return false
	}

	hasStarted := slices.ContainsFunc(s.batch, func(name string) bool {
		n := s.byName[name]
		return n != nil && n.hasAcked()
	})
	return !hasStarted && len(s.namesOf((*Node).hasQueuedOffer)) == s.numInFlight()
}

// A Suspension is what a batch was like before [Set.SuspendBatch].
type Suspension struct {
	queued    []*Node // their offers were queued
	baselines map[string]Baseline
}

// SuspendBatch makes a stale batch pending again, so that it [Set.NeedsRecheck].
func (s *Set) SuspendBatch() Suspension {
	var queued []*Node
	for _, n := range s.nodes {
		if n.hasQueuedOffer() {
			s.move(n, Waiting)
			queued = append(queued, n)
		}
	}
	s.batchIsPending = true
	return Suspension{queued: queued, baselines: s.dueBaselines()}
}

// ResumeBatch follows the recheck of a suspended batch, which continues if it still fits.
func (s *Set) ResumeBatch(before Suspension) {
	s.reviewBatch()
	if !s.batchIsPending {
		return
	}
	s.batchIsPending = false
	s.health.isAnswerFresh = false

	// Other nodes need other events, and other baselines have to be saved first. A new offer does both.
	if !maps.Equal(s.dueBaselines(), before.baselines) {
		return
	}

	// Otherwise keep the old offer. During the requests for a new one, the answer could expire again.
	for _, n := range before.queued {
		s.move(n, Offered)
	}
}

// dueBaselines returns the baselines of the nodes that may get an offer, by name.
func (s *Set) dueBaselines() map[string]Baseline {
	baselines := make(map[string]Baseline)
	for _, name := range s.dueNames() {
		baselines[name] = s.byName[name].Baseline
	}
	return baselines
}

// BatchAtGate returns the names of the next batch's nodes if that batch is waiting for
// the gate, and nil otherwise.
func (s *Set) BatchAtGate() []string {
	if !s.config.Gated || s.killing || s.haltReason() != NotHalted || !s.mayChooseBatch() {
		return nil
	}
	batch, _ := s.newPlanner((*Node).awaitsBatch).next()
	return candidateNames(batch)
}

// AdmitBatch lets the named nodes get the job, as far as the limits allow. The run calls it when
// the gate has approved the batch that BatchAtGate returned.
func (s *Set) AdmitBatch(names []string) {
	for _, name := range names {
		n := s.byName[name]
		n.admitted = true
		n.approved = s.config.Gated
	}
	s.batch = slices.Clone(names)
	s.batchIsPending = s.config.Batches != nil
	if s.config.Gated {
		s.health.isAnswerFresh = false // however quickly the gate has answered
	}
}
