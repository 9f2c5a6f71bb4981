package consulexec

import (
	"errors"
	"slices"

	"github.com/consulexec/consulexec/internal/engine"
	"github.com/consulexec/consulexec/internal/runner"
	"github.com/consulexec/consulexec/internal/settings"
)

// outputOptions are the options that OutputOf takes, besides the connectionOptions.
var outputOptions = []string{
	"WithNodes", "WithoutOutput", "WithStderr", "WithAckTimeout", "WithHeartbeat", "WithRecovery",
	"OnSubmit", "OnAck", "OnOutput", "OnLine", "OnExit", "OnLost", "OnEvent", "OnDone", "OnError",
}

// errNoCommand is the error of the methods that describe a command, for an Exec of OutputOf.
var errNoCommand = errors.New("consulexec: the Exec of OutputOf starts no command")

// OutputOf returns an Exec that fetches what the command of an idempotent run (see [WithID]) has
// printed. It needs only the ID, and works from any machine. Like [New], it only checks its
// arguments. Start the Exec as usual: its events and its [Result] report the nodes that have
// started the command in any call, with their output and outcome.
//
// The Exec does not take the lock, and affects neither the record, nor the command, nor other
// calls. But the output is kept on the nodes, so it has to query them, and the token needs what
// that of a run does. A node keeps its output for the ID's TTL plus a day, unless it reboots or its
// agent stays down. One that has exited and cannot send its output has [ErrOutputMissing].
//
// If no call holds the lock at the start, the Exec waits for commands that are still running, and
// delivers their output as it grows. Otherwise it leaves them to that call: such a node is
// [StateRunning], and has no last event.
//
// The error of the run is nil if the command has exited with status 0 on all of these nodes, and
// all of them have sent their output. [Status] says whether other nodes are still to come, and
// whether they are healthy. The error matches what that of Status does, [ErrIDExpired] if the record
// no longer has the nodes, or [ErrNoTargets] if none has started. [Result.Submitted] is always
// false.
//
// Standard error is in [NodeResult.Stderr] if the command was started with [WithStderr]. The Result
// keeps the first 1 MiB of each node's output, and [OnOutput] gets all of it.
//
// OutputOf takes the options of [Status], and these:
//
//   - [WithNodes]. A name that has not started the command is an [*OptionError] of the run, and the
//     other nodes are reported nevertheless.
//   - All callbacks but [OnBatch] and [OnOutlook].
//   - [WithoutOutput] and [WithAckTimeout].
//   - [WithHeartbeat], which counts as at most 15 s, and [WithRecovery], with a default of 15 s.
//   - WithStderr, which has no effect.
func OutputOf(id string, options ...Option) (*Exec, error) {
	// A node that is down is not worth the two minutes for which a call would wait.
	shortRecovery := WithRecovery(settings.MinLostTimeout)

	options = slices.Concat([]Option{shortRecovery}, options, []Option{withRecord(id), limitHeartbeat})
	cfg, errs := newRecordConfig("OutputOf", outputOptions, options)
	if len(errs) > 0 {
		return nil, joinPrefixed(errs)
	}
	return newExec(cfg, engine.Read)
}

// limitHeartbeat is an Option that has several heartbeats fit into each query of OutputOf. Without any,
// the node of a silent command would count as lost.
func limitHeartbeat(c *config) {
	c.Heartbeat = min(c.Heartbeat, runner.ReadLimit/4)
}
