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

	// If both channels were ready, select chose at random. An ended context must take precedence.
	return ctx.Err() == nil
}

// WithTimeout returns a context that ends after d at the latest. It is for limiting a wait for
// Consul: if the timeout expires, Consul did not answer in time, so [ContextError] reports
// ErrUnavailable. Reporting context.DeadlineExceeded would suggest that the caller's own deadline
// had passed.
func WithTimeout(ctx context.Context, d time.Duration) (context.Context, context.CancelFunc) {
	return context.WithTimeoutCause(ctx, d, errTimeout)
}

// ContextError returns the error to report for work that was cut short because ctx ended. The
// result matches ctx.Err(), or ErrUnavailable if the timeout of [WithTimeout] expired. ContextError
// returns nil if ctx has not ended.
//
// Any other cause of the context appears in the error's text, but is not wrapped. Such a cause is
// the error of other work, such as the renewal of the session or another task of an errgroup, so
// callers must not draw conclusions from it about this request or this run's ID.
func ContextError(ctx context.Context) error {
	err := ctx.Err()
	if err == nil {
		return nil
	}

	cause := context.Cause(ctx)
	switch {
	case cause == errTimeout: //nolint:errorlint // a cause that wraps it is not our own timeout
		return mark(cause, ErrUnavailable)
	case cause == err: //nolint:errorlint // the context has no cause
		return err
	case errors.Is(cause, err): // the text must not say "context canceled" twice
		return mark(errors.New(cause.Error()), err)
	default:
		return fmt.Errorf("%w: %v", err, cause) //nolint:errorlint // only text
	}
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
