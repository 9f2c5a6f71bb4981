package consul

import (
	"context"
	"slices"
	"sync"
	"time"
)

// Limiter lets several runs do something in turn, at a pace that all of them share. Each
// run asks for one turn at a time. Turns come in the order in which they were asked
// for, so a run that needs thousands does not keep others waiting. New runs and runs
// under way alternate, so a thousand new runs can't stall one that is half done.
// Several goroutines may use it.
type Limiter struct {
	burst time.Duration // how much may be given at once after a while of rest

	mu        sync.Mutex     // guards the fields below
	starting  []*Reservation // of runs that begin, in order
	underWay  []*Reservation // of runs that are under way, in order
	lastFirst bool           // whether the last turn was for a run that begins
	usedUp    time.Time      // when the time of all turns so far is used up
	timer     *time.Timer
}

// A Reservation is one run's turn.
type Reservation struct {
	Ready chan struct{} // closed when the turn has come

	of    *Limiter
	cost  time.Duration
	first bool
}

// Reserve asks for a turn that costs this much of the shared time, but at most the burst.
// first says that a run begins with it.
func (t *Limiter) Reserve(cost time.Duration, first bool) *Reservation {
	turn := &Reservation{Ready: make(chan struct{}), of: t, cost: min(cost, t.burst), first: first}
	t.mu.Lock()
	defer t.mu.Unlock()
	line := t.line(first)
	*line = append(*line, turn)
	t.give()
	return turn
}

// line returns the turns of runs that begin, or of the others.
func (t *Limiter) line(first bool) *[]*Reservation {
	if first {
		return &t.starting
	}
	return &t.underWay
}

// give gives the turns whose time has come. t.mu is locked.
func (t *Limiter) give() {
	if t.timer != nil {
		t.timer.Stop()
	}
	now := time.Now()
	for len(t.starting)+len(t.underWay) > 0 {
		line := t.line(!t.lastFirst)
		if len(*line) == 0 {
			line = t.line(t.lastFirst)
		}
		turn := (*line)[0]
		usedUp := now.Add(max(0, t.usedUp.Sub(now)) + turn.cost)
		if early := usedUp.Sub(now) - t.burst; early > 0 {
			t.timer = time.AfterFunc(early, func() {
				t.mu.Lock()
				defer t.mu.Unlock()
				t.give()
			})
			return
		}
		t.usedUp, t.lastFirst = usedUp, turn.first
		*line = (*line)[1:]
		close(turn.Ready)
	}
}

// Wait waits for the turn. It reports false, and leaves, if ctx ends first.
func (t *Reservation) Wait(ctx context.Context) bool {
	select {
	case <-t.Ready:
	case <-ctx.Done():
	}
	if ctx.Err() != nil {
		t.Cancel()
		return false
	}
	return true
}

// Cancel gives up a turn that is not used, whether it has come or not. It may be
// called on nil.
func (t *Reservation) Cancel() {
	if t == nil {
		return
	}
	t.of.mu.Lock()
	defer t.of.mu.Unlock()
	line := t.of.line(t.first)
	if i := slices.Index(*line, t); i >= 0 {
		*line = slices.Delete(*line, i, i+1)
	} else {
		t.of.usedUp = t.of.usedUp.Add(-t.cost)
	}
	t.of.give()
}
