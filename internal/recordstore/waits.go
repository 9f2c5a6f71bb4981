package recordstore

import (
	"encoding/json"
	"strings"
	"time"

	"github.com/consulexec/consulexec/internal/nodes"
)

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
