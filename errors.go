package consulexec

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/consulexec/consulexec/internal/catalog"
	"github.com/consulexec/consulexec/internal/claims"
	"github.com/consulexec/consulexec/internal/consul"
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

	// ErrIDTaken means that the ID of [WithID] belongs to another command, or to other
	// arguments, environment or input.
	ErrIDTaken = claims.ErrTaken
)

// ErrStopped means that somebody has called [Stop] for the ID of [WithID]. Nodes may have run
// the command before.
var ErrStopped = errors.New("stopped")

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
	return &runError{text: strings.ToValidUTF8("consulexec: "+strings.Join(parts, "; "), "\ufffd"), is: is}
}

// variables are the errors that programs look for by errors.Is, by their names in JSON.
var variables = map[string]error{
	"no_targets":        ErrNoTargets,
	"unavailable":       ErrUnavailable,
	"permission_denied": ErrPermissionDenied,
	"id_taken":          ErrIDTaken,
	"stopped":           ErrStopped,
	"canceled":          context.Canceled,
	"deadline_exceeded": context.DeadlineExceeded,
}

// notBegun are those of which each says that no node has run the command.
var notBegun = []error{ErrNoTargets, ErrUnavailable, ErrPermissionDenied, ErrIDTaken}

// failure returns the error of a run with these nodes, or nil if each exited with
// status 0. ended is what ended the run, or nil if it came to its own end.
func (r *run) failure(ended error, results []NodeResult) error {
	var parts []string
	var is []error
	if ended != nil && !(r.stops && ended == r.refusal) {
		parts = append(parts, ended.Error())
		if err := r.caller.Err(); !r.nodes.Sent() {
			is = kinds(r.caller, ended)
		} else if ended == r.refusal && r.isStopped() {
			is = []error{ErrStopped}
		} else if ended == r.refusal {
			is = kinds(r.caller, ended, append(notBegun, ErrStopped)...)
		} else if err != nil && errors.Is(ended, err) {
			is = kinds(r.caller, consul.ContextError(r.caller), notBegun...)
		}
	}
	if r.stops {
		return r.unstopped(parts, is)
	}
	if r.done && len(results) == 0 {
		part := fmt.Sprintf("no node has answered (%s)", r.selection())
		if r.unsent != nil {
			part += ": " + r.unsent.Error()
		}
		parts = append(parts, part)
	}
	parts = append(parts, r.shortfall()...)
	if r.hidden != nil && r.nodes.Sent() && (!r.nodes.Known() || r.nodes.Strangers() != nil) {
		parts = append(parts, r.hidden.Error())
	}
	parts = append(parts, summary(results)...)
	if r.done {
		parts = append(parts, r.hints(results)...)
	}
	return newRunError(parts, is...)
}

// absences returns the error of Targets if nodes can't answer. Each has an error of its own,
// which wraps the reason. other is what else went wrong, or nil.
func absences(ctx context.Context, absent []catalog.Absence, other error) error {
	var texts []string
	var is []error
	for _, a := range absent {
		err := fmt.Errorf("%s: %w", a.Name, a.Reason)
		texts, is = append(texts, err.Error()), append(is, err)
	}
	texts = []string{list(texts, maxList)}
	if other != nil {
		texts, is = append([]string{other.Error()}, texts...), append(is, kinds(ctx, other)...) // which errors.Unwrap does not take for a node's
	}
	return newRunError(texts, is...)
}

// unstopped returns the error of Stop, or nil if no command goes on.
func (r *run) unstopped(parts []string, is []error) error {
	var names []string
	for _, n := range r.nodes.All() {
		if !n.MayRun() {
			continue
		}
		name := n.Name
		if n.Reason != nil { // or the context of Stop has ended
			name += ": " + n.Reason.Error()
		}
		names = append(names, name)
	}
	if names != nil {
		parts = append(parts, fmt.Sprintf("%d of %d nodes may still run the command: %s", len(names), len(r.nodes.All()), list(names, maxList)))
	}
	return newRunError(parts, is...)
}

// shortfall returns why a run has failed, apart from what its nodes report.
func (r *run) shortfall() (reasons []string) {
	switch {
	case !r.nodes.Cut() || r.refusal != nil:
	case r.maxFailures > 0:
		reasons = append(reasons, fmt.Sprintf("stopped by WithMaxFailures(%d)", r.maxFailures))
	default:
		reasons = append(reasons, "stopped, as all nodes of a batch had failed")
	}
	if exited := r.nodes.Count(nodes.Exited); exited < r.minNodes {
		reasons = append(reasons, fmt.Sprintf("%d exited, fewer than WithMinNodes(%d)", exited, r.minNodes))
	}
	return reasons
}

