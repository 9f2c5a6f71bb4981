package reader

import "time"

const (
	// A listing costs listCost, and keyCost for each key, client and server
	// together, in round figures. Listings may take one part in listShare of
	// the time. Only the proportions matter. In the long run, there are up to 20
	// listings of a few keys in a second, or 12 listings of 3,000 keys.
	listCost  = 5 * time.Millisecond
	keyCost   = time.Microsecond
	listShare = 10

	// listBurst may be spent at once after a while of rest. It is 20 short
	// listings, so that a short command on few nodes is never held up.
	listBurst = 100 * time.Millisecond

	// minPause is the shortest pause between listings. One listing then has all nodes
	// that end together. With the runner there is no such pause, because the exit of a
	// second copy may overwrite that of the first.
	minPause = 5 * time.Millisecond

	// orderPause is that of a call with an ID, which can ask for what is overwritten.
	// Its nodes write several keys within that time, so it saves a third of the requests.
	orderPause = 50 * time.Millisecond

	// maxPause is how long the end of a node may go unnoticed to save listings.
	maxPause = 500 * time.Millisecond
)

// pacer spaces listings out. They take a small part of the time, however many keys
// there are. The zero pacer has its whole budget.
type pacer struct {
	least time.Duration // the shortest pause
	spent time.Duration // of listBurst
	last  time.Time     // when spent was computed
}

// pause charges the budget for a listing of keys (tombstones included) and
// returns how long to wait before the next.
func (p *pacer) pause(now time.Time, keys int) time.Duration {
	if !p.last.IsZero() {
		p.spent = max(0, p.spent-now.Sub(p.last)/listShare)
	}
	p.last = now
	p.spent += listCost + time.Duration(keys)*keyCost
	p.spent = min(p.spent, listBurst+maxPause/listShare)
	return max(p.least, (p.spent-listBurst)*listShare)
}
