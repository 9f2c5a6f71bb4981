// Package eventqueue sends the Consul events of a run, no faster than gossip carries
// them.
//
// A node runs a plain job once for each event that it receives. So the queue never
// repeats an event that may have gone out. It tells the run's nodes.Set instead, which
// has those nodes fenced and then offers them the job in a new dispatch.
//
// The run adds events, waits for what [Queue.Next] returns, and calls [Queue.Fire].
package eventqueue

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec/internal/consul"
	"github.com/consulexec/consulexec/internal/nodes"
)

// An Event is an event of a dispatch that has not gone out yet.
type Event struct {
	Dispatch string
	Nodes    []string // the nodes that it is for; nil if the run does not know them
	Size     int      // in gossip, in bytes

	// Unexpected says that the nodes may be invented. There can be any number of such events, so
	// all others overtake them.
	Unexpected bool

	// Build returns the event for those of Nodes that still need it.
	Build func(pending []string) *api.UserEvent
}

// A Queue holds the events of one run. One goroutine uses it.
type Queue struct {
	client       *consul.Client
	nodes        *nodes.Set
	isBatchStale func(now time.Time) bool

	events      []Event
	reservation *consul.Reservation // for the next event, or nil
	backoff     backoff
	unconfirmed error
}

// New returns an empty queue that reports the events it fires to set. isBatchStale reports whether the run
// has to look at the health again before the first event of a batch.
func New(client *consul.Client, set *nodes.Set, isBatchStale func(now time.Time) bool) *Queue {
	return &Queue{client: client, nodes: set, isBatchStale: isBatchStale}
}

// Add appends events to the queue, but keeps those for unexpected nodes at its end.
func (q *Queue) Add(events ...Event) {
	for _, e := range events {
		i := len(q.events)
		for !e.Unexpected && i > 0 && q.events[i-1].Unexpected {
			i--
		}
		q.events = slices.Insert(q.events, i, e)
	}
}

// Reset drops the events of the previous session. A reservation stays: the run's first
// one is made before there is a session.
func (q *Queue) Reset() {
	q.events = nil
	q.backoff = backoff{}
}

// Unconfirmed returns why the last event that may not have gone out failed, or nil if
// Consul has confirmed all events.
func (q *Queue) Unconfirmed() error {
	return q.unconfirmed
}

// WaitFirst waits until gossip has room for the first event of a run, which has this
// size in bytes, and keeps that room reserved.
func (q *Queue) WaitFirst(ctx context.Context, size int) error {
	q.reservation = q.client.Pool.Events.ReserveFirst(consul.EventCost(size))
	if !q.reservation.Wait(ctx) {
		q.reservation = nil // Wait has cancelled it
		return consul.ContextError(ctx)
	}
	return nil
}

// CancelReservation returns the room for an event that does not go out now to the other
// runs of the process.
func (q *Queue) CancelReservation() {
	q.reservation.Cancel()
	q.reservation = nil
}

// ExpireReservation forgets a reservation whose time has passed. Its room is not
// returned: gossip can't carry more events now because it was idle earlier.
func (q *Queue) ExpireReservation() {
	q.reservation = nil
}

// RecordOffer records that the run has written the job of a new offer. If a rate limit has
// refused the last event, the next one waits again, because the fence and the job count
// towards the same limit.
func (q *Queue) RecordOffer() {
	if q.backoff.rateLimited {
		q.backoff.until = time.Now().Add(rateLimitDelay)
	}
}

// Next returns what the next event waits for. When ready is closed, the caller calls
// Fire. When delay fires, it calls Next again. Both are nil if no node needs an event.
func (q *Queue) Next() (ready <-chan struct{}, delay <-chan time.Time) {
	for len(q.events) > 0 && !q.isNeeded(q.events[0]) {
		q.events = q.events[1:]
	}
	if len(q.events) == 0 {
		q.CancelReservation()
		return nil, nil
	}

	if wait := time.Until(q.backoff.until); wait > 0 {
		q.CancelReservation()
		return nil, time.After(wait)
	}

	if q.reservation == nil {
		q.reservation = q.client.Pool.Events.Reserve(consul.EventCost(q.events[0].Size))
	}
	return q.reservation.Ready, nil
}

