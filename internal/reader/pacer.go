package reader

import "time"

const (
	// A listing costs listCost, plus keyCost for each key. This approximates the work of the client
	// and the server together. Only the proportions matter.
	listCost = 5 * time.Millisecond
	keyCost  = time.Microsecond

	// Listings may take up 1/listShare of the time. On average, that allows 20 listings per second
	// if there are few keys, or 12 per second if there are 3,000.
	listShare = 10

	// listBurst is the cost that an idle pacer allows before it adds a pause. It equals 20 short
	// listings, so that a short command on a few nodes is never delayed.
	listBurst = 100 * time.Millisecond

	// maxPause is the longest pause. It limits how long a node's exit may go unnoticed in order to
	// save listings.
	maxPause = 500 * time.Millisecond

	// plainMinPause is the shortest pause for a job without the runner. It lets a single listing
	// pick up all nodes that exit at about the same time.
	plainMinPause = 5 * time.Millisecond

	// idempotentMinPause is the shortest pause for a run with an ID. The nodes of such a run write
	// several keys within this time, so the pause saves a third of the requests.
	idempotentMinPause = 50 * time.Millisecond
)

// A pacer spaces listings out, so that they take up a small share of the time however many keys
// there are. It is a leaky bucket: each listing adds its cost to the debt, which drains as time
// passes. In the zero pacer, the bucket is empty.
type pacer struct {
	minPause  time.Duration
	debt      time.Duration // the cost of recent listings that has not leaked out yet
	updatedAt time.Time     // when debt was computed
}

// minPauseFor returns the shortest pause between the listings of a job.
func minPauseFor(hasRunner, isIdempotent bool) time.Duration {
	switch {
	case isIdempotent:
		// A run with an ID also uses the runner, so the next case would apply. But such a run can
		// afford a pause, because it can query the node if an exit was overwritten.
		return idempotentMinPause
	case hasRunner:
		// A duplicate event starts a second copy of the job, whose exit may soon overwrite the exit
		// of the first copy. Use no minimum pause, to improve the chance of reading the real exit.
		return 0
	default:
		return plainMinPause
	}
}

// pause adds the cost of a listing to the debt, and returns how long to wait before the next
// listing. numKeys is the number of keys in the listing plus the number of tombstones (see
// tombstoneTTL).
func (p *pacer) pause(now time.Time, numKeys int) time.Duration {
	if !p.updatedAt.IsZero() {
		leaked := now.Sub(p.updatedAt) / listShare
		p.debt = max(0, p.debt-leaked)
	}
	p.updatedAt = now

	const maxDebt = listBurst + maxPause/listShare
	cost := listCost + time.Duration(numKeys)*keyCost
	p.debt = min(p.debt+cost, maxDebt)

	return max(p.minPause, (p.debt-listBurst)*listShare)
}
