// Package logging wraps the caller's logger, so that its handler receives the context of the call
// and cannot block a run.
package logging

import (
	"context"
	"log/slog"
	"sync"
	"time"
)

const (
	// logTimeout is how long a handler may spend on a record before it counts as blocked. The
	// timeout is short compared with the TTL of a session.
	logTimeout = 500 * time.Millisecond

	// maxQueuedRecords limits how many records may wait in memory for a blocked handler. Further
	// records are dropped.
	maxQueuedRecords = 1000
)

// WithContext returns a logger that writes to log, and passes ctx to log's handler with every record,
// as DebugContext would. Handlers can use ctx to find the caller's trace. A run logs from many
// goroutines, and binding the context to the logger means that none of them can forget to pass it.
func WithContext(ctx context.Context, log *slog.Logger) *slog.Logger {
	return slog.New(contextHandler{next: log.Handler(), ctx: ctx})
}

// A contextHandler calls another handler with a fixed context, and ignores the context
// that it is given.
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

// Unblocked returns a logger that writes to log but cannot stall a run, even if log's handler
// blocks, for example because it writes to a network that is down.
//
// Each logging call normally waits for the handler, so no record is late or lost. If the handler
// spends more than logTimeout on a record, calls queue their records and return without waiting,
// until the handler has finished with that record.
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

// A logQueue writes records in order, on a goroutine that runs for as long as the queue is not empty.
type logQueue struct {
	mu         sync.Mutex // guards the fields below
	writes     []func()   // each writes a record; the first is in progress
	isBlocked  bool       // whether the first write has exceeded logTimeout
	numDropped int        // how many dropped records have not been reported yet
}

// push queues a write if there is room, and reports whether the caller should wait for the write.
// If the queue was empty, push starts the queue's goroutine, which uses handler and ctx to log a
// warning about any dropped records.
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

// markBlocked marks the queue as blocked. Until the write in progress finishes, push tells its
// callers not to wait.
func (q *logQueue) markBlocked() {
	q.mu.Lock()
	defer q.mu.Unlock()

	// The queue may have been drained since the timeout. Do not set the flag in that case, because
	// nothing would clear it.
	q.isBlocked = len(q.writes) > 0
}

// drain performs writes until the queue is empty.
func (q *logQueue) drain(ctx context.Context, handler slog.Handler) {
	q.mu.Lock()
	for len(q.writes) > 0 {
		// Leave the write in the queue until it has finished. Otherwise push could find the queue
		// empty and start a second goroutine.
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
