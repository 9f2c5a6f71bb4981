package nodes

import (
	"encoding/json"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/consulexec/consulexec/internal/runner"
)

// An Outcome is how a node has ended, as one call with an ID notes it for the next. The zero value is a
// node that has taken the command, and of which no call has reported more.
type Outcome struct {
	State    string // one of the constants
	ExitCode int    `json:",omitempty"`
	TimedOut bool   `json:",omitempty"`
	Reason   string `json:",omitempty"`
}

const (
	exited      = "exited"
	killed      = "killed"
	forgotten   = "forgotten"   // it knows nothing of the command any more
	abandoned   = "abandoned"   // it knows only that the command has begun
	unreachable = "unreachable" // it may still say how the command has ended
)

// ParseOutcome reads what Marshal has written. Every agent can write such a text, so only what could be
// an end counts.
func ParseOutcome(text []byte) (e Outcome) {
	const most = 1000 // bytes of a reason
	if json.Unmarshal(text, &e) != nil || !e.IsFinal() && e.State != unreachable {
		return Outcome{}
	}
	e.Reason = strings.ToValidUTF8(e.Reason[:min(len(e.Reason), most)], "")
	return e
}

// Marshal returns the end as a text, which is empty for the zero value.
func (e Outcome) Marshal() []byte {
	if e == (Outcome{}) {
		return nil
	}
	text, err := json.Marshal(e)
	if err != nil {
		panic(err) // texts and numbers can't fail
	}
	return text
}

// IsFinal reports whether a later call can't learn more.
func (e Outcome) IsFinal() bool {
	return slices.Contains([]string{exited, killed, forgotten, abandoned}, e.State)
}

// Outcome returns how the node has ended. taken is false if it may not have taken the command.
func (n *Node) Outcome() (e Outcome, taken bool) {
	if n.replayed != nil {
		return *n.replayed, true
	}
	switch e = (Outcome{ExitCode: n.ExitCode, TimedOut: n.TimedOut}); {
	case n.Phase == Exited:
		e.State = exited
	case n.Phase == Killed:
		e.State = killed
	case n.Phase == Lost:
		e.State = n.fate()
	default:
		return Outcome{}, !n.AckedAt.IsZero()
	}
	if n.Reason != nil {
		e.Reason = n.Reason.Error()
	}
	return e, !n.AckedAt.IsZero()
}

// fate returns the state of a lost node.
func (n *Node) fate() string {
	switch {
	case n.replayed != nil:
		return n.replayed.State
	case errors.Is(n.Reason, errForgotten), errors.Is(n.Reason, errNoTrace):
		return forgotten
	case errors.Is(n.Reason, errKilled):
		return abandoned
	}
	return unreachable
}

// Retryable reports whether a later call may learn how the command has ended on a node, or start it
// on one. After too many failures or a failed batch, nodes without the command do not count.
func (s *Set) Retryable() bool {
	last := -1 // the last batch that has had the command
	for _, n := range s.nodes {
		if !n.AckedAt.IsZero() {
			last = max(last, n.Batch)
		}
	}
	barred := s.MaxFailures > 0 && s.failed+s.count[Lost] >= s.MaxFailures || s.Batches != nil && last >= 0 && s.hasFailed(last)
	return slices.ContainsFunc(s.nodes, func(n *Node) bool {
		return n.Phase == Lost && n.fate() == unreachable || !barred && (n.Phase == NoResponse || n.Phase == Down)
	})
}

// Replayed reports whether an earlier call has reported how the node ended.
func (n *Node) Replayed() bool { return n.replayed != nil }

var errEarlier = errors.New("it acknowledged the job of an earlier call")

// Restore takes over which nodes have taken the command, and how they have ended, from the record of
// an ID. It is complete, so others that were unsure wait again. Nodes in down can't be asked.
func (s *Set) Restore(taken func(name string) (Outcome, bool), down map[string]bool, now time.Time) {
	for _, n := range s.nodes {
		end, ok := taken(n.Name)
		switch {
		case !ok && n.Phase == InDoubt:
			s.move(n, Waiting)
			n.offer, n.query, n.suspicion = offer{}, query{}, nil
			continue
		case ok && (n.Phase == Waiting || n.Phase == InDoubt):
			s.take(n, now)
			n.suspicion = errEarlier
		case !ok || n.Phase != Running:
			continue
		}
		if end.IsFinal() && n.replayed == nil {
			if n.replayed = &end; end.State == exited && end.ExitCode != 0 {
				s.failed++ // it counts before its output has come
			}
		}
		switch {
		case end.State == forgotten || end.State == abandoned:
			n.replayed = nil
			s.lose(n, errors.New(end.Reason), now)
			n.replayed = &end
		case down[n.Name] && end.State != "":
			s.lose(n, errCritical, now)
		case down[n.Name]:
			n.unreachable = errCritical
		}
	}
	// A batch that has begun goes on. But each call asks its own gate about the nodes that wait.
	most := len(s.nodes)
	if i := slices.IndexFunc(s.nodes, func(n *Node) bool { return n.Phase == Waiting }); i >= 0 && s.Gated {
		most = s.nodes[i].Batch
	}
	for _, n := range s.nodes {
		if !n.AckedAt.IsZero() {
			s.begun = max(s.begun, min(n.Batch+1, most))
		}
	}
}

// nextOfPast is next for a node whose end is known, and whose output is asked for. If the
// node does not answer, gossip may have missed it, so it is asked once more.
func (s *Set) nextOfPast(n *Node) (step, time.Time) {
	switch q := &n.query; {
	case !s.CanQuery(n.Name):
		return giveUp, time.Time{}
	case q.at.IsZero() && !q.open:
		return ask, q.next
	case q.at.IsZero():
		return nothing, time.Time{}
	case q.answered.IsZero() && q.count < 2:
		return ask, q.next
	case q.answered.IsZero():
		return giveUp, q.at.Add(s.AckTimeout)
	default:
		return giveUp, later(n.seen, q.answered).Add(s.LostTimeout)
	}
}

// endPast ends a node whose end was known, without all of its output. If a part has come, the
// reason says so: it must not pass for the whole.
func (s *Set) endPast(n *Node, now time.Time) {
	n.Truncated = true
	s.end(n, runner.Trailer{Length: -1, OutputLost: n.Bytes > 0, Survivors: strings.Contains(n.replayed.Reason, errLeft.Error())}, now)
}
