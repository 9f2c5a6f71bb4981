package engine

import (
	"context"
	"errors"

	"github.com/consulexec/consulexec/internal/nodes"
	"github.com/consulexec/consulexec/internal/recordstore"
	"github.com/consulexec/consulexec/internal/runsession"
)

// This file contains the task Collect. A run in a deploy group uses it to wait for the commands of
// an earlier run in the group, one of its predecessors (see [recordstore.Succession]).
//
// The waiting run creates an inner run, which acquires the lock of the predecessor's ID and saves
// how the command ended on the named nodes. The inner run starts no command. If the ID is stopped,
// [Run.lock] makes the inner run kill the commands. The inner run also sends a kill if the outcomes
// of all those nodes are final, to find out whether any process has outlived its runner or survived
// an earlier kill. Finally, [Run.verify] waits until Consul has stored the outcomes.
//
// [Run.firstState] chooses the task's first state, and run.go contains its settings.

// collect is the run's [recordsync.Collector]. It executes the inner run, which has its own
// sessions.
func (r *Run) collect(ctx context.Context, id string, names []string) error {
	client := r.client.Fork()
	defer client.Pool.Release()
	client.Log = client.Log.With("predecessor", id)

	config := r.sessions.Config
	config.Client = client
	sessions := runsession.NewManager(ctx, config)
	defer sessions.CancelTasks()

	other := New(ctx, Collect, r.cfg.ForCollecting(id, names), sessions, r.jobs.runName)
	// No caller sees the inner run's results, so the record must not mark them as returned.
	other.recorder.Abandon()
	other.Execute(unobserved{})

	// It is not an error if the other ID is stopped, or if its record has just expired and been
	// swept. Neither says anything about this run's own ID.
	if errors.Is(other.cause, recordstore.ErrStopped) || errors.Is(other.cause, recordstore.ErrExpired) {
		return nil
	}
	return other.cause
}

// unobserved is the Observer of a run that only works on a record.
type unobserved struct{}

func (unobserved) Targets([]string, *Plan) {}
func (unobserved) Accepted()               {}
func (unobserved) Submitted()              {}
func (unobserved) Report(nodes.Report)     {}
func (unobserved) NodeResult(*nodes.Node)  {}
func (unobserved) LockWait(string)         {}
func (unobserved) Warning(string, string)  {}
func (unobserved) Ended(Outcome)           {}

func (unobserved) Gate(context.Context, []string, nodes.Progress, Outcome) error { return nil }
