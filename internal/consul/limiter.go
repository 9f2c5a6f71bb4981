package consul

import (
	"context"
	"slices"
	"sync"
	"time"
)

// A Limiter is a rate limiter that several runs share. It is a token bucket whose tokens are
// measured in time: for example, a reservation that costs 50 ms can be granted every 50 ms.
//
// Each run has one reservation at a time, and reservations are granted in order, so a run that
// needs thousands does not keep other runs waiting. There is one queue for runs that are starting
// and one for runs in progress. The limiter alternates between the queues, so a thousand new runs
// cannot stall a run that is half done.
//
// A Limiter is safe for concurrent use.
type Limiter struct {
	burst time.Duration // the total cost that an idle limiter grants at once

	mu              sync.Mutex     // guards the fields below
	starting        []*Reservation // the first reservations of runs, in order
	running         []*Reservation // all others, in order
	lastWasStarting bool           // which of the two queues was served last
	refilledAt      time.Time      // when the bucket will be full again
	timer           *time.Timer    // fires when the next reservation is due
}

// A Reservation is a place in the queue of a [Limiter].
type Reservation struct {
	Ready chan struct{} // closed when the reservation is granted

	limiter    *Limiter
	cost       time.Duration
	isStarting bool
}

// Reserve queues a reservation, and does not wait for it. A cost above the limiter's
// burst is reduced to the burst.
func (l *Limiter) Reserve(cost time.Duration) *Reservation {
	return l.enqueue(&Reservation{cost: cost})
}

// ReserveFirst is like Reserve, for the first reservation of a run.
func (l *Limiter) ReserveFirst(cost time.Duration) *Reservation {
	return l.enqueue(&Reservation{cost: cost, isStarting: true})
}

// enqueue fills in the remaining fields of a new reservation, queues it and returns it.
func (l *Limiter) enqueue(r *Reservation) *Reservation {
	r.Ready = make(chan struct{})
	r.limiter = l
	r.cost = min(r.cost, l.burst)

	l.mu.Lock()
	defer l.mu.Unlock()

	queue := l.queueOf(r)
	*queue = append(*queue, r)
	l.grantDue()
	return r
}

// queueOf returns the queue to which r belongs.
func (l *Limiter) queueOf(r *Reservation) *[]*Reservation {
	if r.isStarting {
		return &l.starting
	}
	return &l.running
}

// next returns the reservation to grant next, or nil if none waits. l.mu must be held.
func (l *Limiter) next() *Reservation {
	preferred, other := l.starting, l.running
	if l.lastWasStarting {
		preferred, other = other, preferred
	}

	if len(preferred) > 0 {
		return preferred[0]
	}
	if len(other) > 0 {
		return other[0]
	}
	return nil
}

// grantDue grants the reservations that are due, and sets the timer for the next one.
// l.mu must be held.
func (l *Limiter) grantDue() {
	if l.timer != nil {
		l.timer.Stop()
	}

	now := time.Now()
	for r := l.next(); r != nil; r = l.next() {
		debt := max(0, l.refilledAt.Sub(now)) + r.cost
		if debt > l.burst {
			l.timer = time.AfterFunc(debt-l.burst, l.onTimer)
			return
		}

		l.refilledAt = now.Add(debt)
		l.lastWasStarting = r.isStarting
		queue := l.queueOf(r)
		*queue = (*queue)[1:]
		close(r.Ready)
	}
}

func (l *Limiter) onTimer() {
	l.mu.Lock()
	defer l.mu.Unlock()

	l.grantDue()
}

// Wait waits until the reservation is granted, and reports true. If ctx ends, it
// cancels the reservation and reports false.
func (r *Reservation) Wait(ctx context.Context) bool {
	select {
	case <-r.Ready:
	case <-ctx.Done():
	}

	// If both channels were ready, select chose at random. An ended context must take precedence.
	if ctx.Err() != nil {
		r.Cancel()
		return false
	}
	return true
}

// Cancel gives up a reservation that was not used. If the reservation was already granted, its cost
// is refunded, so Cancel must not be called twice. Cancel does nothing if r is nil.
func (r *Reservation) Cancel() {
	if r == nil {
		return
	}

	l := r.limiter
	l.mu.Lock()
	defer l.mu.Unlock()

	queue := l.queueOf(r)
	if i := slices.Index(*queue, r); i >= 0 {
		*queue = slices.Delete(*queue, i, i+1)
	} else {
		l.refilledAt = l.refilledAt.Add(-r.cost)
	}
	l.grantDue()
}
