package consul

import (
	"context"
	"errors"
	"fmt"
	"time"
)

// Sleep waits for d. It reports false if ctx ended first.
func Sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}
	return ctx.Err() == nil
}

// WithTimeout returns a context that ends after d at the latest. If d cuts work short,
// Consul has not answered in time, so the error is ErrUnavailable.
// context.DeadlineExceeded would mean that the caller's deadline had passed.
func WithTimeout(ctx context.Context, d time.Duration) (context.Context, context.CancelFunc) {
	return context.WithTimeoutCause(ctx, d, errNoAnswer)
}

// ContextError returns the error of work that ended with ctx: the context's
// error, with its cause if that is another.
func ContextError(ctx context.Context) error {
	cause := context.Cause(ctx)
	if cause == errNoAnswer {
		return marked{cause, ErrUnavailable}
	}
	if errors.Is(cause, ctx.Err()) {
		return cause
	}
	return fmt.Errorf("%w: %w", ctx.Err(), cause)
}

// WithGrace returns a context that ends d after ctx has ended, or d from now if
// ctx has ended already. It is for work that has to be done even then.
func WithGrace(ctx context.Context, d time.Duration) (context.Context, context.CancelFunc) {
	if d == 0 {
		return ctx, func() {}
	}
	later, cancel := context.WithCancel(context.WithoutCancel(ctx))
	stop := context.AfterFunc(ctx, func() {
		Sleep(later, d)
		cancel()
	})
	return later, func() {
		stop()
		cancel()
	}
}