// isNeeded reports whether any node still waits for an event.
func (q *Queue) isNeeded(e Event) bool {
	return e.Nodes == nil || q.nodes.Pending(e.Dispatch, e.Nodes) != nil
}

// maxRequeued is how often an event that could not be sent waits for another look at the health. That adds up
// to about the 30 s for which other requests are repeated.
const maxRequeued = 5

// Fire sends the next event. It returns an error only if the session's work has to end.
// An event that may not have gone out is usually no such error: its nodes get another one.
func (q *Queue) Fire(ctx context.Context) error {
	next := q.events[0]
	q.events = q.events[1:]
	q.reservation = nil // it is used up

	pending := q.nodes.Pending(next.Dispatch, next.Nodes)
	event := next.Build(pending)

	// A run that does not know its nodes can't fence them and try again. So it also
	// repeats the request if Consul says that it did nothing, which is less than certain.
	canRepeat := func(err error) bool {
		return consul.NotSent(err) || (pending == nil && consul.HadNoEffect(err))
	}

	// The first event of a batch is not repeated for long without another look at the health.
	isStale := func() bool { return q.isBatchStale(time.Now()) }

	id, err := q.send(ctx, event, func(err error) bool { return canRepeat(err) && !isStale() })
	if err == nil {
		q.client.Log.Debug("event fired", "step", "event",
			"dispatch", next.Dispatch, "event", id, "node", event.NodeFilter)
		q.backoff = backoff{}
		q.nodes.Fired(pending, q.client.Clock.Now(), nil, time.Time{})
		return nil
	}
	if canRepeat(err) && isStale() && ctx.Err() == nil && q.backoff.numRequeued < maxRequeued {
		q.backoff.numRequeued++
		q.events = slices.Insert(q.events, 0, next)
		return nil
	}
	if canRepeat(err) || consul.IsPermanent(err) {
		return err // no node has received the event
	}
	return q.handleUnconfirmed(ctx, pending, err)
}

// send makes the request, and repeats it while canRepeat allows that.
func (q *Queue) send(
	ctx context.Context, event *api.UserEvent, canRepeat func(error) bool,
) (string, error) {
	op := consul.Operation{
		Action:     "fire event " + event.Name,
		Permission: fmt.Sprintf("event:write on %q", event.Name),
	}

	var id string
	err := q.client.Retry(ctx, op, canRepeat, func(ctx context.Context) (err error) {
		id, _, err = q.client.API.Event().Fire(event, q.client.Write(ctx))
		return err
	})
	return id, err
}

// handleUnconfirmed records an event that may or may not have reached its nodes, and
// decides whether the run can continue.
func (q *Queue) handleUnconfirmed(ctx context.Context, pending []string, err error) error {
	var retryAt time.Time
	if ctx.Err() == nil {
		retryAt = q.scheduleRetry(err)
	}

	// Even if the run ends now, these nodes have to count as offered the job.
	q.unconfirmed = err
	q.nodes.Fired(pending, q.client.Clock.Now(), err, retryAt)

	if ctx.Err() != nil {
		if errors.Is(err, ctx.Err()) {
			return err
		}
		return consul.ContextError(ctx) // it ended just after the request had failed
	}

	isHopeless := q.nodes.Known() && retryAt.IsZero() && q.nodes.NumAcked() == 0
	if isHopeless {
		return err
	}
	return nil
}

// scheduleRetry returns when the nodes of an unconfirmed event are fenced and offered
// the job again, on the run's clock. It returns zero if they are not. A kill needs no fence, so even a run
// that does not know all its nodes repeats that.
func (q *Queue) scheduleRetry(err error) time.Time {
	now := q.client.Clock.Now()
	q.client.Log.Warn("the event may not have gone out", "error", err)
	if !q.nodes.Known() && !q.nodes.IsKilling() {
		return time.Time{}
	}

	q.backoff.fail(err)
	if q.backoff.exhausted() {
		return time.Time{}
	}
	return now.Add(q.backoff.delay)
}
