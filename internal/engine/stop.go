package engine

// This file has the task Stop. It marks the ID as stopped, and then does what every call with a stopped ID
// does: [Run.lock] finds the mark, and has the main loop skip the nodes that have not started and kill the
// commands. [Run.verify] returns ErrStopped, which [Run.Outcome] takes for the success of this task.
//
// The call that held the lock loses its session, and competes with this one for the lock again. Whichever
// gets it first kills the commands. The other waits, and then kills what is left.

// mark is the work of stateMark. It marks the ID as stopped, and evicts the holder of its lock.
func (r *Run) mark() error {
	err := r.recorder.MarkStopped(r.sessions.Context())
	r.hasMarked = err == nil
	return err
}
