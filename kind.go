package consulexec

import (
	"errors"
	"slices"

	"github.com/consulexec/consulexec/internal/explain"
)

// A kind is what a call is for. All kinds go through the same state machine, which asks this
// interface wherever they differ. [commandKind] runs a command, [stopKind] is [Stop], and
// [outputKind] is [OutputOf].
type kind interface {
	// takesLock reports whether a call with an ID takes its lock, and may change its record.
	takesLock() bool

	// waitsForGossip reports whether the call queues behind the other runs of the process.
	waitsForGossip() bool

	// beforeLock is called each time before a call with an ID waits for the lock.
	beforeLock(r *run) error

	// expectWithRecord sets the nodes of a call with an ID, and restores what the record says about
	// them. It is called once, with the lock if the call takes that.
	expectWithRecord(r *run) error

	// conclude sets the error of a result, and whether it is retryable. cause is what has cut the
	// run short, or nil.
	conclude(r *run, result *Result, cause error)
}

// A commandKind offers a command to the nodes that the options select. It succeeds if the command
// does so on all of them.
type commandKind struct{}

func (commandKind) takesLock() bool       { return true }
func (commandKind) waitsForGossip() bool  { return true }
func (commandKind) beforeLock(*run) error { return nil }

func (commandKind) expectWithRecord(r *run) error {
	return r.discoverWithRecord()
}

func (commandKind) conclude(r *run, result *Result, cause error) {
	result.Retryable = r.isRetryable(cause)

	problems := append(r.problemsOf(cause), r.facts().Problems(result.Done)...)
	result.err = newNodesError(problems, result.Nodes)
}

// A stopKind has no command. It marks its ID as stopped, and from then on does what every call
// with a stopped ID does: it finds the mark in [run.lock], skips all nodes that have not started,
// and kills the commands. It succeeds if none of them is running any more.
//
// The call that held the lock loses its session, and competes with Stop for the lock again.
// Whichever gets it first kills the commands. The other waits, and then kills what is left.
type stopKind struct {
	hasMarked bool  // the stop mark is written, and the lock holder of that time is evicted
	typo      error // a name of WithoutNodes is unknown, or nil
}

func (*stopKind) takesLock() bool { return true }

// waitsForGossip is false, because Stop must not wait behind the runs that it may have to stop.
func (*stopKind) waitsForGossip() bool { return false }

func (k *stopKind) beforeLock(r *run) error {
	if k.hasMarked {
		return nil
	}

	// The session comes first, so that a token which may not create one leaves no mark.
	if _, err := r.sessions.open(r.sessions.ctx); err != nil {
		return err
	}
	if err := r.idempotent.record.RequestStop(r.sessions.ctx); err != nil {
		return err
	}
	k.hasMarked = true
	return nil
}

// expectWithRecord expects the nodes that have acknowledged the command, whatever the catalog says.
func (k *stopKind) expectWithRecord(r *run) error {
	idem := r.idempotent
	r.nodes.Expect(slices.DeleteFunc(idem.record.AckedNames(), idem.isExcluded), false)
	idem.restore()

	// A typo is reported, but must not keep the commands running.
	k.typo = r.finder.FindTypo(r.sessions.ctx, idem.record.Knows)
	return nil
}

func (k *stopKind) conclude(r *run, result *Result, cause error) {
	if errors.Is(cause, ErrStopped) {
		cause = nil // the stop cuts every call short, but this one has asked for it
	}

	problems := r.problemsOf(cause)
	if k.typo != nil {
		problems = append(problems, k.typo)
	}
	result.err = newRunError(problems, explain.Unstopped(r.cfg.Style, r.nodes.All()), nil)
}
