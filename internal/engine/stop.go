package engine

// This file contains the task Stop. The task marks the ID as stopped, and then behaves like any
// call with a stopped ID: [Run.lock] finds the mark, and makes the main loop kill the commands and
// skip the nodes that have not started. [Run.verify] returns ErrStopped, which [Run.Outcome] treats
// as success for this task.
//
// The call that held the lock loses its session, and then competes with Stop for the lock.
// Whichever acquires the lock first kills the commands. The other waits for the lock, and then
// kills any commands that remain.

// mark does the work of stateMark. It marks the ID as stopped, and evicts the holder of its lock.
func (r *Run) mark() error {
	err := r.recorder.MarkStopped(r.sessions.Context())
	r.hasMarked = err == nil
	return err
}
