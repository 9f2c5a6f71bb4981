package consulexec

import (
	"errors"
	"strings"

	"github.com/consulexec/consulexec/internal/explain"
	"github.com/consulexec/consulexec/internal/nodes"
	"github.com/consulexec/consulexec/internal/optionname"
	"github.com/consulexec/consulexec/internal/recordsync"
)

// This file converts the errors of the internal packages to the public errors in errors.go.

// A textError separates an error's message from the errors that it wraps. The message describes
// everything that went wrong, but wrapped contains only the errors that the caller may rely on. See
// mask.go.
type textError struct {
	text    string
	wrapped []error
}

func (e *textError) Error() string   { return e.text }
func (e *textError) Unwrap() []error { return e.wrapped }

// newTextError returns a textError whose message is a printable form of text.
func newTextError(text string, wrapped ...error) error {
	return &textError{text: explain.Printable(text), wrapped: wrapped}
}

// export converts an internal error for the caller, and keeps its message. If err has an internal
// type that corresponds to a public type, or wraps such an error, errors.As finds the public type
// in the result. Otherwise export returns err. Every error that may contain such an internal type
// must pass through export before the caller sees it.
//
// export follows the chain with errors.Unwrap, because errors.As would also look inside a
// maskedError or a foreignError.
func export(err error) error {
	if public := publicForm(err); public != nil {
		return public
	}
	for inner := errors.Unwrap(err); inner != nil; inner = errors.Unwrap(inner) {
		if public := publicForm(inner); public != nil {
			return newTextError(err.Error(), public, err)
		}
	}
	return err
}

// publicForm returns the public counterpart of err, or nil if err's type has none. It does not look
// at the errors that err wraps.
func publicForm(err error) error {
	switch err := err.(type) { //nolint:errorlint // export unwraps it
	case *optionname.Error:
		return &OptionError{Option: err.Call.Name, Value: err.Call.Value, Err: err.Err, call: err.Call.Text}
	case *recordsync.ConflictError:
		return newTextError(err.Error(), &SafeguardError{Missing: optionValues(err.Missing)})
	case *recordsync.BusyError:
		return newTextError(err.Error(), &BusyError{ID: err.ID})
	case *explain.Problem:
		public := &textError{text: err.Error()}
		if err.Halt != nodes.NotHalted {
			public.wrapped = []error{ErrHalted}
		}
		if err.Halt == nodes.HaltedByFloor {
			public.wrapped = append(public.wrapped, ErrMinAvailable)
		}
		if n := err.Unhealthy; n != nil {
			public.wrapped = append(public.wrapped, newUnhealthyError(n.Name, n.Verdict.Check))
		}
		return public
	default:
		return nil
	}
}

// newRunError returns the error of a run, or nil if nothing went wrong. The message lists the
// problems of the run as a whole, followed by the summary of the nodes. unhealthy and failure may
// be nil; RunError.Unwrap and RunError.As expose them to errors.As.
func newRunError(problems []error, summary []string, unhealthy *UnhealthyError, failure *NodeError) error {
	var texts []string
	var wrapped []error
	for _, problem := range problems {
		wrapped = append(wrapped, export(problem))
		texts = append(texts, problem.Error())
	}
	texts = append(texts, summary...)

	if len(texts) == 0 {
		return nil
	}
	text := explain.Printable("consulexec: " + strings.Join(texts, "; "))
	return &RunError{Problems: wrapped, text: text, unhealthy: unhealthy, failure: failure}
}

// joinPrefixed converts errs to their public forms and joins them, one per line, each with the
// prefix "consulexec: ".
func joinPrefixed(errs []error) error {
	all := make([]error, len(errs))
	for i, err := range errs {
		all[i] = prefixed(export(err))
	}
	return errors.Join(all...)
}
