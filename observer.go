package consulexec

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/consulexec/consulexec/internal/engine"
	"github.com/consulexec/consulexec/internal/explain"
	"github.com/consulexec/consulexec/internal/nodes"
)

// An observer implements [engine.Observer]. It converts the engine's reports to public values, and
// passes those values to the user's callbacks and gate.
//
// The callbacks and the gate run inside [engine.Run.Lend]. If one of them blocks, another goroutine
// may change the nodes in the meantime. So the observer must finish building each value before it
// calls Lend.
type observer struct {
	run        *engine.Run
	cfg        *config
	log        *slog.Logger
	callbacks  listener
	loop       listener // the loop over Exec.Events, or nil
	resultOf   func(engine.Outcome) *Result
	acceptance *acceptance

	warnings  []Event         // from queueWarning, and not yet emitted
	hasResult map[string]bool // the nodes whose EventNodeResult has been emitted
	result    *Result         // nil until the last callback has returned
}

func (o *observer) Targets(names []string, plan *engine.Plan) {
	event := Event{Type: EventTargets, Nodes: names}
	if plan != nil {
		event.Plan = newPlan(plan, o.cfg.Settings)
	}
	o.emit(event)
}

func (o *observer) Accepted() {
	closeOnce(o.acceptance.accepted)
}

func (o *observer) LockWait(holder string) {
	closeOnce(o.acceptance.queued)
	o.emit(Event{Type: EventLockWait, Holder: holder})
}

func (o *observer) Warning(node, text string) {
	o.emit(Event{Type: EventWarning, Node: node, Err: newTextError(text)})
}

func (o *observer) Submitted() {
	o.emit(Event{Type: EventSubmit})
}

func (o *observer) Report(report nodes.Report) {
	switch report.Kind {
	case nodes.BatchStarted:
		o.emitBatch(report.Batch, report.Progress)
	case nodes.WaitsForHealth:
		o.emitHealthWait(report.Wait)
	case nodes.FoundUnhealthy:
		o.emitUnhealthy(report.Node)
	default:
		o.emitProgress(report)
	}
}

func (o *observer) NodeResult(n *nodes.Node) {
	o.emitNodeResult(nodeResult(n, o.cfg.Settings))
}

// Gate asks the user's gate to approve the next batch. The gate receives copies, so it may modify
// its arguments.
func (o *observer) Gate(
	ctx context.Context, next []string, progress nodes.Progress, outcome engine.Outcome,
) error {
	soFar := o.resultOf(outcome)
	for i, n := range soFar.Nodes {
		soFar.Nodes[i] = n.clone()
	}

	o.emit(Event{
		Type:    EventApprovalWait,
		Nodes:   slices.Clone(next),
		Batch:   progress.Batch,
		Batches: progress.Batches,
	})
	if err := ctx.Err(); err != nil {
		return err // a callback may have cancelled the context during EventApprovalWait
	}

	var err error
	o.run.Lend(func() { err = o.cfg.gate(ctx, next, soFar) })
	if err != nil {
		return foreignError{err: err}
	}
	return nil
}

// Ended emits EventNodeResult for each node whose result was not final until now, and then emits
// the event for OnDone or OnError.
func (o *observer) Ended(outcome engine.Outcome) {
	result := o.resultOf(outcome)
	for _, n := range result.Nodes {
		if !o.hasResult[n.Node] {
			o.emitNodeResult(n)
		}
	}

	o.log.Debug("ended", "done", result.Done, "error", result.err)
	if exitCodesTellAll(result) {
		o.emit(Event{Type: eventDone})
	} else {
		o.emit(Event{Type: eventError, Err: result.err})
	}
	o.result = result
}

// exitCodesTellAll reports whether the exit codes passed to [OnExit] reveal everything that went
// wrong in the run. If they do not, the run must end with [OnError]. A program that uses only the
// original callbacks, those of the Perl module on which this package is based, has no other way to
// learn of the problem.
func exitCodesTellAll(result *Result) bool {
	// A run that was cut short also returns here, because the cause is listed as its first problem.
	var runErr *RunError
	if errors.As(result.err, &runErr) && len(runErr.Problems) > 0 {
		return false
	}

	hasOtherError := func(n NodeResult) bool { return n.Err != nil && !hasOnlyFailed(n) }
	return !slices.ContainsFunc(result.Nodes, hasOtherError)
}

// finalResult returns the Result of the run, even if a callback has panicked.
func (o *observer) finalResult() *Result {
	if o.result == nil {
		return o.resultOf(o.run.Outcome())
	}
	return o.result
}

// emit sends an event to the callbacks and the loop, followed by any warnings that the event causes.
func (o *observer) emit(event Event) {
	event.Time = time.Now()
	o.run.Lend(func() {
		o.callbacks(event)
		if o.loop != nil {
			o.loop(event)
		}
	})

	warnings := o.warnings
	o.warnings = nil
	for _, warning := range warnings {
		o.emit(warning)
	}
}

