// Package logging adapts the caller's logger: its handler gets the context of the call, and cannot block
// a run.
package logging

import (
	"context"
	"log/slog"
	"sync"
	"time"
)

const (
	// logTimeout is how long a handler may take for a record before it counts as
	// blocked. That is short compared with the TTL of a session.
	logTimeout = 500 * time.Millisecond

	// maxQueuedRecords bounds the memory of the records that wait for a blocked
	// handler. Further ones are dropped.
	maxQueuedRecords = 1000
)

// WithContext returns a logger that writes to log, and passes ctx to its handler with every
// record, as DebugContext would. Handlers find the caller's trace in it. A run logs from many
// goroutines, and this way none of them can forget the context.
func WithContext(ctx context.Context, log *slog.Logger) *slog.Logger {
	return slog.New(contextHandler{next: log.Handler(), ctx: ctx})
}

// A contextHandler calls another handler with a context of its own.
type contextHandler struct {
	next slog.Handler
	ctx  context.Context
}

func (h contextHandler) Enabled(_ context.Context, level slog.Level) bool {
	return h.next.Enabled(h.ctx, level)
}

func (h contextHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return contextHandler{next: h.next.WithAttrs(attrs), ctx: h.ctx}
}

func (h contextHandler) WithGroup(name string) slog.Handler {
	return contextHandler{next: h.next.WithGroup(name), ctx: h.ctx}
}

func (h contextHandler) Handle(_ context.Context, record slog.Record) error {
	return h.next.Handle(h.ctx, record)
}

// Unblocked returns a logger that writes to log, but cannot stall a run, as a logger
// would that writes to a network that is down. A call waits for a handler that works,
// so no record is late or lost. It does not wait for a handler that is blocked.
func Unblocked(log *slog.Logger) *slog.Logger {
	return slog.New(queuedHandler{next: log.Handler(), queue: new(logQueue)})
}

// A queuedHandler calls another handler on the goroutine of a queue.
type queuedHandler struct {
	next  slog.Handler
	queue *logQueue // shared with the handlers that are derived from this one
}

func (h queuedHandler) Enabled(ctx context.Context, level slog.Level) bool {
	return h.next.Enabled(ctx, level)
}

func (h queuedHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return queuedHandler{next: h.next.WithAttrs(attrs), queue: h.queue}
}

func (h queuedHandler) WithGroup(name string) slog.Handler {
	return queuedHandler{next: h.next.WithGroup(name), queue: h.queue}
}

func (h queuedHandler) Handle(ctx context.Context, record slog.Record) error {
	record = record.Clone() // it may be written after Handle has returned
	written := make(chan struct{})
	write := func() {
		defer close(written)
		_ = h.next.Handle(ctx, record) // slog ignores the error too
	}

	shouldWait := h.queue.push(ctx, write, h.next)
	if !shouldWait {
		return nil
	}

	select {
	case <-written:
	case <-time.After(logTimeout):
		h.queue.markBlocked()
	}
	return nil
}

// A logQueue writes records in order. It has a goroutine while it is not empty.
type logQueue struct {
	mu         sync.Mutex // guards the fields below
	writes     []func()   // each writes a record; the first is in progress
	isBlocked  bool       // whether the first takes longer than logTimeout
	numDropped int        // records that found no room, and are not yet reported
}

// push queues a write if there is room, and reports whether the caller should wait for
// it. If push starts the goroutine, that reports dropped records to handler, with ctx.
func (q *logQueue) push(ctx context.Context, write func(), handler slog.Handler) (shouldWait bool) {
	q.mu.Lock()
	defer q.mu.Unlock()

	numWaiting := len(q.writes) - 1
	if numWaiting >= maxQueuedRecords {
		q.numDropped++
		return false
	}

	q.writes = append(q.writes, write)
	if len(q.writes) == 1 {
		go q.drain(ctx, handler)
	}
	return !q.isBlocked
}

// markBlocked keeps callers from waiting until the write in progress has finished.
func (q *logQueue) markBlocked() {
	q.mu.Lock()
	defer q.mu.Unlock()

	// The queue may have been drained since the timeout. Then nothing would clear the flag.
	q.isBlocked = len(q.writes) > 0
}

// drain performs writes until the queue is empty.
func (q *logQueue) drain(ctx context.Context, handler slog.Handler) {
	q.mu.Lock()
	for len(q.writes) > 0 {
		// The write stays in the queue until it has finished, or push would start a
		// second goroutine.
		write := q.writes[0]
		numDropped := q.numDropped
		q.mu.Unlock()

		if numDropped > 0 {
			slog.New(handler).WarnContext(ctx, "the log was blocked, and lines were dropped",
				"dropped", numDropped)
		}
		write()

		q.mu.Lock()
		q.writes = q.writes[1:]
		q.isBlocked = false
		q.numDropped -= numDropped // more may have been dropped meanwhile
	}
	q.mu.Unlock()
}
