package nodes

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/consulexec/consulexec/internal/runner"
)

var (
	errMayHaveTaken = errors.New("it may have run the command")
	errGaveUp       = errors.New("its agent gave up reporting")
	errNoAnswer     = errors.New("its status could not be queried")
	errMissing      = errors.New("a part of its output is missing")
	errNoTrace      = errors.New("it has no trace of the run")
	errForgotten    = errors.New("it acknowledged the job, and now has no trace of it: its machine has restarted, /dev/shm and TMPDIR were emptied, or it was queried too late")
	errNotStarted   = errors.New("not run: its agent could not write the job to its TMPDIR, or its user can start no more processes")
	errNoShell      = errors.New("its /bin/sh runs nothing, as with SHELLOPTS=noexec")
	errKilled       = errors.New("the shell program that ran the command was killed")
	errIncomplete   = errors.New("output is missing at the end")
	errNotEnded     = errors.New("does not confirm that the command has ended")
	errLeft         = errors.New("processes of the command could not be killed, and keep running")
)

// Exit records the status that an agent has reported of a job, or why that can't be read.
// Under the runner, it confirms the note with which the output ends. Any other exit means
// that the agent gave up, or that the job was a second copy (-1). Then the node is asked.
func (s *Set) Exit(name, dispatch string, code int, unreadable error, now time.Time) (news bool) {
	n, from := s.find(name, dispatch)
	if from == nil {
		return false
	}
	switch _, note := from.notes.note(); {
	case s.Mark == nil && unreadable != nil:
		s.lose(n, unreadable, now)
	case s.Mark == nil:
		s.end(n, runner.Trailer{Status: code}, now)
	case note != nil && unreadable == nil && note.IsAuthentic(code, from.before):
		s.confirm(n, from, *note, now)
	case code == -1 && (from.asks && note == nil || s.QueryFor == 0):
		// A second copy leaves the answer to the first one.
	case code == -1 && from.asks: // it may have overwritten the first one's exit
		n.query.answered = time.Time{}
		n.suspect(errGaveUp)
	case s.QueryFor == 0:
		s.lose(n, errNoAnswer, now)
	case code == 0 && from.begin != nil && n.query.count > 1 && !n.started:
		s.lose(n, errNoShell, now)
	case from.asks:
		n.drop(from)
		n.suspect(errGaveUp)
	default:
		n.notStarted = code == notStarted && from.begin != nil
		n.suspect(errGaveUp) // a first copy may still bring output
	}
	return true
}

// confirmAnswer ends a silent node by an answer that needs no exit, if there is one.
// Otherwise an agent that never writes its exits would be asked for ever.
func (s *Set) confirmAnswer(n *Node, now time.Time) bool {
	for _, from := range n.streams {
		if _, note := from.notes.note(); note != nil && note.IsAuthentic(-1, from.before) {
			s.confirm(n, from, *note, now)
			return true
		}
	}
	return false
}

// confirm ends a node by the note that a stream has brought.
func (s *Set) confirm(n *Node, from *stream, note runner.Trailer, now time.Time) {
	output, errors := from.notes.end(s.Stderr)
	if len(output) > 0 {
		s.take(n, now) // if the node was Unsure
	}
	if s.print(n, from, output); len(errors) > 0 {
		n.Stderr = errors
	}
	// What holds the output when the command's session was ended has left that session.
	note.Survivors = note.Survivors || note.OutputHeld && (note.TimedOut || s.killing && n.replayed == nil)
	s.end(n, note, now)
}

// notStarted is the exit status that an agent reports if it could not start a job. It also
// does so if it could not write output.
const notStarted = 255

// end acts on what a node says of the command's end.
func (s *Set) end(n *Node, note runner.Trailer, now time.Time) {
	switch {
	case note.NeverStarted:
		s.endWithoutTrace(n, now)
	case note.RunnerDied:
		s.take(n, now)
		s.lose(n, errKilled, now)
	case note.Survivors && s.killing && n.replayed == nil:
		s.lose(n, errLeft, now)
	case note.Length > n.Bytes && !n.refetchedOutput && n.replayed == nil && s.QueryFor > 0 && !s.killing:
		// The agent may hold the rest for half a second.
		n.refetchedOutput = true
		n.suspect(errMissing)
		n.query.next = now.Add(time.Second)
	default:
		s.finish(n, note, now)
	}
}

// endWithoutTrace ends a node that knows nothing of the run, and will never start it.
// It may have run the command and forgotten that.
func (s *Set) endWithoutTrace(n *Node, now time.Time) {
	switch took := !n.AckedAt.IsZero(); {
	case !took && s.killing && !s.known: // not a node of the run
		s.Remove(n)
	case !took:
		s.lose(n, errNoTrace, now)
	case n.notStarted:
		n.addReason(errNotStarted)
		s.finish(n, runner.Trailer{Status: notStarted, Length: -1}, now)
	case s.killing && !n.started:
		s.finish(n, runner.Trailer{Killed: true, Length: -1}, now)
	default:
		s.lose(n, errForgotten, now)
	}
}

