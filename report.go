package consulexec

import (
	"log/slog"
	"time"

	"github.com/consulexec/consulexec/internal/nodes"
)

// A reporter turns what has happened to the nodes into events, in the order that
// the callbacks promise.
type reporter struct {
	listen  listener
	log     *slog.Logger
	nodes   *nodes.Set
	timeout time.Duration // of the command
	relief  watchdog

	targets   *Event    // the EventTargets that is not reported yet, or nil
	submitted time.Time // when OnSubmit returned, or zero
}

// emit sends an event to the listener.
func (p *reporter) emit(e Event) {
	e.Time = time.Now()
	p.relief.call(func() { p.listen(e) })
}

// report reports all that is new. Nothing of the nodes comes before OnSubmit,
// which is due if submit is true.
func (p *reporter) report(submit bool) {
	if event := p.targets; event != nil {
		p.targets = nil
		p.emit(*event)
	}
	if p.submitted.IsZero() && submit {
		p.emit(Event{Type: EventSubmit})
		p.submitted = time.Now()
	}
	if !p.submitted.IsZero() {
		p.reportNodes()
	}
}

// reportNodes reports what has happened to nodes.
func (p *reporter) reportNodes() {
	for news := range p.nodes.Reports {
		n := news.Node
		e := Event{Node: n.Name, Replayed: n.Replayed(), Output: news.Output}
		switch {
		case news.Kind == nodes.Acked:
			e.Type = EventAck
		case news.Kind == nodes.Heartbeat:
			e.Type = EventHeartbeat
		case news.Kind == nodes.Printed:
			e.Type = EventOutput
		case n.Phase == nodes.Exited:
			e.Type, e.State, e.Err, e.ExitCode, e.Stderr = EventExit, StateExited, nodeError(n, p.timeout), n.ExitCode, n.Stderr
		case n.Phase == nodes.Killed, n.Phase == nodes.Running:
			continue // it was lost before
		default:
			e.Type, e.State, e.Err = EventLost, states[n.Phase], nodeError(n, p.timeout)
		}
		if e.State != 0 {
			p.log.Debug(e.Type.String(), "node", n.Name, "code", n.ExitCode, "reason", e.Err)
		} else {
			p.log.Debug(e.Type.String(), "node", n.Name, "bytes", len(e.Output))
		}
		p.emit(e)
	}
}
