package engine

import (
	"context"
	"errors"

	"github.com/consulexec/consulexec/internal/nodes"
	"github.com/consulexec/consulexec/internal/recordstore"
	"github.com/consulexec/consulexec/internal/runsession"
)

// This file has the task Collect, by which a run of a deploy group waits for the commands of a predecessor.
// An inner run takes the lock of that ID, and saves how the command has ended on the named nodes. It starts
// nothing. If the ID is stopped, or all those outcomes are final, [Run.lock] has it kill what is left of the
// command. In the end, [Run.verify] waits until Consul has the outcomes. [Run.firstState] says where the
// task begins, and run.go has its settings.

// collect is the run's [recordsync.Collector]. It makes the inner run, with sessions of its own.
func (r *Run) collect(ctx context.Context, id string, names []string) error {
	client := r.client.Fork()
	defer client.Pool.Release()
	client.Log = client.Log.With("predecessor", id)

	config := r.sessions.Config
	config.Client = client
	sessions := runsession.NewManager(ctx, config)
	defer sessions.CancelTasks()

	other := New(ctx, Collect, r.cfg.ForCollecting(id, names), sessions, r.jobs.runName)
	other.recorder.Abandon() // nobody sees its results, so they stay new
	other.Execute(unobserved{})

	// That the other ID is stopped or has just been swept is no error, and says nothing about this one.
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
