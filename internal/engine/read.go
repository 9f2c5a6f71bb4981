package engine

import "github.com/consulexec/consulexec/internal/recordsync"

// This file has the task Read, which queries the nodes that the record has as started. It reads the record
// once, without the lock. So it has no recorder, and continues as a run without an ID does.

// read is the work of stateRead. It reads the record, opens the session, and expects the nodes that have
// started.
func (r *Run) read() error {
	ctx := r.sessions.Context()

	record := recordsync.NewReader(r.cfg, r.client, r.rollout)
	if err := record.Read(ctx); err != nil {
		return err
	}
	r.nameErrs = record.NotStarted

	if _, err := r.sessions.Open(ctx); err != nil {
		return err
	}
	r.jobs.adopt(record.Head())
	record.Expect()
	r.reporter.setTargets(record.Targets(), nil)
	return nil
}
