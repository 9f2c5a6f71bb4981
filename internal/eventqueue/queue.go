// Package eventqueue sends the Consul events of a run, no faster than gossip can carry them. Each
// event tells nodes about a dispatch, which is one job in the KV store.
//
// Without the runner, a node runs a job once for each event that it receives. So the queue does
// not normally repeat an event that may have gone out. Instead, it reports the event to the run's
// [nodes.Set]. The run then fences the event's nodes (see package fence) and offers them the job in
// a new dispatch.
//
// To use a [Queue], the run adds events, waits on the channels that [Queue.Next] returns,
// and calls [Queue.Fire].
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

// An Event is a Consul event that is waiting to be fired for a dispatch.
type Event struct {
	Dispatch string
	Nodes    []string // the nodes that the event is for; nil if the run does not know them
	Size     int      // the size of the event in gossip, in bytes

	// Unexpected marks an event for nodes that acknowledged the job although the run did not expect
	// them. Their acks may be forged, so there can be any number of such events. All other events
	// are therefore fired first.
	Unexpected bool

	// Build returns the Consul event to fire. pending is the subset of Nodes that still needs it.
	Build func(pending []string) *api.UserEvent
}

// A Queue holds the events of one run. It is not safe for concurrent use.
//
// Before it fires an event, the queue makes a reservation with the rate limiter that the run shares
// with other runs. The reservation is granted when gossip has room for the event.
type Queue struct {
	client       *consul.Client
	nodes        *nodes.Set
	isBatchStale func(now time.Time) bool

	events      []Event
	reservation *consul.Reservation // for the next event, or nil
	backoff     backoff
	unconfirmed error
}

// New returns an empty queue that reports each fired event to set. isBatchStale reports whether the
// run has to check the health of the nodes again before it fires the first event of a batch.
func New(client *consul.Client, set *nodes.Set, isBatchStale func(now time.Time) bool) *Queue {
	return &Queue{client: client, nodes: set, isBatchStale: isBatchStale}
}

// Add appends events to the queue, but keeps the events for unexpected nodes behind all others.
func (q *Queue) Add(events ...Event) {
	for _, e := range events {
		i := len(q.events)
		for !e.Unexpected && i > 0 && q.events[i-1].Unexpected {
			i--
		}
		q.events = slices.Insert(q.events, i, e)
	}
}

// Reset drops the events of the previous session. It keeps any reservation, because a run makes its
// first reservation before it has a session.
func (q *Queue) Reset() {
	q.events = nil
	q.backoff = backoff{}
}

// Unconfirmed returns the error of the last event that may or may not have gone out, or nil if
// there has been no such event.
func (q *Queue) Unconfirmed() error {
	return q.unconfirmed
}

// WaitFirst waits until gossip has room for the first event of a run, and keeps that room reserved.
// size is the size of the event in bytes.
func (q *Queue) WaitFirst(ctx context.Context, size int) error {
	q.reservation = q.client.Pool.Events.ReserveFirst(consul.EventCost(size))
	if !q.reservation.Wait(ctx) {
		q.reservation = nil // Wait has cancelled it
		return consul.ContextError(ctx)
	}
	return nil
}

// CancelReservation cancels the reservation for an event that will not be fired now, so that other
// runs in the process can use its room in gossip.
func (q *Queue) CancelReservation() {
	q.reservation.Cancel()
	q.reservation = nil
}

// ExpireReservation forgets a reservation that may have gone unused during a long wait. Unlike
// CancelReservation, it does not return the room to other runs: having been idle earlier does not
// let gossip carry more events now.
func (q *Queue) ExpireReservation() {
	q.reservation = nil
}

// RecordOffer records that the run has written the job of a new offer. If a rate limit refused the
// last event, RecordOffer delays the next event again, because the requests that set the fence and
// wrote the job count towards the same limit.
func (q *Queue) RecordOffer() {
	if q.backoff.rateLimited {
		q.backoff.until = time.Now().Add(rateLimitDelay)
	}
}

// Next returns the channels to wait on before the next event can be fired. When ready is closed,
// the caller should call Fire. When delay fires, the caller should call Next again. Both channels
// are nil if no node needs an event.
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

// isNeeded reports whether any node may still be waiting for e.
func (q *Queue) isNeeded(e Event) bool {
	return e.Nodes == nil || q.nodes.Pending(e.Dispatch, e.Nodes) != nil
}

// maxRequeued is how many times an event that could not be sent is put back in the queue, to wait
// while the run checks the health of the nodes again. The event is retried for up to about 5 s
// after each check (maxAnswerAge in package rollout), so the total is about the 30 s for which
// other requests are retried.
const maxRequeued = 5

// Fire sends the next event. It returns an error only if the work under the current session has to
// end. If it is unclear whether the event went out, Fire usually returns nil, and the event's nodes
// receive another event later.
func (q *Queue) Fire(ctx context.Context) error {
	next := q.events[0]
	q.events = q.events[1:]
	q.reservation = nil // it is used up

	pending := q.nodes.Pending(next.Dispatch, next.Nodes)
	event := next.Build(pending)

	// It is safe to repeat a request that was never sent. If Consul answers that the request had no
	// effect, the event may still have gone out, so the run normally fences the nodes and offers
	// the job again. A run that does not know its nodes cannot fence them, so it repeats the
	// request in that case too.
	canRepeat := func(err error) bool {
		return consul.NotSent(err) || (pending == nil && consul.HadNoEffect(err))
	}

	// Stop retrying the first event of a batch once the health information that allowed the batch
	// to begin is too old. The run has to check the health again first.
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

// send makes the request that fires event, and retries it for as long as canRepeat accepts the
// error. It returns the ID of the event.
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

	// The event may have reached these nodes, so record it even if the run is about to end.
	q.unconfirmed = err
	q.nodes.Fired(pending, q.client.Clock.Now(), err, retryAt)

	if ctx.Err() != nil {
		if errors.Is(err, ctx.Err()) {
			return err
		}
		return consul.ContextError(ctx) // ctx ended just after the request failed
	}

	isHopeless := q.nodes.Known() && retryAt.IsZero() && q.nodes.NumAcked() == 0
	if isHopeless {
		return err
	}
	return nil
}

// scheduleRetry returns the time, on the run's clock, at which to fence the nodes of an unconfirmed
// event and offer them the job again. It returns the zero time if there will be no retry, either
// because events have been failing for too long, or because the run does not know all its nodes and
// so cannot fence them. A kill needs no fence, so even such a run retries a kill.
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
