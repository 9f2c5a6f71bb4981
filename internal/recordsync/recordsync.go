// Package recordsync synchronizes the nodes of one call with the record of the call's ID.
//
// A call is one invocation of consulexec.Run, and all calls with the same ID make up one run. They
// share a record in Consul's KV store, which says what each node has done. This package restores
// from the record what earlier calls did, and saves each new ack and outcome. It decides what is
// saved and when, while package recordstore defines the keys and the transactions. Other terms,
// such as offer and safeguard, are defined under "Terms" in docs/internals/design.md.
//
// Start reading with [Recorder.Restore] and [Recorder.Save], in recorder.go. The other files are:
//
//   - lock.go decides when the call takes each step of [recordstore.Lock].
//   - wait.go covers the time that the call spends waiting without the lock.
//   - expect.go combines the call's selection of nodes with the selections of earlier calls.
//   - takeover.go waits for the earlier runs of a deploy group, and supersedes them.
//   - call.go determines which of the call's options the record stores.
//   - errors.go contains errors that explain why a call is refused.
//   - reader.go contains the [Reader], which OutputOf uses, and which cannot write to the record.
//   - restorer.go contains the code that Recorder and Reader share.
//
// A call distinguishes three kinds of node:
//
//   - A selected node matches the call's options. Only selected nodes receive the job, count toward
//     percentages, and count toward the successes that move a rollout to its next batch size.
//   - A node that is only recorded does not match, but another call started the command on it. The
//     node counts toward the limits. It is also a member of the call's Result, unless the call uses
//     WithNodes and does not name the node there.
//   - A written-off node is one that WithoutNodes names. If it has started the command, it too
//     counts toward the limits.
package recordsync

import (
	"github.com/consulexec/consulexec/internal/recordstore"
	"github.com/consulexec/consulexec/internal/rollout"
	"github.com/consulexec/consulexec/internal/runsession"
	"github.com/consulexec/consulexec/internal/settings"
)

// New returns a Recorder for the call with the given UUID. The call must not have opened a session
// yet. After New, the session manager flushes and checkpoints the record whenever it destroys a
// session.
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
