package engine

import (
	"context"
	"errors"
	"slices"

	"github.com/consulexec/consulexec/internal/consul"
	"github.com/consulexec/consulexec/internal/recordstore"
	"github.com/consulexec/consulexec/internal/targets"
)

// This file contains stateLock, in which a run with an ID begins each session. In such a run,
// stateLock replaces statePrepare and stateDiscover.

// lock does the work of stateLock. It acquires the lock of the ID, finds the call's nodes unless
// they are known from an earlier session, and restores what the record says about them. If the
// commands have to be killed, it arranges for the main loop to kill them.
func (r *Run) lock() error {
	ctx := r.sessions.Context()

	err := r.recorder.Lock(ctx, r.reporter.observer.LockWait)
	if errors.Is(err, recordstore.ErrStopped) && r.isStopped() {
		r.veto = err
	}
	if err != nil {
		return err
	}

	r.jobs.adopt(r.recorder.Head())
	r.jobs.queue.ExpireReservation() // the call may have waited for the lock for hours

	switch {
	case r.nodes.Known():
		r.recorder.Restore() // the call held the lock under an earlier session
	case r.task == Stop, r.task == Collect:
		r.recorder.ExpectStarted()
		r.reporter.setTargets(r.recorder.Targets(), nil)
		if err := r.finder.FindTypo(ctx, r.recorder.Knows); err != nil {
			r.nameErrs = append(r.nameErrs, err) // a mistyped name must not prevent the kill
		}
	default:
		// The commands of earlier runs may still change the health of the nodes, so wait for those
		// commands before asking the catalog.
		if !r.isStopped() {
			if err := r.awaitPredecessors(ctx); err != nil {
				return err
			}
		}
		if err := r.discoverWithRecord(ctx); err != nil {
			return err
		}
	}
	r.recorder.SaveVerdicts(ctx)

	// A call whose ID is stopped does not end here. It continues, in order to kill the commands and
	// report their outcomes.
	if r.isStopped() {
		r.veto = r.recorder.StoppedError()
		r.recorder.RestoreHealth()
		r.nodes.StartKilling(r.client.Clock.Now())
	} else if r.task == Collect && !slices.ContainsFunc(r.cfg.Names, r.recorder.IsOutcomeOpen) {
		// All outcomes are final, but processes may have outlived their runner or survived an
		// earlier kill. The only way to find out whether any remain is to send a kill.
		r.nodes.StartKilling(r.client.Clock.Now())
	}
	return nil
}

// awaitPredecessors waits for the runs of the deploy group that this call would supersede, and then
// tells the finder what those runs did.
func (r *Run) awaitPredecessors(ctx context.Context) error {
	warnNow := func(text string) {
		r.reporter.warn("", text)
		r.reporter.flushWarnings()
	}
	if err := r.recorder.Takeover.Await(ctx, r.collect, warnNow); err != nil {
		return err
	}

	r.finder = r.finder.AfterAwaiting(r.recorder.Takeover.Succession())
	return nil
}

// discoverWithRecord is like discover, but for a call with an ID that has acquired the lock for the
// first time.
func (r *Run) discoverWithRecord(ctx context.Context) error {
	found, err := r.findAfterCheckLag(ctx)
	if err != nil {
		return err
	}

	err = r.setNodesWithRecord(found)
	if errors.Is(err, targets.ErrNone) && r.isStopped() {
		return r.recorder.StoppedError() // the stop matters more to the caller than the lack of nodes
	}
	if err != nil {
		return err
	}

	if !r.isStopped() {
		r.advisor.warnOfNodesAndChecks()
	}
	for _, text := range r.recorder.Takeover.Warnings() {
		r.reporter.warn("", text)
	}
	return nil
}

// findAfterCheckLag finds the nodes. If an earlier call may have just broken a node, the node's
// checks may not be failing yet, and the floor would count it as healthy. In that case,
// findAfterCheckLag gives the checks time to fail, and then finds the nodes again.
func (r *Run) findAfterCheckLag(ctx context.Context) (targets.Found, error) {
	found, err := r.finder.Find(ctx, consul.SessionLifetime, r.recorder.Record)
	if err != nil {
		return found, err
	}
	lag := r.recorder.CheckLag(r.finder, found)
	if lag == 0 {
		return found, nil
	}

	r.client.Log.Info("waiting for the checks of nodes that an earlier call may have broken", "for", lag)
	if !consul.Sleep(ctx, lag) {
		return found, consul.ContextError(ctx)
	}
	return r.finder.Find(ctx, consul.SessionLifetime, r.recorder.Record)
}

// setNodesWithRecord is like setNodes, but for a run with an ID, which also expects the nodes of
// earlier calls.
func (r *Run) setNodesWithRecord(found targets.Found) error {
	if err := r.recorder.Expect(r.ctx, r.finder, found); err != nil {
		return err
	}
	r.setSelection(found, r.recorder.Targets())
	return nil
}
