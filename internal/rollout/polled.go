package rollout

import "time"

// This file applies polls. All times here are real ones, because a wait accounts for outages itself.

// maxRecheckTime lets a recheck outlast an election, so that an approval need not be given twice.
// A longer outage is left to a wait, which does not hold the lock.
const maxRecheckTime = 10 * time.Second

// BeginWait begins a wait. How healthy the nodes have been so far does not count. But if the run
// has only left a wait to save its verdicts, that one continues.
func (r *Rollout) BeginWait(now time.Time) {
	if r.Health.IsWaiting() {
		return
	}

	deadline := now.Add(r.config.HealthyDeadline)
	if r.Next() != WaitForFloor {
		r.Health.begin(newWait(now, deadline))
		return
	}

	// A wait for the floor is reported at once, from the last answer.
	r.Health.begin(r.floor.newWait(now, deadline))
	r.Health.report(r.floor.report())
}

// Polled applies a poll to the wait, which may end it. It returns for how long Consul has failed
// during this wait, in total.
func (r *Rollout) Polled(poll Poll) (outages time.Duration) {
	w := r.Health.wait
	earlierOutages := w.outages
	r.Health.recordInWait(poll)
	if poll.Failed {
		// Consul may have come back while this poll was hanging.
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
	case r.Health.hasRelapse():
		r.Health.requireWait() // it may be the release, so this needs a wait that can fail the node
	case r.Next() == WaitForFloor && r.floor.mayWait():
		r.Health.reportIfNews(r.floor.report())
	default:
		r.Health.endFloorWait(poll) // Advance decides what follows
	}
	return w.outages
}

// Rechecked applies a poll of a recheck that has begun at the given time. If a watched node is not passing,
// or Consul keeps failing, the wait and the gate are due again.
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
		r.Health.requirePoll() // poll again
	}
}
