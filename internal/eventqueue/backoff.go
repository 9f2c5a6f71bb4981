package eventqueue

import (
	"time"

	"github.com/consulexec/consulexec/internal/consul"
)

const (
	// minDelay is about how long gossip takes on a LAN. If the unconfirmed event did go
	// out, its nodes have acknowledged it by then.
	minDelay = 200 * time.Millisecond

	// maxDelay keeps the run from missing Consul's recovery by much.
	maxDelay = 2 * time.Second

	// rateLimitDelay is the period of Consul's rate limits.
	rateLimitDelay = time.Second
)

// A backoff delays events while Consul confirms none of them. The zero value delays
// nothing.
type backoff struct {
	since       time.Time     // when the first event failed, or zero
	delay       time.Duration // after the last failure; it doubles each time
	until       time.Time     // when the next event may go out
	rateLimited bool          // a rate limit refused the last event

	numRequeued int // see maxRequeued
}

// fail records that an event may not have gone out.
func (b *backoff) fail(err error) {
	now := time.Now()
	if b.since.IsZero() {
		b.since = now
	}
	b.delay = min(max(2*b.delay, minDelay), maxDelay)
	b.until = now.Add(b.delay)
	b.rateLimited = consul.HadNoEffect(err)
}

// exhausted reports whether events have failed for too long to try again. It is only
// meaningful after fail.
func (b *backoff) exhausted() bool {
	lastFailure := b.until.Add(-b.delay)
	return lastFailure.Sub(b.since) > consul.SessionLifetime
}
