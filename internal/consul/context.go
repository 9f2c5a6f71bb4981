package consul

import (
	"context"
	"errors"
	"fmt"
	"time"
)

// Sleep waits for d, or until ctx ends. It reports whether ctx is still alive.
func Sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}

	// If both were ready, select has chosen at random. An ended context must win.
	return ctx.Err() == nil
}

// WithTimeout returns a context that ends after d at the latest. If d cuts work short,
// Consul has not answered in time, so [ContextError] returns ErrUnavailable.
// context.DeadlineExceeded would mean that the caller's deadline had passed.
func WithTimeout(ctx context.Context, d time.Duration) (context.Context, context.CancelFunc) {
	return context.WithTimeoutCause(ctx, d, errTimeout)
}

// ContextError returns the error of work that was cut short because ctx ended. That is
// the context's error together with its cause, or ErrUnavailable after the timeout of
// [WithTimeout]. It returns nil if ctx has not ended.
func ContextError(ctx context.Context) error {
	cause := context.Cause(ctx)
	if cause == errTimeout { //nolint:errorlint // a cause that wraps it is not our own timeout
		return mark(cause, ErrUnavailable)
	}
	if errors.Is(cause, ctx.Err()) {
		return cause
	}
	return fmt.Errorf("%w: %w", ctx.Err(), cause)
}

// WithGrace returns a context that ends d after ctx has ended, or d from now if ctx
// has ended already. It is for work that has to be done even then, such as clean-up.
func WithGrace(ctx context.Context, d time.Duration) (context.Context, context.CancelFunc) {
	if d == 0 {
		return ctx, func() {}
	}

	graceCtx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	stop := context.AfterFunc(ctx, func() {
		Sleep(graceCtx, d)
		cancel()
	})

	return graceCtx, func() {
		stop()
		cancel()
	}
}
