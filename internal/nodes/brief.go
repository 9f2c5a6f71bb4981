package nodes

import (
	"slices"
	"time"

	"github.com/consulexec/consulexec/internal/checks"
)

// This file decides which polls of a wait may be brief.
//
// A full poll reads all checks. A brief one reads only those that are warning or critical, after it has made
// sure that no node or instance has come or gone since the last full one. It cannot tell a healthy node from
// one that the token hides. So it can start a node's minimum time again, but decides nothing else.

const (
	// With at least minNodesForBrief listed nodes, a brief poll costs a server less than a full one,
	// although it takes more requests.
	minNodesForBrief = 100

	// maxSetbacks is after how many setbacks in a row a wait gives up on brief polls. One may be an outage.
	maxSetbacks = 2
)

// briefPolls is what a set has learned about the two kinds of polls, in all of its waits.
type briefPolls struct {
	// numSetbacks counts the latest brief polls that were worse than a full one: they have failed, or were
	// slower or larger.
	numSetbacks int

	fullLatency time.Duration // about the longest that the last few full answers have taken
	wasFullSlow bool          // the last of them was suddenly slow
}

// allowAnotherTry is for the beginning of a wait, when a setback costs no node its healthy time.
func (b *briefPolls) allowAnotherTry() {
	b.numSetbacks = min(b.numSetbacks, maxSetbacks-1)
}

// isFleetLarge reports whether the last full answer had enough nodes for brief polls.
func (s *Set) isFleetLarge() bool {
	return s.health.answer.Len() >= minNodesForBrief
}

// MayPollBriefly reports whether a poll that is sent now may be brief.
func (s *Set) MayPollBriefly(now time.Time) bool {
	b := s.health.brief
	if !s.isFleetLarge() || b.numSetbacks >= maxSetbacks || s.mayPollDecide(now) {
		return false
	}

	// Brief polls in between would hide for how long full ones fail, or that they are always slow.
	if !s.health.wait.failingSince.IsZero() || b.wasFullSlow {
		return false
	}
	return !slices.ContainsFunc(s.nodes, s.needsFullPoll)
}

// mayPollDecide reports whether a poll that is sent now could end a wait, fail a node or let a batch begin.
func (s *Set) mayPollDecide(now time.Time) bool {
	w := s.health.wait
	return w == nil || w.isForFloor || !now.Before(w.deadline) || s.haveAllStayedHealthy(now)
}

// needsFullPoll reports whether a node is watched, and a brief poll could not show when it recovers.
func (s *Set) needsFullPoll(n *Node) bool {
	if !n.isWatched() {
		return false
	}
	health := s.HealthOf(n)
	return health.Level == checks.Missing || health.HasUnusualStatus()
}

// noteCost notes how slow and how large an answer in a wait was.
func (s *Set) noteCost(poll Poll) {
	b := &s.health.brief
	switch {
	case poll.IsFallback && poll.isSlow():
		b.numSetbacks = maxSetbacks // with further timeouts, the wait would take their latency for usual
	case poll.IsFallback || s.isWorseThanFull(poll):
		b.numSetbacks++
	case poll.IsBrief:
		b.numSetbacks = 0
	}
	if poll.IsBrief || !s.isFleetLarge() {
		return
	}

	// This may be the only full answer of the wait. Compared with brief ones, it would look like that of a
	// frozen server, and so double each wait.
	w := s.health.wait
	w.usualLatency = max(w.usualLatency, b.fullLatency)

	b.wasFullSlow = w.isSuddenlySlow(poll)
	b.fullLatency = max(b.fullLatency/2, min(poll.latency(), w.allowedLatency()))
}

// isWorseThanFull reports whether a poll is brief, and a full one would have been quicker or smaller. A brief
// one makes several requests, and also gets the checks of nodes without the service.
func (s *Set) isWorseThanFull(poll Poll) bool {
	isSlower := poll.latency() > s.health.brief.fullLatency+maxBlindTime
	isLarger := len(poll.BriefAnswer) > s.health.answer.Len()
	return poll.IsBrief && (isSlower || isLarger)
}

// applyBrief applies a brief answer to the watched nodes.
func (s *Set) applyBrief(poll Poll) {
	answer := s.health.answer.UpdatedBy(poll.BriefAnswer)
	notPassing := s.notPassing(answer, (*Node).isWatched)
	s.observe(notPassing, poll.EndedAt)
	s.reportWait(notPassing, poll.EndedAt)
}
