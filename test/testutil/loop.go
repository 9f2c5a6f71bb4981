package testutil

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/consulexec/consulexec"
)

// Loop ranges over the events of a run, compares each with the callbacks, and
// makes all checks at the end. Body, if not nil, gets each event; it leaves the
// loop by returning false. The error is that of Run.
func (r *Recorder) Loop(ctx context.Context, command string, body func(consulexec.Event) bool, options ...consulexec.Option) (*consulexec.Result, error) {
	r.tb.Helper()
	e := r.New(command, options...)
	output := make(map[string][]byte)
	var events []string // those that callbacks get, too
	var last time.Time
	left := false
	for event := range e.Events(ctx) {
		if nobody := event.State == consulexec.StateNoResponse && r.Targets == nil; (event.Type == consulexec.EventTargets) != last.IsZero() && !nobody {
			r.tb.Errorf("%s after events %v", EventCall(event), events)
		}
		switch event.Type {
		case consulexec.EventTargets:
			r.Targets = event.Nodes
		case consulexec.EventHeartbeat:
		default:
			events = append(events, EventCall(event))
		}
		if len(events) != len(r.Calls) { // they are compared at the end
			r.tb.Errorf("events %v after callbacks %v", events, r.Calls)
		}
		r.checkEvent(event, last)
		last = event.Time
		output[event.Node] = append(output[event.Node], event.Output...)
		if body != nil && !body(event) {
			left = true
			break
		}
	}
	result, err := r.Check(e)
	if on := goroutine(); on != r.goroutine {
		r.tb.Errorf("callbacks are on %s, the loop is on %s", r.goroutine, on)
	}
	calls := r.Calls[:len(r.Calls)-1] // without done or error
	if left {
		calls = calls[:min(len(calls), len(events))]
	}
	if !slices.Equal(events, calls) {
		r.tb.Errorf("events %v, callbacks %v", events, calls)
	}
	if left {
		return result, err
	}
	for _, n := range result.Nodes {
		if !bytes.Equal(output[n.Node], r.Output[n.Node]) {
			r.tb.Errorf("%s: output %q in the loop, %q in callbacks", n.Node, output[n.Node], r.Output[n.Node])
		}
	}
	return result, err
}

// checkEvent checks the fields of an event. Last is the time of the one before.
func (r *Recorder) checkEvent(event consulexec.Event, last time.Time) {
	r.tb.Helper()
	if event.Type != consulexec.EventTargets && event.Nodes != nil {
		r.tb.Errorf("%s with nodes %q", EventCall(event), event.Nodes)
	}
	if (event.Type == consulexec.EventOutput) != (event.Output != nil) {
		r.tb.Errorf("%s with output %q", EventCall(event), event.Output)
	}
	want := consulexec.State(0)
	switch event.Type {
	case consulexec.EventExit:
		want = consulexec.StateExited
	case consulexec.EventLost:
		want = consulexec.StateLost
		if strings.HasPrefix(event.Err.Error(), "no response") {
			want = consulexec.StateNoResponse
		}
	}
	if event.State != want {
		r.tb.Errorf("%s with state %v, want %v", EventCall(event), event.State, want)
	}
	if failed := event.Type == consulexec.EventLost || event.ExitCode != 0; failed != (event.Err != nil) {
		r.tb.Errorf("%s with error %v", EventCall(event), event.Err)
	}
	if event.Time.IsZero() || event.Time.Before(last) || time.Now().Before(event.Time) {
		r.tb.Errorf("%s at %v, the event before it at %v, now it is %v", EventCall(event), event.Time, last, time.Now())
	}
}

// EventCall returns the call that a recorder has for an event.
func EventCall(event consulexec.Event) string {
	switch {
	case event.Type == consulexec.EventExit:
		return fmt.Sprintf("exit %s %d", event.Node, event.ExitCode)
	case event.State == consulexec.StateNoResponse:
		return "no-response " + event.Node
	}
	return strings.TrimSpace(event.Type.String() + " " + event.Node)
}
