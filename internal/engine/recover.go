package engine

import (
	"errors"
	"time"

	"github.com/consulexec/consulexec/internal/consul"
	"github.com/consulexec/consulexec/internal/targets"
)

// This file decides what happens after a state fails. Either the run ends, or it enters
// stateRecover, which replaces the session.

// afterError is called when state has failed with err. It returns either the next state or the
// error that ends the run. The checks are in order of precedence.
func (r *Run) afterError(state machineState, err error) (machineState, error) {
	// Errors from these states are final. A gate's error may wrap anything, even
	// consul.ErrUnavailable, so it must not be mistaken for an outage. In the other cases, the
	// state has already retried for as long as an outage may last.
	if state.isWait() || state == stateRecover {
		return stateDone, err
	}

	// Do not recover from this error. The run has already reported nodes as down. A second
	// discovery could find one of those nodes alive, and start the command on it.
	if state == stateLock && errors.Is(err, targets.ErrNone) {
		return stateDone, err
	}

	if r.watchdogTookOver() {
		return stateDone, consul.ContextError(r.ctx)
	}

	// If only some kinds of request fail, opening a new session may keep succeeding, and the run
	// would recover again and again. So add up the duration of such a partial outage, which
	// canRecover limits.
	if errors.Is(err, consul.ErrUnavailable) && !errors.Is(r.sessionLoss(), consul.ErrUnavailable) {
		r.failedFor += consul.SessionLifetime // the request was retried for this long
	}

	// Look for the root cause of err, unless it comes from verify, which has done so already.
	if state != stateVerify {
		if r.ctx.Err() != nil && r.reporter.hasSubmitted() && r.haveAllNodesEnded() {
			return stateDone, r.verifyAfterCancel(err)
		}
		if lost := r.sessionLoss(); lost != nil {
			err = lost // the lost session explains any other failure
		}
	}

	if r.canRecover(err) {
		r.outageErr = err
		return stateRecover, nil
	}
	return stateDone, err
}

// verifyAfterCancel returns the error for a run whose last node ended before its context did. Such
// a run is complete, unless its outcome cannot be verified. In that case, the run fails with err.
func (r *Run) verifyAfterCancel(err error) error {
	verifyErr := r.verify()
	if verifyErr == nil || r.isVeto(verifyErr) {
		return verifyErr
	}
	return err
}

// canRecover reports whether the run should try to recover from err under a new session.
func (r *Run) canRecover(err error) bool {
	if r.cfg.Recovery == 0 || r.ctx.Err() != nil || !isOutage(err) {
		return false
	}
	if r.failedFor > r.sessions.OutageLimit {
		return false // new sessions have not helped
	}
	if r.competesWithStop() && r.failedFor+consul.SessionLifetime > r.sessions.OutageLimit {
		return false // another attempt would exceed the limit, and could delay Stop
	}

	if !r.reporter.hasSubmitted() {
		// Before the first event, the caller can simply call again. The exception is a call with an
		// ID, which may have lost its session while it waited for another call.
		return r.recorder != nil && errors.Is(err, consul.ErrSessionLost)
	}
	if !r.nodes.Known() {
		// Without a list of nodes, recovery can reach only the nodes that acknowledged the job. So
		// recover only if all nodes have had enough time to acknowledge it.
		return r.nodes.NumAcked() > 0 && time.Since(r.reporter.submittedAt) >= r.cfg.AckTimeout
	}

	// If only events fail, a new session does not help.
	onlyEventsFail := errors.Is(err, r.jobs.queue.Unconfirmed())
	return !onlyEventsFail
}

// recoverSession replaces the session after an outage.
func (r *Run) recoverSession() error {
	r.client.Log.Info("opening a new session", "error", r.outageErr)
	err := r.reopen(r.ctx, r.outageErr)

	// Stop destroys the session on purpose, which deserves no warning. The run may not learn of the
	// stop until reopen, which reads the record in order to save the old session's acks. So this
	// message has to follow reopen.
	if r.isStopped() {
		r.client.Log.Info("the ID has been stopped")
	} else {
		r.client.Log.Warn("the session was lost", "error", r.outageErr, "replaced", err == nil)
	}

	if err == nil && r.competesWithStop() {
		consul.Sleep(r.ctx, headStartOfStop)
	}
	return err
}

// headStartOfStop is how long a stopped call leaves the lock free after its own kill was cut short.
// If only this call's requests are failing, Stop can still reach the nodes, but it needs the lock
// first. Without a pause, the call could win the lock every time. Stop needs time for three
// requests.
const headStartOfStop = 1500 * time.Millisecond
