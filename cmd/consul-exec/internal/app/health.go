package app

import (
	"fmt"
	"sync"
	"time"
	"unicode/utf8"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/nodeset"
)

// maxProgressNames is how many bytes of names leave room for the rest of a progress line of 80 columns.
const maxProgressNames = 20

// A healthWait is what a run is waiting for after a [consulexec.EventHealthWait].
type healthWait struct {
	nodes  []string
	until  time.Time
	reason error // why the first node is not passing; nil if all are
}

func newHealthWait(event consulexec.Event) *healthWait {
	return &healthWait{nodes: event.Nodes, until: event.Until, reason: event.Err}
}

// message returns the line that announces the wait.
func (w *healthWait) message() string {
	message := w.describe(nodeset.BriefN(w.nodes, maxAwaitedNames))
	switch {
	case w.reason == nil:
		return message
	case len(w.nodes) == 1:
		return message + ": " + w.reason.Error()
	default:
		return message + ": " + nodeset.Escape(w.nodes[0]) + ": " + w.reason.Error()
	}
}

// progressText returns the wait's part of the progress line, which is short and in ASCII.
func (w *healthWait) progressText() string {
	who := "1 node"
	if len(w.nodes) > 1 {
		who = fmt.Sprintf("%d nodes", len(w.nodes))
	}
	if len(w.nodes) <= maxAwaitedNames {
		names := nodeset.Fold(w.nodes)
		if len(names) <= maxProgressNames && utf8.RuneCountInString(names) == len(names) {
			who = names
		}
	}

	// The run acts at its next answer from Consul, which an outage may delay.
	left := time.Until(w.until)
	if left <= 0 {
		return w.describe(who)
	}
	return w.describe(who) + ", " + minutesAndSeconds(left+time.Second-1) + " left" // rounded up
}

func (w *healthWait) describe(who string) string {
	if w.reason == nil {
		return "waiting for " + who + " to stay healthy"
	}
	return "waiting for " + who + " to become healthy"
}

// healthWarnings holds the library's warnings that a wait for health could miss a failure or is paused,
// until they are printed. Several goroutines may call its methods.
type healthWarnings struct {
	mu       sync.Mutex
	messages []string
}

// add words a warning of the library's log anew, from its attributes. It returns false if the warning
// is about something else.
func (w *healthWarnings) add(attrs map[string]string) bool {
	node := nodeset.Escape(attrs["node"])

	var message string
	switch {
	case attrs["step"] == "health":
		message = attrs["error"] + "; the wait for health is paused until Consul answers"
	case attrs["min_healthy_time"] != "":
		message = fmt.Sprintf("warning: check %s on %s runs every %s, so -min-healthy-time=%s may miss a "+
			"failure; give at least twice the interval",
			attrs["check"], node, attrs["interval"], attrs["min_healthy_time"])
	case attrs["service"] != "":
		message = fmt.Sprintf("warning: service %s has no health check on %s, "+
			"so -min-healthy-time would not notice that it has failed", attrs["service"], node)
	default:
		return false
	}

	w.mu.Lock()
	defer w.mu.Unlock()

	w.messages = append(w.messages, message)
	return true
}

// take returns the messages that have been added since the last call.
func (w *healthWarnings) take() []string {
	w.mu.Lock()
	defer w.mu.Unlock()

	messages := w.messages
	w.messages = nil
	return messages
}
