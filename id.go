package consulexec

import (
	"context"
	"errors"

	"github.com/consulexec/consulexec/internal/consul"
	"github.com/consulexec/consulexec/internal/recorder"
)

// mark is the work of stateMark.
func (r *run) mark() error {
	err := r.recorder.MarkStopped(r.sessions.Context())
	r.hasMarked = err == nil
	return err
}

// lock is the work of stateLock. It takes the lock of the ID, finds the call's nodes unless they
// are known from an earlier session, and restores what the record says about them.
func (r *run) lock() error {
	ctx := r.sessions.Context()

	err := r.recorder.Lock(ctx)
	if errors.Is(err, ErrStopped) {
		r.veto = err
	}
	if err != nil {
		return err
	}

	r.jobs.adopt(r.recorder.Head())
	r.jobs.queue.ExpireReservation() // the call may have waited for the lock for hours

	switch {
	case r.nodes.Known():
		r.recorder.Restore() // the call has held the lock before
	case r.task == taskStop:
		r.expectStarted(ctx)
	default:
		if err := r.discoverWithRecord(ctx); err != nil {
			return err
		}
	}
	r.recorder.SaveVerdicts(ctx)

	// A call with a stopped ID keeps running, to kill the commands and report their outcomes.
	if r.isStopped() {
		r.veto = r.recorder.StoppedError()
		r.recorder.RestoreNotes()
		r.nodes.StartKilling(r.client.Clock.Now())
	}
	return nil
}

// expectStarted sets the nodes of Stop.
func (r *run) expectStarted(ctx context.Context) {
	r.recorder.ExpectStarted()
	r.reporter.setTargets(r.recorder.Targets())

	// A typo is reported, but must not keep the commands running.
	if err := r.finder.FindTypo(ctx, r.recorder.Knows); err != nil {
		r.typos = append(r.typos, err)
	}
}

// discoverWithRecord is discover for a call that holds the lock for the first time.
func (r *run) discoverWithRecord(ctx context.Context) error {
	found, err := r.finder.Find(ctx, consul.SessionLifetime, r.recorder.Knows)
	if err != nil {
		return err
	}

	err = r.expect(found)
	if errors.Is(err, ErrNoTargets) && r.isStopped() {
		return r.recorder.StoppedError() // this matters more to the caller than that no node matches
	}
	return err
}

// read is the work of stateRead. It reads the record, opens the session, and expects the nodes that have
// started.
func (r *run) read() error {
	ctx := r.sessions.Context()

	record := recorder.NewReader(r.cfg.Settings, r.sessions, r.nodes, r.jobs.runName)
	if err := record.Read(ctx); err != nil {
		return err
	}
	r.typos = record.NotStarted

	if _, err := r.sessions.Open(ctx); err != nil {
		return err
	}
	r.jobs.adopt(record.Head())
	record.Expect()
	r.reporter.setTargets(record.Targets())
	return nil
}