// queueWarning logs a warning, which emit sends once every listener has received the current event.
func (o *observer) queueWarning(node, text string, wrapped ...error) {
	o.log.Warn(explain.Printable(text))
	warning := Event{Type: EventWarning, Node: node, Err: newTextError(text, wrapped...)}
	o.warnings = append(o.warnings, warning)
}

func (o *observer) emitBatch(names []string, progress nodes.Progress) {
	o.log.Debug("batch", "number", progress.Batch, "nodes", len(names))
	o.emit(Event{Type: EventBatch, Batch: progress.Batch, Batches: progress.Batches, Nodes: names})
}

// emitProgress logs and emits the event for a report about the command on one node.
func (o *observer) emitProgress(report nodes.Report) {
	event, ok := o.eventOf(report)
	if !ok {
		return
	}

	if event.State == "" {
		o.log.Debug(words(event.Type), "node", event.Node, "bytes", len(event.Output))
	} else {
		o.log.Debug(words(event.Type),
			"node", event.Node, "code", report.Node.ExitCode, "reason", event.Err)
	}
	if event.Type == EventExit {
		o.warnOfEarlierLimit(report.Node)
	}
	o.emit(event)
}

// warnOfEarlierLimit queues a warning if the output of a node is cut by a limit that another call
// with the ID chose. This caller would otherwise take the output for complete.
func (o *observer) warnOfEarlierLimit(n *nodes.Node) {
	limit := n.Output.NodeLimit
	if limit == 0 || limit == o.cfg.Spec.MaxOutput {
		return
	}

	text := fmt.Sprintf("the output of %s is truncated to %d bytes, because ", n.Name, limit) +
		o.cfg.Style.Text("the call that started the command used %s", "WithMaxOutput")
	cause := &OptionError{Option: "WithMaxOutput", Value: fmt.Sprint(limit), Err: errors.New(text)}
	o.queueWarning(n.Name, text, cause)
}

func (o *observer) emitNodeResult(n NodeResult) {
	o.hasResult[n.Node] = true
	o.emit(Event{
		Type:     EventNodeResult,
		Node:     n.Node,
		State:    n.State,
		ExitCode: n.ExitCode,
		TimedOut: n.TimedOut,
		Stderr:   n.Stderr,
		Err:      n.Err,
		Replayed: n.Replayed,
		result:   &n,
	})
}

func (o *observer) emitHealthWait(wait nodes.WaitReport) {
	// Copy the names, because the nodes.Set still uses the slice, and a loop over Exec.Events may
	// modify the event that it receives.
	event := Event{Type: EventHealthWait, Nodes: slices.Clone(wait.Nodes), Until: wait.Until}
	if wait.Check != nil {
		event.Node = wait.Nodes[0]
		event.Err = newUnhealthyError(event.Node, wait.Check)
	}

	o.log.Debug(words(event.Type), "nodes", len(event.Nodes), "node", event.Node, "reason", event.Err)
	o.emit(event)
}

func (o *observer) emitUnhealthy(n *nodes.Node) {
	event := Event{
		Type:  EventUnhealthy,
		Node:  n.Name,
		State: State(n.State()),
		Err:   newUnhealthyError(n.Name, n.Verdict.Check),
	}
	o.log.Debug(words(event.Type), "node", event.Node, "reason", event.Err)
	o.emit(event)
}

// eventOf returns the event for a report about one node, or false if the report produces no event.
func (o *observer) eventOf(report nodes.Report) (Event, bool) {
	n := report.Node
	event := Event{Node: n.Name, Replayed: n.Replayed(), Output: report.Output}

	switch {
	case report.Kind == nodes.Acked:
		event.Type = EventAck
		event.Replayed = n.AckReplayed()
	case report.Kind == nodes.Heartbeat:
		event.Type = EventHeartbeat
	case report.Kind == nodes.Printed:
		event.Type = EventOutput
	case n.Phase == nodes.Exited:
		event.Type = EventExit
		event.State = State(n.State())
		event.ExitCode = n.ExitCode
		event.TimedOut = n.TimedOut
		event.Stderr = n.Output.Stderr

		// The node may be unverified merely because its wait for health is still to come. That
		// alone is not an error.
		if event.State != StateUnverified || n.Problems() != nil {
			event.Err = newNodeError(n, o.cfg.Settings)
		}
	case n.Phase == nodes.Killed:
		return Event{}, false // EventNodeResult reports the kill
	default:
		event.Type = EventGiveUp
		event.State = State(n.State())
		event.ExitCode = n.ExitCode
		event.Err = newNodeError(n, o.cfg.Settings)
	}
	return event, true
}
