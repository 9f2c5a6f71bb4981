package consul

import (
	"context"
	"log/slog"
	"sync"
	"time"
)

const (
	// logWait is how long a handler may take for a line before it counts as
	// blocked. That is short beside the TTL of a session.
	logWait = 500 * time.Millisecond

	// maxQueued is how many lines wait for a handler that is blocked.
	maxQueued = 1000
)

// Unblocked returns a logger that can't stop a run, as one would that writes to
// a network that is down. Whoever logs a line waits for a handler that works, so
// no line is late or lost. Nobody waits for a handler that is blocked.
func Unblocked(log *slog.Logger) *slog.Logger {
	return slog.New(queued{log.Handler(), new(logQueue)})
}

// queued is a handler that calls another one on the goroutine of its queue.
type queued struct {
	slog.Handler
	*logQueue
}

// A logQueue has a goroutine for as long as it has lines.
type logQueue struct {
	mu      sync.Mutex // guards the fields below
	lines   []func()   // each writes a line; the first is being called
	blocked bool       // whether the first takes longer than logWait
	dropped int        // lines for which there was no room
}

func (q queued) WithAttrs(a []slog.Attr) slog.Handler {
	return queued{q.Handler.WithAttrs(a), q.logQueue}
}

func (q queued) WithGroup(name string) slog.Handler {
	return queued{q.Handler.WithGroup(name), q.logQueue}
}

func (q queued) Handle(ctx context.Context, record slog.Record) error {
	record, written := record.Clone(), make(chan struct{})
	if wait := q.add(func() {
		defer close(written)
		_ = q.Handler.Handle(ctx, record) // slog ignores it too
	}); !wait {
		return nil
	}
	select {
	case <-written:
	case <-time.After(logWait):
		q.mu.Lock()
		defer q.mu.Unlock()
		q.blocked = len(q.lines) > 0
	}
	return nil
}

// add adds a line if there is room, and reports whether to wait for it.
func (q queued) add(line func()) (wait bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.lines) > maxQueued {
		q.dropped++
		return false
	}
	if q.lines = append(q.lines, line); len(q.lines) == 1 {
		go q.write()
	}
	return !q.blocked
}

// write writes lines until there is none.
func (q queued) write() {
	q.mu.Lock()
	for len(q.lines) > 0 {
		line, dropped := q.lines[0], q.dropped
		q.mu.Unlock()
		if dropped > 0 {
			slog.New(q.Handler).Warn("the log was blocked, and lines were dropped", "dropped", dropped)
		}
		line()
		q.mu.Lock()
		q.lines, q.blocked, q.dropped = q.lines[1:], false, q.dropped-dropped
	}
	q.mu.Unlock()
}
