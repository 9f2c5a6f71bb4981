package consulexec

import (
	"fmt"

	"github.com/consulexec/consulexec/internal/lines"
)

// A lineListener implements OnLine. It forwards every event to the next listener, and adds an
// eventLine for each line of output.
type lineListener struct {
	next     listener
	warn     func(node, text string)
	splitter *lines.Splitter
	warned   map[string]bool // the nodes about which warn was called
}

func newLineListener(next listener, warn func(node, text string)) *lineListener {
	l := &lineListener{next: next, warn: warn, warned: make(map[string]bool)}
	l.splitter = lines.NewSplitter(func(node string, line []byte) {
		next(Event{Type: eventLine, Node: node, Output: line})
	})
	return l
}

// handle forwards e. A line is emitted after the chunk of output that completes it. If a node's output
// does not end with a newline, the last line is emitted before the event that reports the node's end.
func (l *lineListener) handle(e Event) {
	switch e.Type {
	case EventOutput:
		l.next(e)
		l.warnOnce(e.Node, l.splitter.Add(e.Node, e.Output))

	case EventExit, EventGiveUp, EventNodeResult:
		l.splitter.Flush(e.Node)
		l.next(e)

	default:
		l.next(e)
	}
}

// warnOnce warns about the first line of a node that is cut into pieces.
func (l *lineListener) warnOnce(node string, cut lines.Cut) {
	if cut == lines.NotCut || l.warned[node] {
		return
	}
	l.warned[node] = true

	why := fmt.Sprintf("it is longer than %d MiB", lines.MaxLen>>20)
	if cut == lines.OverTotal {
		why = fmt.Sprintf("the unfinished lines of all nodes exceed %d MiB", lines.MaxTotal>>20)
	}
	l.warn(node, "OnLine receives a line of "+node+" in pieces, because "+why)
}
