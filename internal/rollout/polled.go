package rollout

import (
	"time"

	"github.com/consulexec/consulexec/internal/nodes"
)

// This file applies the results of health polls. All times here are wall-clock times. The run's
// clock stops during an outage of Consul, but a wait accounts for outages itself.

// maxRecheckTime is how long a recheck keeps polling while Consul fails. It outlasts a leader
// election, so that an election does not force the run to ask the gate again about the same batch.
// In a longer outage, a wait takes over, because a wait does not hold the ID's lock.
const maxRecheckTime = 10 * time.Second

// BeginWait begins a wait for health or for the floor. Time for which the nodes were healthy before
// the wait does not count. If the run merely left a wait in order to save its verdicts, that wait
// continues instead.
func (r *Rollout) BeginWait(now time.Time) {
	if r.Health.IsWaiting() {
		return
	}

	deadline := now.Add(r.config.HealthyDeadline)
	if r.Next() != WaitForFloor {
		r.Health.begin(newWait(now, deadline))
		r.noteIfLastWait()
		return
	}

	// Report a wait for the floor at once, based on the last answer.
	r.Health.begin(r.floor.newWait(now, deadline))
	r.Health.report(r.floorReport())
}

// noteIfLastWait tells a wait for health that is under way whether any node can start after it. The others
// may be down, or held by a floor.
func (r *Rollout) noteIfLastWait() {
	if !r.members.watchesServices || !r.Health.IsWaiting() {
		return
	}
	isLast := r.set.Count(nodes.Waiting) == 0 || r.newPlanner((*member).awaitsBatch).next().batch == nil
	r.Health.expectLastWait(isLast)
}

// floorReport describes what a wait for the floor is waiting for.
func (r *Rollout) floorReport() nodes.WaitReport {
	if !r.members.watchesServices {
		return r.floor.report()
	}

	report := holdReport(holdsOn(r.newPlanner((*member).awaitsBatch).queue.remaining()))
	report.Until = r.floor.deadline
	return report
}

// Polled applies a poll to the current wait, and may end the wait. It returns the total time for
// which Consul has been unavailable during this wait.
func (r *Rollout) Polled(poll Poll) (outages time.Duration) {
	w := r.Health.wait
	earlierOutages := w.outages
	r.Health.recordInWait(poll)
	if poll.Failed {
		// Count the outage only until this poll was sent, because Consul may have recovered while
		// the poll was hanging.
		return w.outages + poll.SentAt.Sub(w.failingSince)
	}
	r.floor.postpone(w.outages - earlierOutages)

	if poll.IsBrief {
		r.Health.applyBrief(poll)
		return w.outages
	}

	r.floor.noteProviders()
	switch {
	case !w.isForFloor:
		r.Health.judge(poll.EndedAt)
		r.noteIfLastWait()
	case r.Health.hasRelapse():
		// A node that succeeded is no longer passing, possibly because of the release. A wait for
		// the floor cannot fail the node, so switch to a wait for health.
		r.Health.requireWait()
	case r.Next() == WaitForFloor && r.floor.mayWait():
		r.Health.reportIfNews(r.floorReport())
	default:
		r.Health.endFloorWait(poll) // Advance decides what follows
	}
	return w.outages
}

// Rechecked applies a poll that was made for a [Recheck]. began is the time at which the recheck
// began. If a watched node (see member.isWatched) is not passing, or if Consul keeps failing, the
// run has to repeat the wait for health and ask the gate again.
func (r *Rollout) Rechecked(poll Poll, began time.Time) {
	r.Health.record(poll)

	isTimeUp := poll.EndedAt.Sub(began) >= maxRecheckTime
	if poll.Failed {
		if isTimeUp {
			r.Health.abandonRecheck()
			r.repeatWaitAndGate()
		}
		return
	}

	r.floor.noteProviders()
	if r.Health.hasRelapse() {
		r.repeatWaitAndGate()
	} else if poll.isSlow() && !isTimeUp {
		r.Health.requirePoll() // the answer may be out of date
	}
}
