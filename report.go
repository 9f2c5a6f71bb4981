package consulexec

import (
	"errors"
	"log/slog"
	"slices"
	"time"

	"github.com/consulexec/consulexec/internal/consul"
	"github.com/consulexec/consulexec/internal/explain"
	"github.com/consulexec/consulexec/internal/nodes"
)

// A reporter turns what has happened to the nodes into events, in the order that the callbacks
// promise: the targets, then OnSubmit, then the nodes.
type reporter struct {
	listen   listener
	log      *slog.Logger
	nodes    *nodes.Set
	cfg      *config
	watchdog watchdog

	targets     *Event    // the EventTargets that is not reported yet, or nil
	numBatches  int       // that were reported
	submittedAt time.Time // when OnSubmit returned, or zero
}

// setTargets sets the nodes of EventTargets, which precedes the next event.
func (p *reporter) setTargets(names []string) {
	p.targets = &Event{Type: EventTargets, Nodes: names}
}

// hasSubmitted reports whether OnSubmit has been called.
func (p *reporter) hasSubmitted() bool {
	return !p.submittedAt.IsZero()
}

// submit calls OnSubmit, unless that has happened.
func (p *reporter) submit() {
	p.flushTargets()
	if p.hasSubmitted() {
		return
	}
	p.emit(Event{Type: EventSubmit})
	p.submittedAt = time.Now()
}

// flush reports all that is new. Before submit, the events of nodes stay queued.
func (p *reporter) flush() {
	p.flushTargets()
	if p.hasSubmitted() {
		p.flushNodes()
	}
}

func (p *reporter) flushTargets() {
	event := p.targets
	if event == nil {
		return
	}
	p.targets = nil // first, because a callback may panic
	p.reportOutlook()
	p.emit(*event)
}

// reportOutlook calls the callbacks of OnOutlook.
func (p *reporter) reportOutlook() {
	for _, callback := range p.cfg.onOutlook {
		outlook := Outlook(p.nodes.Outlook())
		p.watchdog.call(func() { callback(outlook) })
	}
}

// flushNodes reports what has happened to nodes, even before submit.
func (p *reporter) flushNodes() {
	for report := range p.nodes.Reports {
		switch report.Kind {
		case nodes.BatchStarted:
			p.emitBatch(report.Batch)
		case nodes.WaitsForHealth:
			p.emitHealthWait(report.Wait)
		case nodes.FoundUnhealthy:
			p.emitUnhealthy(report.Node)
		default:
			p.emitProgress(report)
		}
	}
}

// emitProgress reports how the command is doing on a node, unless the report is out of date.
func (p *reporter) emitProgress(report nodes.Report) {
	event, ok := p.eventOf(report)
	if !ok {
		return
	}

	if event.State == 0 {
		p.log.Debug(event.Type.String(), "node", event.Node, "bytes", len(event.Output))
	} else {
		p.log.Debug(event.Type.String(),
			"node", event.Node, "code", report.Node.ExitCode, "reason", event.Err)
	}
	p.emit(event)
}

func (p *reporter) emitHealthWait(wait nodes.WaitReport) {
	// The set keeps the names, and a loop over the events may change those that it gets.
	event := Event{Type: EventHealthWait, Nodes: slices.Clone(wait.Nodes), Until: wait.Until}
	if wait.Check != nil {
		event.Node = wait.Nodes[0]
		event.Err = newUnhealthyError(event.Node, wait.Check)
	}

	p.log.Debug(event.Type.String(), "nodes", len(event.Nodes), "node", event.Node, "reason", event.Err)
	p.emit(event)
}

func (p *reporter) emitUnhealthy(n *nodes.Node) {
	event := Event{Type: EventUnhealthy, Node: n.Name, Err: newUnhealthyError(n.Name, n.Unhealthy)}
	p.log.Debug(event.Type.String(), "node", event.Node, "reason", event.Err)
	p.emit(event)
}

// emitBatch reports the beginning of a batch, unless the run has ended before its first event.
func (p *reporter) emitBatch(names []string) {
	if !p.hasSubmitted() {
		return
	}
	p.numBatches++
	p.log.Debug("batch", "number", p.numBatches, "nodes", len(names))
	p.reportOutlook()
	p.emit(Event{Type: EventBatch, Batch: p.numBatches, Nodes: names})
}

// eventOf returns the event for a report, or false if the report is out of date.
func (p *reporter) eventOf(report nodes.Report) (Event, bool) {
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
		event.State = StateExited
		event.Err = newNodeError(n, p.cfg.Settings)
		event.ExitCode = n.ExitCode
		event.TimedOut = n.TimedOut
		event.Stderr = n.Output.Stderr
	case n.Phase == nodes.Killed, n.Phase == nodes.Running:
		return Event{}, false // it was lost, but the kill job has reached it since
	default:
		event.Type = EventLost
		event.State = stateOf(n)
		event.Err = newNodeError(n, p.cfg.Settings)
	}
	return event, true
}

