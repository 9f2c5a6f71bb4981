package recordstore

import (
	"encoding/json"
	"strings"
	"time"

	"github.com/consulexec/consulexec/internal/nodes"
)

// A Wait says what a call is waiting for while it does not hold the lock. It is the value of a key
// under gates/ (see [GateMark]).
type Wait struct {
	For Condition

	// The remaining fields are only for display, and correspond to those of [nodes.WaitReport].
	// Node is the node on which Check is failing.
	Node  string       `json:",omitempty"`
	Check *nodes.Check `json:",omitempty"`
	Until time.Time    `json:",omitzero"`
}

// A Condition is something that a call can wait for.
type Condition string

// The conditions. They are stored in Consul.
const (
	Approval Condition = "approval"
	Health   Condition = "health"
)

// parseWait parses the value of a key under gates/. The key shows that a call is waiting even if
// its value is damaged, so anything but a wait for health counts as a wait for approval.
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

// truncated returns the wait with its strings cut to the lengths that the record allows.
func (w Wait) truncated() Wait {
	w.Node = nodes.Truncate(w.Node, maxTextLength)
	if w.Check != nil {
		check := w.Check.Truncated()
		w.Check = &check
	}
	return w
}

// with returns the wait to report for a run in which two calls are waiting, one for w and one for
// other. A wait for approval takes precedence, because somebody has to give the approval. A wait
// with a failing check comes next. Otherwise the wait that ends later wins, because the earlier one
// may belong to a call that has just crashed.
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

// gateFolderOf returns the folder for the gate marks of the call with this Call.RunName, relative
// to the record's folder.
func gateFolderOf(runName string) string { return gatesFolder + runName + "/" }

// A waiter is a key under gates/ that a session holds.
type waiter struct {
	key  string // relative to the record's folder
	wait Wait
}

// waiters lists the calls that are waiting without the lock.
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
