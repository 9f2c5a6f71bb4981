package consulexec

import (
	"bytes"
	"encoding/json"
	"maps"
	"slices"
	"time"
)

// An EventType says what an [Event] reports.
type EventType int

const (
	// EventTargets comes first, once. Nodes has the names of the expected nodes, in
	// the order in which they get the job. It is nil if the run does not know its
	// nodes. By then, these nodes may already have the job. There is no such event
	// if no node matches and is alive.
	EventTargets EventType = iota + 1

	// EventSubmit says that the job is on its way to the nodes. See [OnSubmit].
	EventSubmit

	// EventAck says that Node has taken the job. See [OnAck].
	EventAck

	// EventOutput has a piece of Node's output. See [OnOutput].
	EventOutput

	// EventHeartbeat says that the command still runs on Node but has printed
	// nothing for a while. See [WithHeartbeat].
	EventHeartbeat

	// EventExit says that the command has exited on Node with ExitCode. See
	// [OnExit].
	EventExit

	// EventLost says that Node did not take the job, or did not report how the
	// command ended. State says which. See [OnLost].
	EventLost
)

// Events that only callbacks see.
const (
	eventLine  EventType = -1 - iota // Output is a line
	eventDone                        // the run came to its own end
	eventError                       // the run ended early, with Err
)

var eventNames = names[EventType]{
	EventTargets:   "targets",
	EventSubmit:    "submit",
	EventAck:       "ack",
	EventOutput:    "output",
	EventHeartbeat: "heartbeat",
	EventExit:      "exit",
	EventLost:      "lost",
}

// String returns the type as a word, such as "ack".
func (t EventType) String() string { return eventNames.of(t, "EventType") }

// An Event is one thing that happens in a run. See [Exec.Events].
type Event struct {
	Type EventType `json:"type,omitzero"`

	// Node is the node's name in Consul. It is empty for [EventTargets] and
	// [EventSubmit].
	Node string `json:"node,omitempty"`

	// Nodes has the expected nodes of [EventTargets].
	Nodes []string `json:"nodes,omitempty"`

	// Output is the output of [EventOutput], as in [OnOutput].
	Output []byte `json:"output,omitempty"`

	// Stderr is the standard error of [EventExit]. See [NodeResult.Stderr].
	Stderr []byte `json:"stderr,omitempty"`

	// State is the outcome of the node: [StateExited] for [EventExit], and
	// [StateNoResponse] or [StateLost] for [EventLost]. For other events it is 0.
	State State `json:"state,omitzero"`

	// ExitCode is the exit code of [EventExit]. See [NodeResult.ExitCode].
	ExitCode int `json:"exit_code"`

	// Err is the node's error as far as it is known at that moment, for [EventExit]
	// and [EventLost].
	Err error `json:"error,omitempty"`

	// Replayed says that an earlier call has reported how the command ended on Node.
	// See [NodeResult.Replayed].
	Replayed bool `json:"replayed,omitempty"`

	// Time is when this client learned of the event.
	Time time.Time `json:"time,omitzero"`
}

// listener takes the events of a run, in order, on one goroutine at a time.
type listener func(Event)

// handlers has the caller's callbacks for each type of event, in their order.
type handlers map[EventType][]listener

// handle calls the callbacks for e.
func (h handlers) handle(e Event) {
	for _, callback := range h[e.Type] {
		callback(e)
	}
}

// OnSubmit calls fn when the first event goes out to the nodes, before all other
// callbacks. If all nodes are down, [OnLost] comes without it.
func OnSubmit(fn func()) Option {
	return on(EventSubmit, "OnSubmit", fn == nil, func(Event) { fn() })
}

// OnAck calls fn when a node has taken the job and is about to run the command. It
// is called once for each node.
func OnAck(fn func(node string)) Option {
	return on(EventAck, "OnAck", fn == nil, func(e Event) { fn(e.Node) })
}

// OnOutput calls fn with each piece of a node's output, in order. Stdout and stderr
// are one stream, unless [WithStderr] keeps them apart. A piece has 1 to 4096 bytes and
// may end in the middle of a line or character. Agents send it within half a second.
func OnOutput(fn func(node string, output []byte)) Option {
	return on(EventOutput, "OnOutput", fn == nil, func(e Event) { fn(e.Node, bytes.Clone(e.Output)) }) // others get it too
}

// OnLine calls fn with each line of a node's output, in order, without the "\n" or
// "\r\n" at its end. If the output does not end with a newline, its last line comes
// before [OnExit] or [OnLost], or before [OnError] if the command still runs. A
// line of more than 64 KiB comes in pieces of that size.
func OnLine(fn func(node, line string)) Option {
	return on(eventLine, "OnLine", fn == nil, func(e Event) { fn(e.Node, string(e.Output)) })
}

// OnExit calls fn when the command has exited on a node, after all its output. For
// the meaning of code see [NodeResult.ExitCode].
//
// An agent waits until no process holds the command's output any more. So "sleep
// 600 & echo hi" exits after 600 s. To avoid this, redirect the output of the
// child, as in "sleep 600 >/dev/null 2>&1 &", or use [WithCommandTimeout].
func OnExit(fn func(node string, code int)) Option {
	return on(EventExit, "OnExit", fn == nil, func(e Event) { fn(e.Node, e.ExitCode) })
}

