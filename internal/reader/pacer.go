package reader

import "time"

const (
	// A listing costs listCost, plus keyCost for each key. That is about the work of
	// client and server together. Only the proportions matter.
	listCost = 5 * time.Millisecond
	keyCost  = time.Microsecond

	// Listings may take one part in listShare of the time. In the long run that allows
	// 20 listings of a few keys in a second, or 12 listings of 3,000 keys.
	listShare = 10

	// listBurst is the cost that an idle pacer allows without a pause. It is 20 short
	// listings, so that a short command on a few nodes is never delayed.
	listBurst = 100 * time.Millisecond

	// maxPause is how long a node's exit may stay unnoticed in order to save listings.
	maxPause = 500 * time.Millisecond

	// plainMinPause is the shortest pause for a job without the runner. One listing
	// then has all nodes that exit together.
	plainMinPause = 5 * time.Millisecond

	// idempotentMinPause is the shortest pause for an idempotent run. Its nodes write
	// several keys within that time, so it saves a third of the requests.
	idempotentMinPause = 50 * time.Millisecond
)

// A pacer spaces listings out, so that they take a small part of the time however many
// keys there are. It is a leaky bucket, which is empty in the zero pacer.
type pacer struct {
	minPause  time.Duration
	debt      time.Duration // the cost of recent listings that has not leaked out yet
	updatedAt time.Time     // when debt was computed
}

// minPauseFor returns the shortest pause between the listings of a job.
func minPauseFor(hasRunner, isIdempotent bool) time.Duration {
	switch {
	case isIdempotent:
		// It has the runner too, but can query a node for an exit that was overwritten.
		return idempotentMinPause
	case hasRunner:
		// The exit of a second copy of the job may soon overwrite that of the first.
		return 0
	default:
		return plainMinPause
	}
}

// pause charges for a listing of numKeys keys, tombstones included, and returns how
// long to wait before the next one.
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
