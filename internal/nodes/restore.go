package nodes

import (
	"errors"
	"strings"
	"time"

	"github.com/consulexec/consulexec/internal/runner"
)

// maxReplayAttempts is how often a node is queried for the output of a known outcome. The
// second query is in case gossip missed the first. The output is not worth a longer wait.
const maxReplayAttempts = 2

var errAckedEarlier = errors.New("it acknowledged the job of an earlier call")

// Restore updates the set from the record of an idempotent run. recorded returns a node's
// outcome, and whether the node has acknowledged the job. The nodes in down cannot be
// queried.
//
// A node that has acknowledged the job is queried, for its output if its outcome is
// already final. The record lists every ack, so other nodes in doubt are Waiting again.
func (s *Set) Restore(recorded func(name string) (Outcome, bool), down map[string]bool, now time.Time) {
	for _, n := range s.nodes {
		outcome, acked := recorded(n.Name)
		if !acked {
			s.clearDoubt(n)
			continue
		}

		if n.Phase == Waiting || n.Phase == InDoubt {
			s.markRunning(n, now) // this clears any suspicion, so it comes first
			n.liveness.suspicion = errAckedEarlier
		}
		if n.Phase == Running {
			s.restoreOutcome(n, outcome, down[n.Name], now)
		}
	}

	s.restoreBatches()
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
		// The node has nothing to replay, and is lost again. markLost would make a node
		// with a replayed outcome Exited, so the outcome is attached afterwards.
		n.replayed = nil
		s.markLost(n, errors.New(outcome.Reason), now)
		n.replayed = &outcome
		return
	}

	// This precedes markLost, so that a node that is down ends with its known outcome.
	if outcome.IsFinal() && n.replayed == nil {
		n.replayed = &outcome

		// The failure counts at once, so that no node gets the job while the output of
		// this one is still on its way.
		if outcome.State == stateExited && outcome.ExitCode != 0 {
			s.numFailed++
		}
	}

	if !isDown {
		return
	}
	if outcome.State == "" {
		n.liveness.unreachable = errAgentFailed // no call has waited for it yet
	} else {
		s.markLost(n, errAgentFailed, now)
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
// output. If a part has arrived, the Reason says so, lest it be mistaken for all of it.
func (s *Set) abandonReplay(n *Node, now time.Time) {
	n.Output.Truncated = true

	trailer := runner.Trailer{
		Length:     unknownLength,
		OutputLost: n.Output.Bytes > 0,
		Survivors:  strings.Contains(n.replayed.Reason, errSurvivors.Error()),
	}
	s.finish(n, trailer, now)
}