// kinds returns what errors.Is may find in the error of a call that ended with err: the error
// of the caller's context, if that was the reason, and what else is in err, except for hidden.
// Requests and gates have deadlines of their own, which are none of the caller's.
func kinds(caller context.Context, err error, hidden ...error) []error {
	is := []error{veiled{err, append([]error{context.Canceled, context.DeadlineExceeded}, hidden...)}}
	if ended := caller.Err(); ended != nil && errors.Is(err, ended) {
		is = append(is, ended)
	}
	return is
}

// veiled is an error in which errors.Is does not find what is hidden.
type veiled struct {
	error
	hidden []error
}

func (e veiled) Is(target error) bool {
	return !slices.Contains(e.hidden, target) && errors.Is(e.error, target)
}

func (e veiled) As(target any) bool { return errors.As(e.error, target) }

// stillRunning begins the Err of a node whose command had not ended.
const stillRunning = "still running"

// isDown reports whether the node was down, so that it could not take the job.
func isDown(n NodeResult) bool {
	return n.State == StateNoResponse && n.Err != nil && strings.HasSuffix(n.Err.Error(), "("+catalog.ErrDown.Error()+")")
}

// summary says what became of the nodes that did not succeed: first those on which the command
// has failed.
func summary(nodes []NodeResult) (parts []string) {
	var failed, silent, running []string
	said := make(map[string]string) // the first node with each reason of silence
	down, killed, skipped := 0, 0, 0
	for _, n := range nodes {
		switch {
		case n.Err == nil:
		case isDown(n):
			down++
		case n.State == StateRunning:
			running = append(running, n.Node+strings.TrimPrefix(n.Err.Error(), stillRunning))
		case n.State == StateKilled:
			killed++
		case n.State == StateSkipped:
			skipped++
		case n.State == StateExited:
			failed = append(failed, n.Node+": "+n.Err.Error())
		case said[n.Err.Error()] != "":
			silent = append(silent, fmt.Sprintf("%s: %v (as %s)", n.Node, n.State, said[n.Err.Error()]))
		default:
			silent = append(silent, n.Node+": "+n.Err.Error())
			said[n.Err.Error()] = n.Node
		}
	}
	failed = append(failed, silent...)
	add := func(count int, format, list string) {
		if count > 0 {
			parts = append(parts, fmt.Sprintf(format, fmt.Sprintf("%d of %d nodes", count, len(nodes)))+list)
		}
	}
	listed := list(failed, maxList)
	add(len(failed), "%s failed: ", listed)
	add(len(running), "%s may still run the command: ", list(running, maxList-len(listed)))
	add(killed, "the command was ended on %s", "")
	add(skipped, "%s skipped", "")
	if down > 0 {
		parts = append(parts, sayDown(down, len(nodes), parts != nil))
	}
	return parts
}

// sayDown says how many nodes are down. after says that the number of all nodes was named before.
func sayDown(down, all int, after bool) string {
	text, are, them := fmt.Sprint(down), "are", "them"
	if !after {
		text = fmt.Sprintf("%d of %d nodes", down, all)
	}
	if down == 1 {
		are, them = "is", "it"
	}
	text += " " + are + " down"
	if down < all {
		text += fmt.Sprintf(" (WithoutDown leaves %s out)", them)
	}
	return text
}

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

// nologinWords are all that nologin prints, instead of running a command. It exits with 1.
const nologinWords = "This account is currently not available."

// hints names the most likely reason if all nodes have failed in the same way.
func (r *run) hints(results []NodeResult) []string {
	refused := r.job.ByAgentShell() && r.nodes.Count(nodes.Exited) > 0
	for _, n := range r.nodes.All() {
		refused = refused && (n.Phase != nodes.Exited || n.ExitCode == 1 && strings.TrimSpace(n.Head) == nologinWords)
	}
	switch {
	case len(results) == 0 && r.nodes.Sent():
		return []string{fmt.Sprintf("most likely disable_remote_exec is true on all agents, or their tokens lack key:write on %q", r.prefix)}
	case refused:
		return []string{"the agents' $SHELL is nologin: see WithShell"}
	}
	return nil
}
