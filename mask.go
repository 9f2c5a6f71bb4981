package consulexec

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/consulexec/consulexec/internal/engine"
)

// This file decides what errors.Is and errors.As may find in the error that ended a call.
//
// Callers act on what errors.Is finds. After ErrUnavailable, for example, they may run the command
// again, because that error promises that no node started it. If Consul fails after the job was
// sent, the call's error must therefore not match ErrUnavailable.
//
// The error that cut a run short is called the cause. The message of the call's error describes the
// whole cause, but errors.Is finds only the parts whose promises hold for this call. The table
// shows those parts, depending on what cut the run short and on Result.Submitted:
//
//	cut short by   Submitted is false            Submitted is true
//	-------------  ----------------------------  -----------------------------------------
//	a successor    ErrStopped and ErrSuperseded  ErrStopped and ErrSuperseded
//	Stop           ErrStopped                    ErrStopped
//	the gate       the gate's error              the gate's error, except notStartedErrors
//	the context    all, and the context's error  the context's error
//	anything else  all                           nothing
//
// A successor is a later run that superseded this run. "All" means everything in the cause, except
// the error of any context other than the caller's (see matchable). The gate's error is filtered by
// both matchable and foreignError. "The context's error" includes the result of context.Cause,
// filtered by endOfContext.
//
// If a call finds that its ID was stopped, it kills the run's commands on the nodes. That kill can
// fail, and the cause may then describe only the failure. In that case, RunError.Problems lists
// ErrStopped separately, after the cause.

// notStartedErrors lists the errors that promise that the call did not start the command on any node.
var notStartedErrors = []error{
	ErrNoTargets, ErrUnavailable, ErrPermissionDenied, ErrIDConflict, ErrIDExpired, ErrBusy,
}

// contextErrors lists the errors that a context's Err method can return.
var contextErrors = []error{context.Canceled, context.DeadlineExceeded}

// hiddenInForeignErrors lists the errors that describe one particular run or node. A foreignError
// hides them from errors.Is.
var hiddenInForeignErrors = []error{
	ErrIDConflict, ErrIDExpired, ErrUnknownID, ErrInvalidRecord, ErrStopped, ErrHalted, ErrMinAvailable,
	ErrNodeRefused, ErrOutputMissing, ErrSurvivors, ErrIneligible, ErrBusy, ErrSuperseded,
}

// problemsOf returns the problems of a run as a whole. If an error cut the run short, that error
// comes first.
func problemsOf(caller context.Context, o engine.Outcome) []error {
	if o.Cause == nil {
		return o.Problems
	}
	cause := newTextError(o.Cause.Error(), wrappedErrors(caller, o)...)
	return append([]error{cause}, o.Problems...)
}

// wrappedErrors returns the errors that errors.Is may find in the cause that cut a run short. It
// implements the table at the top of this file.
func wrappedErrors(caller context.Context, o engine.Outcome) []error {
	switch {
	case o.ByStop && errors.Is(o.Cause, ErrSuperseded):
		return []error{ErrStopped, ErrSuperseded}
	case o.ByStop:
		return []error{ErrStopped}
	case !o.Submitted:
		return matchable(caller, export(o.Cause))
	case errors.As(o.Cause, new(foreignError)): // the gate failed after the job was submitted
		return matchable(caller, o.Cause, notStartedErrors...)
	case errors.Is(o.Cause, caller.Err()):
		return endOfContext(caller)
	default:
		return nil
	}
}

// newReadError returns the public error for an operation that only reads from Consul, such as
// Status or Plan, and that failed with err.
func newReadError(caller context.Context, err error) error {
	return newTextError(prefixed(err).Error(), matchable(caller, export(err))...)
}

// matchable returns the errors that a textError should wrap when err ends a call. Through them,
// errors.Is finds everything in err except the errors in hidden.
//
// errors.Is finds context.Canceled or context.DeadlineExceeded only if that is the error of the
// caller's context. Requests and gates have their own deadlines, and the caller must not mistake
// one of those for the end of its context.
func matchable(caller context.Context, err error, hidden ...error) []error {
	hidden = slices.Concat(hidden, contextErrors)
	wrapped := []error{maskedError{err: err, hidden: hidden}}

	if callerErr := caller.Err(); callerErr != nil && errors.Is(err, callerErr) {
		wrapped = append(wrapped, endOfContext(caller)...)
	}
	return wrapped
}

// endOfContext returns the error and the cause of the caller's context, which has ended. Internal
// errors include that cause only as text (see consul.ContextError), so this is where errors.Is gains
// access to it. The cause is masked, so that errors.Is finds none of this package's errors in it.
func endOfContext(caller context.Context) []error {
	cause := maskedError{
		err:    foreignError{err: context.Cause(caller)},
		hidden: slices.Concat(notStartedErrors, contextErrors),
	}
	return []error{caller.Err(), cause}
}

// A maskedError behaves like err, except that errors.Is does not find the errors in hidden. It
// deliberately has no Unwrap method, because errors.Is would use that method to reach them.
type maskedError struct {
	err    error
	hidden []error
}

func (e maskedError) Error() string {
	return e.err.Error()
}

func (e maskedError) Is(target error) bool {
	return !slices.Contains(e.hidden, target) && errors.Is(e.err, target)
}

func (e maskedError) As(target any) bool {
	return errors.As(e.err, target)
}

// A foreignError wraps an error that comes from the user's code: a gate's error, or the cause of a
// context. Such an error may have come from a node or from another run, and then says nothing about
// this run as a whole. So errors.Is finds none of hiddenInForeignErrors in a foreignError, and
// errors.As finds none of this package's error types.
type foreignError struct {
	err error
}

func (e foreignError) Error() string {
	return fmt.Sprint(e.err) // unlike Error, Sprint is safe if err holds a nil pointer
}

func (e foreignError) Is(target error) bool {
	return !slices.Contains(hiddenInForeignErrors, target) && errors.Is(e.err, target)
}

func (e foreignError) As(target any) bool {
	switch target.(type) {
	case **RunError, **NodeError, **OptionError, **BusyError, **SafeguardError, **UnhealthyError:
		return false
	default:
		return errors.As(e.err, target)
	}
}
