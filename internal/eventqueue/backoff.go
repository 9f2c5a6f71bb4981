package eventqueue

import (
	"time"

	"github.com/consulexec/consulexec/internal/consul"
)

const (
	// minDelay is about how long gossip takes on a LAN. If an event that Consul did not confirm
	// went out after all, its nodes have usually acknowledged the job by the end of this delay.
	minDelay = 200 * time.Millisecond

	// maxDelay limits the delay, so that the run tries again soon after Consul recovers.
	maxDelay = 2 * time.Second

	// rateLimitDelay is the period of Consul's rate limits.
	rateLimitDelay = time.Second
)

// A backoff delays further events for as long as Consul fails to confirm them. The zero value
// causes no delay.
type backoff struct {
	since       time.Time     // when the first event failed, or zero
	delay       time.Duration // the delay after the last failure; it doubles each time
	until       time.Time     // when the next event may go out
	rateLimited bool          // whether a rate limit refused the last event

	numRequeued int // see maxRequeued
}

// fail records that firing an event failed with err, so the event may not have gone out.
func (b *backoff) fail(err error) {
	now := time.Now()
	if b.since.IsZero() {
		b.since = now
	}
	b.delay = min(max(2*b.delay, minDelay), maxDelay)
	b.until = now.Add(b.delay)
	b.rateLimited = consul.HadNoEffect(err)
}

// exhausted reports whether events have been failing for too long to try again. Its result is
// meaningful only after a call of fail.
func (b *backoff) exhausted() bool {
	lastFailure := b.until.Add(-b.delay)
	return lastFailure.Sub(b.since) > consul.SessionLifetime
}