// OnLost calls fn when the run gives up on a node. The text of err begins with "no
// response" if the node did not run the command and never will. It begins with
// "lost" if the node may have run it. It does not name the node. For nodes that are
// down when the run begins, OnLost comes right after [OnSubmit]. If [Stop] or
// [WithKillOnCancel] then reaches a lost node after all, its other callbacks may follow.
func OnLost(fn func(node string, err error)) Option {
	return on(EventLost, "OnLost", fn == nil, func(e Event) { fn(e.Node, e.Err) })
}

// OnDone calls fn last if the run was not cut short, even if nodes failed. See
// [Result.Done]. By then, the run has removed its session and keys from Consul.
func OnDone(fn func()) Option {
	return on(eventDone, "OnDone", fn == nil, func(Event) { fn() })
}

// OnError calls fn last, in place of [OnDone], if the run was cut short. err is the
// error that [Run] or [Exec.Wait] returns.
func OnError(fn func(err error)) Option {
	return on(eventError, "OnError", fn == nil, func(e Event) { fn(e.Err) })
}

// MarshalText returns the type as one word, such as "ack". It fails for values that
// are not one of the constants.
func (t EventType) MarshalText() ([]byte, error) { return eventNames.marshal(t, "EventType") }

// UnmarshalText reads the words that [EventType.MarshalText] returns.
func (t *EventType) UnmarshalText(text []byte) (err error) {
	*t, err = eventNames.unmarshal(text, "EventType")
	return err
}

// MarshalJSON returns an object whose fields have the names in the tags of [Event]. Fields
// that the event does not have are left out. Output that is not UTF-8 is in output_base64 or
// stderr_base64 instead. Times are in UTC, as in RFC 3339. The field error has the text of
// the error, and error_is lists what [errors.Is] finds in it, such as "unavailable".
func (e Event) MarshalJSON() ([]byte, error) {
	type fields Event
	type below struct{ fields }
	object := struct {
		below
		encoded
		encodedError
	}{below{fields(e)}, newEncoded(e.Output, e.Stderr), newEncodedError(e.Err)}
	object.Time = e.Time.UTC()
	if e.Type == EventExit {
		object.ExitCode = &e.ExitCode
	}
	return encode(object)
}

// UnmarshalJSON reads what [Event.MarshalJSON] returns. See [Result.UnmarshalJSON].
func (e *Event) UnmarshalJSON(text []byte) error {
	type fields Event
	type below struct{ fields }
	var object struct {
		below
		encoded
		encodedError
	}
	if err := json.Unmarshal(text, &object); err != nil {
		return err
	}
	*e = Event(object.fields)
	e.ExitCode, e.Output, e.Stderr = object.decode(0)
	e.Err = object.decodeError()
	return nil
}

// maxLine is how many bytes of a line OnLine delivers in one piece: 64 KiB, as
// bufio.Scanner takes by default. A line is kept in memory until its end has
// come, and a line that never ends must not fill the memory.
const maxLine = 64 << 10

// listener returns the listener that calls the callbacks. If OnLine is set, it
// also cuts output into lines.
func (h handlers) listener() listener {
	if h[eventLine] == nil {
		return h.handle
	}
	return (&lineCutter{next: h.handle, lines: make(map[string]*line)}).handle
}

// lineCutter hands events on and adds an event for each line of output.
type lineCutter struct {
	next  listener
	lines map[string]*line // the line that has begun, for each node that runs
}

func (c *lineCutter) handle(e Event) {
	switch e.Type {
	case EventExit, EventLost:
		c.end(e.Node)
	case eventError:
		for _, node := range slices.Sorted(maps.Keys(c.lines)) {
			c.end(node)
		}
	}
	c.next(e)
	if e.Type == EventOutput {
		l := c.lines[e.Node]
		if l == nil {
			l = new(line)
			c.lines[e.Node] = l
		}
		l.add(e.Output, c.emit(e.Node))
	}
}

// end hands on what a node has printed after its last newline.
func (c *lineCutter) end(node string) {
	if l := c.lines[node]; l != nil {
		delete(c.lines, node)
		l.end(c.emit(node))
	}
}

// emit returns a function that hands on one line of a node.
func (c *lineCutter) emit(node string) func(text []byte) {
	return func(text []byte) { c.next(Event{Type: eventLine, Node: node, Output: text}) }
}

// A line is an unfinished line of a node.
type line struct {
	begun []byte
}

// add calls emit with each line, or full piece of one, that output completes.
// emit must not keep text.
func (l *line) add(output []byte, emit func(text []byte)) {
	for ends := true; ends; {
		var part []byte
		part, output, ends = bytes.Cut(output, []byte("\n"))
		if l.begun = append(l.begun, part...); ends {
			l.begun = bytes.TrimSuffix(l.begun, []byte("\r"))
		}
		// One byte more may be a "\r" that belongs to the newline.
		for more := len(l.begun) - maxLine; more > 1 || more == 1 && (ends || l.begun[maxLine] != '\r'); more -= maxLine {
			emit(l.begun[:maxLine])
			l.begun = append(l.begun[:0], l.begun[maxLine:]...)
		}
		if ends {
			emit(l.begun)
			l.begun = l.begun[:0]
		}
	}
}

// end calls emit with a line that has begun and has no newline.
func (l *line) end(emit func(text []byte)) {
	for piece := range slices.Chunk(l.begun, maxLine) {
		emit(piece)
	}
}
