package engine

import "github.com/consulexec/consulexec/internal/recordsync"

// This file contains the task Read, which queries the nodes that have started according to the
// record. The task reads the record once, without acquiring its lock. It therefore has no recorder,
// and continues like a run without an ID.

// read does the work of stateRead. It reads the record, opens the session, and makes the run expect
// the nodes that have started.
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
