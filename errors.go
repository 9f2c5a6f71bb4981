package consulexec

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/consulexec/consulexec/internal/catalog"
	"github.com/consulexec/consulexec/internal/consul"
	"github.com/consulexec/consulexec/internal/idempotency"
	"github.com/consulexec/consulexec/internal/nodes"
)

// If [errors.Is] finds one of these errors in the error of a run, this call has
// started the command on no node and never will. So you can safely call [Run] again, or
// make a new [Exec], as each runs only once. Later errors match none of them: see
// [Result.Submitted].
var (
	// ErrNoTargets means that no node matches and is alive.
	ErrNoTargets = errors.New("no matching node")

	// ErrUnavailable means that Consul could not be reached, had no leader, was
	// overloaded or did not answer.
	ErrUnavailable = consul.ErrUnavailable

	// ErrPermissionDenied means that the token lacks a permission, which the text of
	// the error names, or that Consul does not know the token.
	ErrPermissionDenied = consul.ErrPermissionDenied

	// ErrIDConflict means that the ID of [WithID] belongs to another command, or to other
	// arguments, environment or input.
	ErrIDConflict = idempotency.ErrConflict
)

// ErrStopped means that somebody has called [Stop] for the ID of [WithID]. Nodes may have run
// the command before.
var ErrStopped = idempotency.ErrStopped

// An OptionError says what is wrong with an option or with the command. [New]
// returns it, and so does a run if Consul refuses the expression of [WithFilter].
type OptionError struct {
	// Option is the name of the option, such as "WithPrefix", or "command". If
	// several options do not go together, it is one of them.
	Option string

	// Value is the value of the option as text, such as "99ms", or the part of it
	// that is wrong. It is empty if there is none, and if it may be secret: a
	// command, arguments, environment variables or a token.
	Value string

	// Err says what is wrong.
	Err error

	shown string // what follows the name in the text, such as `("(")`
}

// Error names the option, its value and the problem.
func (e *OptionError) Error() string {
	shown := e.shown
	if shown == "" && e.Value != "" {
		shown = "(" + e.Value + ")"
	}
	return e.Option + shown + ": " + e.Err.Error()
}

// Unwrap returns the field Err.
func (e *OptionError) Unwrap() error { return e.Err }

// shown is the value of an option with its own text for errors.
type shown struct{ value, text string }

// redacted stands for a value that may be secret or very long, and for none.
var redacted shown

// because returns a copy of e with another problem.
func (e *OptionError) because(format string, args ...any) error {
	return &OptionError{e.Option, e.Value, fmt.Errorf(format, args...), e.shown}
}

// badValue returns the error of an option that was given value.
func badValue(option string, value any, problem error) *OptionError {
	text, format := fmt.Sprint(value), "(%v)"
	switch value := value.(type) {
	case nil:
		return &OptionError{Option: option, Err: problem, shown: "(nil)"}
	case shown:
		return &OptionError{Option: option, Value: value.value, Err: problem, shown: value.text}
	case string:
		format = "(%q)"
	case []string:
		text, format = fmt.Sprintf("%q", value), "(%q)"
	}
	return &OptionError{Option: option, Value: text, Err: problem, shown: fmt.Sprintf(format, value)}
}

// prefixed adds "consulexec: " to an error that leaves this package.
func prefixed(err error) error { return fmt.Errorf("consulexec: %w", err) }

// runError is the error of a run: all that went wrong, as a text, and what
// errors.Is may find in it.
type runError struct {
	text string
	is   []error
}

func (e *runError) Error() string   { return e.text }
func (e *runError) Unwrap() []error { return e.is }

// newRunError returns the error of a run in which all this went wrong, or nil if nothing
// did.
func newRunError(parts []string, is ...error) error {
	if parts == nil {
		return nil
	}
	return &runError{text: printable("consulexec: " + strings.Join(parts, "; ")), is: is}
}

var unprintable = regexp.MustCompile(`[\p{Cc}\p{Zl}\p{Zp}]`)

// printable escapes what could begin a line or control a terminal. Errors have
// texts of nodes and servers, which may lie.
func printable(text string) string {
	escape := func(char string) string { return strings.Trim(strconv.Quote(char), `"`) }
	return unprintable.ReplaceAllStringFunc(strings.ToValidUTF8(text, "\ufffd"), escape)
}

// sentinels are the errors that programs look for by errors.Is, by their names in JSON.
var sentinels = map[string]error{
	"no_targets":        ErrNoTargets,
	"unavailable":       ErrUnavailable,
	"permission_denied": ErrPermissionDenied,
	"id_conflict":       ErrIDConflict,
	"stopped":           ErrStopped,
	"canceled":          context.Canceled,
	"deadline_exceeded": context.DeadlineExceeded,
}

