package consulexec

import (
	"context"
	"time"

	"github.com/consulexec/consulexec/internal/nodes"
)

// WaitAccepted waits until the call is accepted, and then returns nil. A call is accepted once it
// has passed the checks that could refuse it, and has something left to do. At that point an HTTP
// handler can answer "202 Accepted". Call WaitAccepted after [Exec.Start]. The nodes may not have
// received the job when WaitAccepted returns, so the context passed to Start must outlive the HTTP
// request.
//
// If the call begun by Start ends first, WaitAccepted returns the same error as [Exec.Wait]. That
// error is non-nil if the call was refused, for example with [ErrBusy], and may be nil if the call
// had nothing left to do. If ctx ends first, WaitAccepted returns ctx.Err(), and the run continues.
//
// If the run uses [WithID], [Status] recognizes the ID once the call is accepted. Before that, the
// call may have to wait for another call with the same ID, or for the previous run in its deploy
// group (see [WithDeployGroup]). If another call with the same ID is running commands, WaitAccepted
// may return nil without waiting for this call to be accepted, so this call can still be refused
// later.
//
// Several goroutines may call WaitAccepted, but a callback must not.
func (e *Exec) WaitAccepted(ctx context.Context) error {
	if ctx == nil {
		return errNilContext
	}
	if !e.started.Load() {
		return errNotStarted
	}

	queued := e.acceptance.queued
	var poll <-chan time.Time
	for {
		select {
		case <-e.acceptance.accepted:
			return nil
		case <-e.done:
			return e.acceptance.unlessAccepted(e.result.err)
		case <-ctx.Done():
			return e.acceptance.unlessAccepted(ctx.Err())
		case <-queued:
			queued = nil
		case <-poll:
		}

		// This call is waiting for another call with the same ID to release the lock. That alone
		// does not show that the run is at work, because the other call may still be refused, or
		// may only replay results. So poll the record until it shows a running command.
		record, err := readRecord(ctx, e.config())
		if err == nil && record.Stop == nil && !record.IsAwaited && record.Counts[nodes.StateRunning] > 0 {
			return nil
		}
		poll = time.After(followInterval)
	}
}

// An acceptance tells [Exec.WaitAccepted] when the call is queued or accepted. Only the run's
// goroutine closes the channels.
type acceptance struct {
	accepted chan struct{} // closed when the call was not refused and has work to do
	queued   chan struct{} // closed when the call starts to wait for the lock of its ID
}

func newAcceptance() *acceptance {
	return &acceptance{accepted: make(chan struct{}), queued: make(chan struct{})}
}

// unlessAccepted returns err, or nil if the call has been accepted.
func (a *acceptance) unlessAccepted(err error) error {
	select {
	case <-a.accepted:
		return nil
	default:
		return err
	}
}

// closeOnce closes signal unless it is already closed.
func closeOnce(signal chan struct{}) {
	select {
	case <-signal:
	default:
		close(signal)
	}
}
