package consul

import (
	"context"
	"sync"
	"time"
)

// SlowRequest is how long a request may take before Consul counts as busy or away.
const SlowRequest = time.Second

// A Clock counts all of a run's time for nodes. It stands still while a request
// has been slow or failing for more than Slow, because agents then can't write
// either. Several goroutines may use it. The zero Clock shows the time of day.
type Clock struct {
	mu     sync.Mutex    // guards the fields below
	slow   int           // how many requests are slow now
	at     time.Time     // when the times below were counted
	stood  time.Duration // in all
	outage time.Duration // since Consul last served all requests
	ran    time.Duration // since it last stood still
}

// count brings the clock up to date. c.mu is locked.
func (c *Clock) count() {
	now := time.Now()
	if passed := now.Sub(c.at); c.slow > 0 {
		c.stood, c.outage, c.ran = c.stood+max(0, passed-1), c.outage+passed, 0
	} else if c.ran += min(passed, StartRetryTime); c.ran >= StartRetryTime {
		c.outage = 0 // the run was in a gate or callback, so Consul may have been back
	}
	c.at = now
}

// Now returns what the clock shows. Even a clock that stands gains a nanosecond with
// each look, because the run tells its probes apart by their times.
func (c *Clock) Now() time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.count()
	return c.at.Add(-c.stood)
}

// Alarm returns a channel that fires when the clock shows t, or sooner if it stands still
// meanwhile. It is nil if t is zero.
func (c *Clock) Alarm(t time.Time) <-chan time.Time {
	if t.IsZero() {
		return nil
	}
	const least = 10 * time.Millisecond // or the caller would spin while the clock stands
	return time.After(max(t.Sub(c.Now()), least))
}

// TrackRequest records that the run begins to wait for Consul. The caller calls end with
// the outcome.
func (c *Clock) TrackRequest() (end func(error)) {
	change := func(slow int, served bool) {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.count()
		if c.slow += slow; served && c.slow <= 0 {
			c.outage = 0
		}
	}
	timer := time.AfterFunc(SlowRequest, func() { change(1, false) })
	return func(err error) {
		if timer.Stop() {
			change(0, err == nil)
		} else {
			change(-1, err == nil)
		}
	}
}

// WithOutageLimit returns a context that ends as that of Within does, once an outage has
// lasted for most. If the outage has begun before, the context still has least.
func (c *Clock) WithOutageLimit(ctx context.Context, least, most time.Duration) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	var watch sync.WaitGroup
	watch.Go(func() {
		for left := least; left > 0 && Sleep(ctx, max(left, firstPause)); {
			c.mu.Lock()
			c.count()
			left = most - c.outage
			c.mu.Unlock()
		}
		cancel(errNoAnswer)
	})
	return ctx, func() {
		cancel(nil)
		watch.Wait()
	}
}
