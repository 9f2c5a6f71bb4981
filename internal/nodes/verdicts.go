package nodes

import (
	"maps"
	"slices"
	"time"
)

// This file has the results of the waits for health, on their way into the record and back.

// A Verdict is what waits have found out about the health of a node. The zero value says that it is
// healthy, or that nobody waits for that.
type Verdict struct {
	Unverified bool   // no wait has found it healthy or unhealthy yet
	Unhealthy  *Check // why a wait has failed it, or nil
}

// RestoreHealth sets what other calls have found out about the node, for a reader, or for a run that
// starts nothing. It takes effect once the command has exited with 0.
func (n *Node) RestoreHealth(recorded Verdict) {
	n.recordedHealth = &recorded
	n.applyRecordedHealth()
}

func (n *Node) applyRecordedHealth() {
	if n.recordedHealth == nil || n.Phase != Exited || n.ExitCode != 0 {
		return
	}
	n.Unhealthy = n.recordedHealth.Unhealthy
	n.Unverified = n.recordedHealth.Unverified && n.Unhealthy == nil
}

// Both of these are false for nil, which stands for no verdict.
func (v *Verdict) isHealthy() bool   { return v != nil && *v == Verdict{} }
func (v *Verdict) isUnhealthy() bool { return v != nil && v.Unhealthy != nil }

// Verdicts returns what waits have found out and the record still lacks, by the name of the node. The
// caller must not modify the map.
func (s *Set) Verdicts() map[string]Verdict {
	return s.verdicts
}

// TakeVerdicts returns the verdicts, and forgets them. If one were saved twice, it could replace what
// another call has found out in between.
func (s *Set) TakeVerdicts() map[string]Verdict {
	taken := s.verdicts
	s.verdicts = make(map[string]Verdict)
	for name, verdict := range taken {
		s.byName[name].recordedVerdict = &verdict
	}
	return taken
}

// ReturnVerdicts takes back verdicts that could not be saved. No wait must have come in between.
func (s *Set) ReturnVerdicts(unsaved map[string]Verdict) {
	maps.Copy(s.verdicts, unsaved)
}

// maxVerdictAge is for how long after its wait a verdict may clear an unhealthy node. Taking the lock usually
// takes far less.
const maxVerdictAge = 30 * time.Second

// restoreVerdict sets what the record says about the health of a node. If this call is about to clear the
// node, and another may have found it unhealthy since, that takes a new wait.
func (s *Set) restoreVerdict(n *Node, recorded *Verdict) {
	_, isUnsaved := s.verdicts[n.Name]
	wouldClear := isUnsaved && n.isWatched() && recorded.isUnhealthy()

	// The record does not change if a node is found unhealthy a second time, so the age counts too. Each
	// repetition allows more, or a Consul that is always slow would keep the run waiting forever.
	age := s.config.Date().Sub(s.health.polledAt)
	isTooOld := age > maxVerdictAge*time.Duration(1+n.numRetracted)
	mayBeNewer := !n.recordedVerdict.isUnhealthy() || isTooOld

	n.recordedVerdict = recorded
	if wouldClear && mayBeNewer {
		delete(s.verdicts, n.Name)
		n.numRetracted++
		n.Unverified = true
		s.repeatWaitAndGate()
	}
}

// KeepSuccess follows the first [Set.Restore] if the run had succeeded before this call. The call then makes
// no wait, unless it has nodes to start, or nodes that no wait for its service has verified. Otherwise a node
// that is retired later would turn the success into a failure.
func (s *Set) KeepSuccess() {
	lacksVerdict := func(n *Node) bool { return !n.recordedVerdict.isHealthy() }
	s.health.isFinal = !slices.ContainsFunc(s.ToBeJudged(), lacksVerdict)
}

// adoptRecordedFailures fails the nodes that the record has as unhealthy, if the failure limit has kept this
// call from judging them anew.
func (s *Set) adoptRecordedFailures() {
	if !s.reachedMaxFailures() {
		return
	}
	for _, n := range s.nodes {
		if n.Unverified && n.recordedVerdict.isUnhealthy() {
			n.Unverified = false
			n.Unhealthy = n.recordedVerdict.Unhealthy
			s.numFailed++
		}
	}
}
