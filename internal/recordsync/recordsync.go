// Package recordsync keeps the nodes of one call in step with the record of its ID: it restores what
// earlier calls have done, and saves each ack and outcome. It decides what is saved and when, and package
// recordstore has the keys and the transactions.
//
// Start with [Recorder.Restore] and [Recorder.Save], in recorder.go. The other files are:
//
//   - lock.go says when the call takes the steps of [recordstore.Lock], and wait.go covers the time between.
//   - expect.go joins the call's selection with those of earlier calls.
//   - takeover.go waits for the earlier runs of a deploy group, and supersedes them.
//   - call.go says which of the call's options the record keeps, and errors.go why it refuses a call.
//   - reader.go has the [Reader] of OutputOf, which cannot write. restorer.go has what both types share.
//
// To a call, a node is one of these:
//
//   - Selected: it matches the call's options. Only such nodes get the job, count for percentages
//     and make batches grow.
//   - Only recorded: it does not match, but another call has started the command there. It counts
//     for the limits. It is a member of the Result, unless the call has WithNodes without it.
//   - Written off: WithoutNodes names it. If it has started, it counts for the limits too.
package recordsync

import (
	"github.com/consulexec/consulexec/internal/recordstore"
	"github.com/consulexec/consulexec/internal/rollout"
	"github.com/consulexec/consulexec/internal/runsession"
	"github.com/consulexec/consulexec/internal/settings"
)

// New returns the Recorder of the call with this UUID, which must not have opened a session yet. From
// then on, the manager flushes and checkpoints the record whenever it destroys a session.
func New(
	cfg *settings.Settings, sessions *runsession.Manager, rollout *rollout.Rollout, uuid string,
) *Recorder {
	view := recordstore.NewView(callOf(cfg, uuid, sessions.OutageLimit))
	lock := recordstore.NewLock(sessions.Client, view)

	r := &Recorder{
		restorer: newRestorer(cfg, sessions.Client, rollout),
		Takeover: &Takeover{cfg: cfg, sessions: sessions, lock: lock, record: &view.Contents},
		sessions: sessions,
		view:     view,
		lock:     lock,
	}
	r.record = &view.Contents

	sessions.UseFor(runsession.Lock{Key: lock.Key(), Destroy: r.destroySession})
	return r
}
