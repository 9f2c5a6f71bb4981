package engine

import (
	"errors"
	"time"

	"github.com/consulexec/consulexec/internal/consul"
	"github.com/consulexec/consulexec/internal/targets"
)

// This file says what follows a state that has failed: the end of the run, or stateRecover, which replaces
// the session.

// afterError returns the state that follows one that has failed with err, or else the error
// that ends the run. The order of the checks is their precedence.
func (r *Run) afterError(state machineState, err error) (machineState, error) {
	// These errors are final. A gate's error may wrap anything, even consul.ErrUnavailable, and
	// the others have already tried for as long as an outage may last.
	if state.isWait() || state == stateRecover {
		return stateDone, err
	}

	// Do not recover from this. The run has reported the nodes that are down, and a second
	// discovery could find one of them alive and start the command there.
	if state == stateLock && errors.Is(err, targets.ErrNone) {
		return stateDone, err
	}

	if r.watchdogTookOver() {
		return stateDone, consul.ContextError(r.ctx)
	}

	// Only a complete outage keeps the run from a new session, so a partial one needs a limit of its own.
	if errors.Is(err, consul.ErrUnavailable) && !errors.Is(r.sessionLoss(), consul.ErrUnavailable) {
		r.failedFor += consul.SessionLifetime // the request was retried for so long
	}

	// verify has found the root cause of its error itself.
	if state != stateVerify {
		if r.ctx.Err() != nil && r.reporter.hasSubmitted() && r.haveAllNodesEnded() {
			return stateDone, r.verifyAfterCancel(err)
		}
		if lost := r.sessionLoss(); lost != nil {
			err = lost // it is behind every other failure
		}
	}

	if r.canRecover(err) {
		r.outageErr = err
		return stateRecover, nil
	}
	return stateDone, err
}

// verifyAfterCancel returns the error of a run whose last node ended before its context did.
// Such a run is complete, unless its outcome can't be verified. Then it fails with err.
func (r *Run) verifyAfterCancel(err error) error {
	verifyErr := r.verify()
	if verifyErr == nil || r.isVeto(verifyErr) {
		return verifyErr
	}
	return err
}

// canRecover reports whether a new session may get the run past err.
func (r *Run) canRecover(err error) bool {
	if r.cfg.Recovery == 0 || r.ctx.Err() != nil || !isOutage(err) {
		return false
	}
	if r.failedFor > r.sessions.OutageLimit {
		return false // new sessions have not helped
	}
	if r.competesWithStop() && r.failedFor+consul.SessionLifetime > r.sessions.OutageLimit {
		return false // another attempt would pass that limit, and could hold up Stop
	}

	if !r.reporter.hasSubmitted() {
		// Before the first event, the caller can simply call again. But a call with an ID
		// may have lost its session while it waited for another call.
		return r.recorder != nil && errors.Is(err, consul.ErrSessionLost)
	}
	if !r.nodes.Known() {
		// Without a list of nodes, recovery reaches only those that have acknowledged the job.
		// So all nodes must have had the time to do so.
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

	// Stop destroys the session on purpose. The run learns that only from the checkpoint of the
	// old session, which is a part of replacing it.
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

// headStartOfStop is how long a stopped call leaves the lock free after its own kill was cut short. It could
// otherwise win the lock every time, although only Stop can reach the nodes. Stop needs three requests.
const headStartOfStop = 1500 * time.Millisecond