// notStartedErrors are those of which each says that no node has run the command.
var notStartedErrors = []error{ErrNoTargets, ErrUnavailable, ErrPermissionDenied, ErrIDConflict}

// downNodesError returns the error of Targets if nodes can't answer. Each has an error of its own,
// which wraps the reason. other is what else went wrong, or nil.
func downNodesError(ctx context.Context, absent []catalog.DownNode, other error) error {
	var texts []string
	var is []error
	for _, a := range absent {
		err := fmt.Errorf("%s: %w", a.Name, a.Reason)
		texts, is = append(texts, err.Error()), append(is, err)
	}
	texts = []string{list(texts, maxList)}
	if other != nil {
		texts, is = append([]string{other.Error()}, texts...), append(is, matchable(ctx, other)...) // which errors.Unwrap does not take for a node's
	}
	return newRunError(texts, is...)
}

// matchable returns what errors.Is may find in the error of a call that ended with err: the error
// of the caller's context, if that was the reason, and what else is in err, except for hidden.
// Requests and gates have deadlines of their own, which are none of the caller's.
func matchable(caller context.Context, err error, hidden ...error) []error {
	is := []error{maskedError{err, append([]error{context.Canceled, context.DeadlineExceeded}, hidden...)}}
	if ended := caller.Err(); ended != nil && errors.Is(err, ended) {
		is = append(is, ended)
	}
	return is
}

// maskedError is an error in which errors.Is does not find what is hidden.
type maskedError struct {
	error
	hidden []error
}

func (e maskedError) Is(target error) bool {
	return !slices.Contains(e.hidden, target) && errors.Is(e.error, target)
}

func (e maskedError) As(target any) bool { return errors.As(e.error, target) }

const (
	maxListed = 10  // how many nodes of a kind an error names
	maxList   = 500 // how many bytes the error has for all of them
	maxReason = 150 // how many bytes it has for one node
)

// list joins texts about nodes, for an error. It has the first one, and as many others
// as there is room for.
func list(texts []string, room int) string {
	var listed strings.Builder
	for i, text := range texts {
		if len(text) > maxReason {
			text = strings.ToValidUTF8(text[:maxReason], "") + "…"
		}
		if i == maxListed || i > 0 && listed.Len()+len(text) > room {
			fmt.Fprintf(&listed, "; and %d more", len(texts)-i)
			break
		}
		if i > 0 {
			listed.WriteString("; ")
		}
		listed.WriteString(text)
	}
	return listed.String()
}

// isOutage reports whether a run has failed for a reason that a new session may mend.
func isOutage(err error) bool {
	return errors.Is(err, ErrUnavailable) || errors.Is(err, consul.ErrSessionLost)
}

// shortfall returns which limits have made a run fail. refused says that a gate
// or Stop has ended it.
func shortfall(set *nodes.Set, refused bool) (reasons []string) {
	switch {
	case !set.Halted() || refused:
	case set.MaxFailures > 0:
		reasons = append(reasons, fmt.Sprintf("stopped by WithMaxFailures(%d)", set.MaxFailures))
	default:
		reasons = append(reasons, "stopped, as all nodes of a batch had failed")
	}
	if exited := set.Count(nodes.Exited); exited < set.MinNodes {
		reasons = append(reasons, fmt.Sprintf("%d exited, fewer than WithMinNodes(%d)", exited, set.MinNodes))
	}
	return reasons
}

// unstopped says on which nodes the command may go on after Stop, if there are any.
func unstopped(set *nodes.Set) []string {
	var names []string
	for _, n := range set.All() {
		if n.MayRun() && n.Reason != nil {
			names = append(names, n.Name+": "+n.Reason.Error())
		} else if n.MayRun() { // the context of Stop has ended
			names = append(names, n.Name)
		}
	}
	if names == nil {
		return nil
	}
	return []string{fmt.Sprintf("%d of %d nodes may still run the command: %s", len(names), len(set.All()), list(names, maxList))}
}

// isNologin reports whether nologin has answered on all nodes, in place of a shell.
func isNologin(set *nodes.Set) bool {
	const words = "This account is currently not available."
	return set.Count(nodes.Exited) > 0 && !slices.ContainsFunc(set.All(), func(n *nodes.Node) bool {
		return n.Phase == nodes.Exited && (n.ExitCode != 1 || strings.TrimSpace(string(n.Head)) != words)
	})
}
