package recordstore

import (
	"encoding/json"
	"strings"
	"time"

	"github.com/consulexec/consulexec/internal/nodes"
)

// A StopMark says who has stopped an ID, when and why. It may be forged, so escape its
// texts for display.
type StopMark struct {
	User   string // as "user@host"
	Reason string `json:",omitempty"`
	At     time.Time

	// Successor is the ID of the run that has superseded this one, which need not be UTF-8. IsImplicit says
	// that the successor has written the whole mark, because Stop had not been called.
	Successor  []byte `json:",omitempty"`
	IsImplicit bool   `json:",omitempty"`
}

// parseStopMark parses the value of the key "stop". It returns false if that is damaged. The ID is
// stopped nevertheless, so the mark is never nil.
func parseStopMark(value []byte) (*StopMark, bool) {
	var mark StopMark
	err := json.Unmarshal(value, &mark)

	mark.User = nodes.Truncate(mark.User, maxTextLength)
	mark.Reason = nodes.Truncate(mark.Reason, maxTextLength)
	mark.Successor = mark.Successor[:min(len(mark.Successor), maxTextLength)]
	return &mark, err == nil && isPlausible(mark.At)
}

// A Wait says what a call without the lock is waiting for. It is the value of a key under gates/.
type Wait struct {
	For Condition

	// These are as in [nodes.WaitReport], and only for display. Node is the one that fails Check.
	Node  string       `json:",omitempty"`
	Check *nodes.Check `json:",omitempty"`
	Until time.Time    `json:",omitzero"`
}

// A Condition is what a call may wait for.
type Condition string

// The conditions. They are stored in Consul.
const (
	Approval Condition = "approval"
	Health   Condition = "health"
)

// parseWait parses the value of a key under gates/. Whatever that is, a call is waiting.
func parseWait(value []byte) Wait {
	var wait Wait
	if err := json.Unmarshal(value, &wait); err != nil || wait.For != Health {
		return Wait{For: Approval}
	}

	if !isPlausible(wait.Until) {
		wait.Until = time.Time{}
	}
	return wait.truncated()
}

// truncated returns the wait within the limits of the record.
func (w Wait) truncated() Wait {
	w.Node = nodes.Truncate(w.Node, maxTextLength)
	if w.Check != nil {
		check := w.Check.Truncated()
		w.Check = &check
	}
	return w
}

// with returns what a run is waiting for if another of its calls waits too. An approval matters most,
// because somebody has to give it, and then a failing check. Otherwise the wait that ends later counts:
// the other may be that of a call which has just crashed.
func (w Wait) with(other Wait) Wait {
	switch {
	case w.For == Approval || other.For == Approval:
		return Wait{For: Approval}
	case w.Check != nil && other.Check == nil:
		return w
	case w.Check == nil && other.Check != nil:
		return other
	case w.Until.After(other.Until):
		return w
	default:
		return other
	}
}

// gateFolderOf returns the folder in a record that has the marks of the call with this Call.RunName.
func gateFolderOf(runName string) string { return gatesFolder + runName + "/" }

// A waiter is a key under gates/ that a session holds.
type waiter struct {
	key  string // in the record
	wait Wait
}

// waiters has the calls that are waiting without the lock.
type waiters []waiter

// besides returns what calls other than the one with this Call.RunName are waiting for, or the zero value.
func (ws waiters) besides(runName string) Wait {
	var wait Wait
	for _, w := range ws {
		if !strings.HasPrefix(w.key, gateFolderOf(runName)) {
			wait = wait.with(w.wait)
		}
	}
	return wait
}

// all returns what the calls are waiting for, or the zero value.
func (ws waiters) all() Wait {
	const noCall = ""
	return ws.besides(noCall)
}

// A newMark is the key "new", which decides which of several calls reports a result.
//
// It is set together with each new result, and a call that is about to return deletes it while it still holds
// the lock. So it stays if a call dies before that. A call that ends at its gate has no lock, and does not
// know what others have added. It deletes the key only if it was the last to set it.
type newMark struct {
	exists bool
	setBy  string // the value: the Call.RunName of that call, or empty after a checkpoint
}