// finish records that the command has exited, or was killed. If an earlier call has
// reported how, that counts.
func (s *Set) finish(n *Node, note runner.Trailer, now time.Time) {
	s.take(n, now)
	s.countReply(n.query.herd, now)
	s.endOutput(n, note.Length)
	s.lastNews, n.EndedAt = now, s.Date()
	missing := note.OutputLost || note.Length > n.Bytes
	n.Truncated = n.Truncated || note.OverLimit || missing
	if past := n.replayed; past != nil {
		n.hasSurvivors = note.Survivors
		note = runner.Trailer{Status: past.ExitCode, TimedOut: past.TimedOut, Killed: past.State == killed}
	}
	if note.Killed {
		s.move(n, Killed)
		return
	}
	s.move(n, Exited)
	n.ExitCode, n.TimedOut = note.Status, note.TimedOut
	if n.explain(note, missing); n.ExitCode != 0 && n.replayed == nil {
		s.failed++
	}
	n.endReported = false // it may have been lost before
	s.report(Ended, n, nil)
}

// explain adds what went wrong besides the exit status. missing says that the end of the
// output has not come.
func (n *Node) explain(note runner.Trailer, missing bool) {
	switch {
	case n.replayed != nil:
		if n.Reason = nil; n.replayed.Reason != "" {
			n.Reason = errors.New(n.replayed.Reason)
		}
	case note.Survivors:
		n.addReason(errLeft)
	case note.StartFailed:
		_, why, _ := strings.Cut(string(n.Head)+string(n.Stderr), "consulexec: ")
		n.addReason(errors.New(strings.TrimSpace(why)))
	}
	if missing && !strings.Contains(fmt.Sprint(n.Reason), errIncomplete.Error()) {
		n.addReason(errIncomplete)
	}
}

// lose gives up a node that took the job or may have.
func (s *Set) lose(n *Node, reason error, now time.Time) {
	if n.replayed != nil {
		s.endPast(n, now)
		return
	}
	s.endOutput(n, -1)
	n.undecided = s.over || s.killing
	switch {
	case n.Phase != Running:
		n.Reason = fmt.Errorf("%w: %w", errMayHaveTaken, reason)
	case s.killing && !errors.Is(reason, errForgotten):
		n.addReason(fmt.Errorf("%w: %w", errNotEnded, reason))
		return // it is Running
	default:
		n.addReason(reason)
	}
	if s.move(n, Lost) {
		n.EndedAt = s.Date()
		s.report(Ended, n, nil)
	}
}

const (
	// A node that does not take the question that ends its command gets another one
	// after endPause, and endTries in all.
	endPause = time.Second
	endTries = 5

	// endTime is how long a node may take to end the command. After 5 s it uses SIGKILL.
	endTime = 15 * time.Second
)

// StartKilling ends all commands that run or may run. No other command begins.
func (s *Set) StartKilling(now time.Time) {
	s.killing, s.unknown = true, Waiting
	for _, n := range s.nodes {
		if n.Phase == Lost && n.fate() != forgotten && s.move(n, InDoubt) {
			n.Reason, n.replayed = nil, nil
		}
		if n.active() {
			n.undecided, n.query = false, query{}
			if !s.known { // an event for all nodes comes first
				n.query = query{count: 1, at: now}
			}
		}
	}
	s.reports = slices.DeleteFunc(s.reports, func(r Report) bool {
		early := r.Kind == Ended && r.Node.Phase == InDoubt // nobody has heard that it was lost
		r.Node.endReported = r.Node.endReported && !early
		return early
	})
}

// Killing reports whether commands are ended.
func (s *Set) Killing() bool { return s.killing }

// MayRun reports whether commands of the run may go on.
func (s *Set) MayRun() bool {
	return s.Submitted() && (!s.known || slices.ContainsFunc(s.nodes, (*Node).MayRun))
}

// MayRun reports whether the command may go on there.
func (n *Node) MayRun() bool {
	return n.Phase == Running || n.Phase == Lost && n.fate() != forgotten || n.hasSurvivors
}

// nextOfEnd is next for a node whose command is ended.
func (s *Set) nextOfEnd(n *Node) (step, time.Time) {
	switch q := &n.query; {
	case n.undecided, q.open && q.at.IsZero():
		return nothing, time.Time{}
	case !q.answered.IsZero():
		return giveUp, q.answered.Add(endTime + n.herdDelay())
	case q.count == 0 && s.CanQuery(n.Name):
		return ask, time.Time{}
	case q.count < endTries && s.CanQuery(n.Name):
		return ask, later(q.at, q.herd.busy()).Add(endPause)
	default:
		return giveUp, later(q.at, q.herd.busy()).Add(endPause)
	}
}

// addReason adds a reason to those that the node has.
func (n *Node) addReason(reason error) {
	if n.Reason != nil {
		reason = fmt.Errorf("%w; %w", n.Reason, reason)
	}
	n.Reason = reason
}
