package engine

import (
	"github.com/consulexec/consulexec/internal/consul"
	"github.com/consulexec/consulexec/internal/nodes"
)

// This file contains stateVerify, the last state of a run.

// verify checks the outcome once all nodes have ended. It returns nil if the run is complete,
// ErrStopped if its ID is stopped, and another error if the context has ended or the
// session is lost.
func (r *Run) verify() error {
	if r.watchdogTookOver() {
		// The nodes ended because the watchdog killed their commands.
		return consul.ContextError(r.ctx)
	}

	ctx, cancel := consul.WithGrace(r.sessions.Context(), consul.CleanUpRequestTimeout)
	defer cancel()

	// Nodes cannot write once the session is gone, so they would seem silent. If the outcome relies
	// on silence, check that the session still exists.
	if !r.nodes.Known() || r.nodes.Count(nodes.Lost) > 0 {
		if _, err := r.sessions.Current().Read(ctx); err != nil {
			return r.rootCause(err)
		}
	}

	// The run that waits for this one reads the outcomes from the record (see collect.go). So write
	// them now, while the run can still recover from a failed write under a new session.
	if r.task == Collect {
		if err := r.recorder.Flush(ctx); err != nil {
			return r.rootCause(err)
		}
	}

	unexpected := r.nodes.Unexpected()
	if unexpected != nil && r.discoveryErr == nil && r.veto == nil {
		r.discoveryErr = r.finder.CheckJoined(ctx, unexpected)
	}
	r.advisor.warnOfLateNodes(ctx, r.finder, r.found)
	r.advisor.warnOfPartialRollback()
	return r.veto
}

// rootCause returns the reason why a request failed with err: the end of the caller's context, the
// loss of the session, or else err itself.
func (r *Run) rootCause(err error) error {
	if lost := r.sessionLoss(); lost != nil {
		return lost
	}
	if r.ctx.Err() != nil {
		return consul.ContextError(r.ctx)
	}
	return err
}