// emit sends an event to the listener.
func (p *reporter) emit(event Event) {
	event.Time = time.Now()
	p.watchdog.call(func() { p.listen(event) })
}

// flushAll calls the callbacks for all that is new. Unlike notify, it does not wait for OnSubmit,
// because nodes can be down in a run that has submitted nothing.
func (r *run) flushAll() {
	if r.nodes.Submitted() {
		r.reporter.submit()
	}
	r.reporter.flush()
	r.reporter.flushNodes()
}

// reportEnd calls the remaining callbacks, and returns the Result. err is what ended the run.
func (r *run) reportEnd(err error) *Result {
	r.flushAll()

	result := r.result(err)
	r.client.Log.Debug("ended", "done", result.Done, "error", result.err)
	if result.Done {
		r.reporter.emit(Event{Type: eventDone})
	} else {
		r.reporter.emit(Event{Type: eventError, Err: result.err})
	}
	return result
}

// partialResult returns what is known of the run and of some of its nodes, without an error.
func (r *run) partialResult(of []*nodes.Node) *Result {
	return &Result{
		ID:         r.id,
		Datacenter: r.cfg.Datacenter,
		Started:    r.startedAt,
		Nodes:      nodeResults(r.nodes, of, r.cfg.Settings),
		ran:        true,
	}
}

// result returns the final Result. cause is what ended the run, or nil if it came to its own end.
func (r *run) result(cause error) *Result {
	result := r.partialResult(r.nodes.Members())
	result.Done = cause == nil
	result.Replayed = result.Done && r.recorder != nil && r.recorder.IsReplayed() && len(r.nodes.Unhealthy()) == 0
	result.Ended = time.Now()
	result.Submitted = r.nodes.Submitted()

	switch r.task {
	case taskCommand:
		result.Retryable = r.isRetryable(cause)
		problems := append(r.problemsOf(cause), r.facts().Problems(result.Done)...)
		result.err = newNodesError(problems, result.Nodes)
	case taskStop:
		if errors.Is(cause, ErrStopped) {
			cause = nil // the stop cuts every call short, but this one has asked for it
		}
		problems := append(r.problemsOf(cause), r.typos...)
		result.err = newRunError(problems, explain.Unstopped(r.cfg.Style, r.nodes.All()), nil)
	case taskRead:
		result.Submitted = false
		result.err = newNodesError(append(r.problemsOf(cause), r.typos...), result.Nodes)
	}
	return result
}

// problemsOf returns the problems of a run that cause has cut short, or nil if cause is nil.
func (r *run) problemsOf(cause error) []error {
	if cause == nil {
		return nil
	}

	problems := []error{newTextError(cause.Error(), r.wrappedErrors(cause)...)}
	if r.killErr != nil {
		problems = append(problems, newTextError("commands may still be running: "+r.killErr.Error()))
	}
	return problems
}

// isRetryable returns Result.Retryable for a run that has ended because of cause.
func (r *run) isRetryable(cause error) bool {
	if r.recorder == nil || r.veto != nil {
		return false
	}
	if cause == nil || errors.Is(cause, ErrNoTargets) {
		return r.nodes.Limits().Retryable
	}
	return r.ctx.Err() == nil && isOutage(cause)
}

// wrappedErrors returns what errors.Is may find in the error of a run that has ended because of
// cause. Once an event has gone out, it must find none of the errors which promise that no node
// has run the command.
func (r *run) wrappedErrors(cause error) []error {
	switch {
	case r.isVeto(cause) && r.isStopped():
		return []error{ErrStopped}
	case r.isVeto(cause) && r.nodes.Submitted():
		hidden := slices.Concat(hiddenInGateErrors, notStartedErrors)
		return matchable(r.ctx, cause, hidden...)
	case r.isVeto(cause):
		return matchable(r.ctx, cause, hiddenInGateErrors...)
	case !r.nodes.Submitted(), r.task == taskRead:
		return matchable(r.ctx, cause)
	case errors.Is(cause, r.ctx.Err()):
		return matchable(r.ctx, consul.ContextError(r.ctx), notStartedErrors...)
	default:
		return nil
	}
}

// facts returns what the problems of the run follow from.
func (r *run) facts() explain.Run {
	return explain.Run{
		Settings:     r.cfg.Settings,
		Nodes:        r.nodes,
		Vetoed:       r.veto != nil,
		DiscoveryErr: r.discoveryErr,
		EventErr:     r.jobs.queue.Unconfirmed(),
	}
}
