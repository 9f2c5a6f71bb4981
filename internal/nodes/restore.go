package nodes

import (
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/consulexec/consulexec/internal/runner"
)

// maxReplayAttempts is how often a node is queried for the output of a known outcome. The
// second query is in case gossip missed the first. The output is not worth a longer wait.
const maxReplayAttempts = 2

var errAckedEarlier = errors.New("it acknowledged the job of an earlier call")

// A History is what the record of an idempotent run says about the nodes that have acknowledged
// the job, in any call.
type History struct {
	// Members has the nodes that belong in this call's result, by their names in the set.
	Members map[string]Outcome

	// Outsiders has the other nodes, which the caller has not named. They count for MaxFailures
	// and MaxNodes, but are not reported.
	Outsiders map[string]Outcome

	// Unreachable has the nodes of either kind that cannot be queried.
	Unreachable map[string]bool
}

// untracked sums up the outsiders that are not in the set, because nothing more has to be
// learned about them.
type untracked struct {
	acked  int
	failed []string
}

// Restore updates the set from the record of an idempotent run, and adds the nodes that it lacks.
//
// A node that has acknowledged the job is queried, for its output if its outcome is
// already final. The record lists every ack, so other nodes in doubt are Waiting again.
func (s *Set) Restore(history History, now time.Time) {
	s.addRecorded(history)

	for _, n := range s.nodes {
		outcome, acked := history.Members[n.Name]
		if n.outsider {
			outcome, acked = history.Outsiders[n.Name]
		}
		if !acked {
			s.clearDoubt(n)
			continue
		}

		s.revive(n, outcome)
		if n.Phase == Waiting || n.Phase == InDoubt {
			s.markRunning(n, now) // this clears any suspicion, so it comes first
			n.liveness.suspicion = errAckedEarlier
			n.restored = true
		}
		if n.Phase == Running {
			s.restoreOutcome(n, outcome, history.Unreachable[n.Name], now)
		}
	}
}

// addRecorded adds the members that the set lacks, and counts the outsiders anew. An outsider is
// added only if its outcome is still open and the failure limit depends on it.
func (s *Set) addRecorded(history History) {
	for _, name := range slices.Sorted(maps.Keys(history.Members)) {
		if s.byName[name] == nil {
			s.add(name).expected = true
		}
	}

	s.untracked = untracked{}
	for _, name := range slices.Sorted(maps.Keys(history.Outsiders)) {
		if s.byName[name] != nil {
			continue
		}

		outcome := history.Outsiders[name]
		if s.NeedsOutcome(outcome) {
			n := s.add(name)
			n.expected = true
			n.outsider = true
			continue
		}

		s.untracked.acked++

		// An outcome is open here only if the call has no failure limit, or no node to start.
		hasSucceeded := outcome.State == stateExited && outcome.ExitCode == 0
		if outcome.IsFinal() && !hasSucceeded {
			s.untracked.failed = append(s.untracked.failed, name)
		}
	}
}

// NeedsOutcome reports whether Restore queries an outsider with this recorded outcome.
func (s *Set) NeedsOutcome(outcome Outcome) bool {
	return s.known && s.Config.MaxFailures > 0 && !outcome.IsFinal()
}

// failedOutsiders returns the sorted names of the outsiders that count as failures.
func (s *Set) failedOutsiders() []string {
	names := s.namesOf(func(n *Node) bool {
		return n.outsider && (n.Phase == Lost || (n.Phase == Exited && n.ExitCode != 0))
	})
	names = append(names, s.untracked.failed...)
	slices.Sort(names)
	return names
}

// revive has a node wait again if the record knows more about it than this call. While this call
// did not hold the lock, another may have started the command there, or learned its outcome.
func (s *Set) revive(n *Node, recorded Outcome) {
	hasAnswered := n.mayReportLater() && recorded.IsFinal()
	if !n.IsPassedOver() && !hasAnswered {
		return
	}

	s.setPhase(n, Waiting)
	n.expected = true
	n.query = query{}

	// If the caller has not heard of the node's end yet, it never should.
	s.reports = slices.DeleteFunc(s.reports, func(r Report) bool { return r.Node == n && r.Kind == Ended })
	n.endReported = false
}

// clearDoubt records that a node has not acknowledged the job. If it was InDoubt, it waits
// for a new offer.
func (s *Set) clearDoubt(n *Node) {
	if n.Phase != InDoubt {
		return
	}

	s.move(n, Waiting)
	n.launch.offer = offer{}
	n.query = query{}
	n.liveness.suspicion = nil
}

// restoreOutcome applies what the record says about a node that is Running.
func (s *Set) restoreOutcome(n *Node, outcome Outcome, isDown bool, now time.Time) {
	if outcome.State == stateForgotten || outcome.State == stateAbandoned {
		// The node has no output to replay, and is lost again.
		n.replayed = &outcome
		s.markLost(n, outcome.Reasons)
		return
	}

	// This precedes giveUp, so that a node that is down ends with its known outcome.
	if outcome.IsFinal() && n.replayed == nil {
		n.replayed = &outcome

		// The failure counts at once, so that no node gets the job while the output of
		// this one is still on its way.
		if outcome.State == stateExited && outcome.ExitCode != 0 {
			s.numFailed++
		}
	}

	// A node that has refused the job has no output, and often cannot run a query either.
	if outcome.isRefusal() {
		s.markEnded(n, runner.Trailer{Length: unknownLength}, now)
		return
	}

	// Another call may have lost the node while this one had no session.
	if outcome.State == stateUnreachable {
		n.restored = true
	}

	if !isDown {
		return
	}
	if outcome.State == "" {
		n.liveness.unreachable = AgentFailed // no call has waited for it yet
	} else {
		s.giveUp(n, Because(AgentFailed), now)
	}
}

// Replayed reports whether an earlier call has already reported the node's final outcome.
func (n *Node) Replayed() bool {
	return n.replayed != nil
}

// nextReplayAction is nextAction for an active node whose outcome is known, and which is
// only queried for its output.
func (s *Set) nextReplayAction(n *Node) (action, time.Time) {
	q := &n.query
	switch {
	case !s.Config.CanQuery(n.Name):
		return actionGiveUp, time.Time{}
	case q.isQueued():
		return actionNone, time.Time{}
	case q.firedAt.IsZero():
		return actionQuery, q.nextAt
	case !q.ackedAt.IsZero():
		return actionGiveUp, n.lastHeard().Add(s.Config.LostTimeout)
	case q.attempts < maxReplayAttempts:
		return actionQuery, q.nextAt
	default:
		return actionGiveUp, q.firedAt.Add(s.Config.AckTimeout)
	}
}

// abandonReplay ends a node with its replayed outcome, without waiting for the rest of its
// output. If a part has arrived, a reason says so, lest it be mistaken for all of it.
func (s *Set) abandonReplay(n *Node, now time.Time) {
	n.Output.Truncated = true

	trailer := runner.Trailer{
		Length:     unknownLength,
		OutputLost: n.Output.Bytes > 0,
		Survivors:  n.replayed.Reasons.Has(Survivors),
	}
	s.markEnded(n, trailer, now)
}
