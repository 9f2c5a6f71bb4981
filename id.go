package consulexec

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/consulexec/consulexec/internal/catalog"
	"github.com/consulexec/consulexec/internal/consul"
	"github.com/consulexec/consulexec/internal/idempotency"
	"github.com/consulexec/consulexec/internal/keys"
	"github.com/consulexec/consulexec/internal/nodes"
	"github.com/consulexec/consulexec/internal/runner"
)

// A mode is what WithID changes about sessions, jobs and gates. [singleCallRun] is the mode without
// an ID, and [idempotentRun] the one with it.
//
// Where an ID only changes a decision, the code asks hasRecord. The work of stateLock, which only a
// run with an ID enters, uses idempotentRun directly: see [run.lock] and [kind].
type mode interface {
	// hasRecord reports whether the run has a record, from which later calls can continue it. It
	// then takes the record's lock under each session, and the acks of nodes outlive that session.
	hasRecord() bool

	// beforeOffer is called before each offer. An error prevents the offer.
	beforeOffer(ctx context.Context, session *consul.Session) error

	// jobOwner returns the session that locks the jobs, and deletes them when it ends.
	jobOwner(session *consul.Session) *consul.Session

	// leaseKey returns a key that the run's own session holds while a job is open.
	leaseKey(jobKey string) string

	// runGate calls the gate, with a context derived from ctx.
	runGate(ctx context.Context, gate func(context.Context) error) error

	// destroySession destroys a session that another one may follow.
	destroySession(ctx context.Context, session *consul.Session) error

	// cleanUp destroys the run's last session, which is nil if the run has none. With a record,
	// it also finds out which of the silent nodes, given by dispatch, never got the job.
	cleanUp(ctx context.Context, session *consul.Session, silent map[string][]string) error

	// isStopped reports whether the run has seen that Stop was called for it.
	isStopped() bool

	// isReplayed reports whether earlier calls have reported all that this one does.
	isReplayed() bool
}

// A singleCallRun is the mode of a run without an ID. Nothing of it outlives its sessions.
type singleCallRun struct {
	prefix string
}

func (singleCallRun) hasRecord() bool                                    { return false }
func (singleCallRun) beforeOffer(context.Context, *consul.Session) error { return nil }
func (singleCallRun) jobOwner(session *consul.Session) *consul.Session   { return session }
func (singleCallRun) leaseKey(jobKey string) string                      { return jobKey }
func (singleCallRun) isStopped() bool                                    { return false }
func (singleCallRun) isReplayed() bool                                   { return false }

func (singleCallRun) runGate(ctx context.Context, gate func(context.Context) error) error {
	return gate(ctx)
}

func (s singleCallRun) destroySession(ctx context.Context, session *consul.Session) error {
	layout := keys.Layout{Prefix: s.prefix, Session: session.ID}
	return destroyWithFences(ctx, session, layout.Folder())
}

func (s singleCallRun) cleanUp(ctx context.Context, session *consul.Session, _ map[string][]string) error {
	if session == nil {
		return nil
	}
	return s.destroySession(ctx, session)
}

// An idempotentRun is the mode of a run with an ID. It connects the nodes of this call with the
// ID's record in Consul, which all calls share. See package idempotency.
type idempotentRun struct {
	record *idempotency.Record
	client *consul.Client
	nodes  *nodes.Set
	prefix string

	// named has the idempotency.KeyOf each name of WithNodes. It is nil without that option.
	named map[string]bool
}

func newIdempotentRun(
	cfg *config, client *consul.Client, set *nodes.Set, uuid string, outageLimit time.Duration,
) *idempotentRun {
	record := idempotency.New(client, idempotency.Call{
		Prefix:   cfg.prefix,
		ID:       cfg.id,
		User:     currentUser() + "@" + consul.Hostname(),
		Reason:   cfg.spec.Reason,
		RunName:  uuid,
		Payload:  payloadOf(cfg.spec),
		TTL:      cfg.retention,
		RetryFor: outageLimit,
	})
	var named map[string]bool
	if cfg.names != nil {
		named = make(map[string]bool, len(cfg.names))
		for _, name := range cfg.names {
			named[idempotency.KeyOf(name)] = true
		}
	}

	return &idempotentRun{
		record: record,
		client: client,
		nodes:  set,
		prefix: cfg.prefix,
		named:  named,
	}
}

// payloadOf returns what all calls with an ID must agree on. Calls that mean the same get the
// same bytes: empty fields are left out, and the variables are sorted.
func payloadOf(spec runner.Spec) []byte {
	// What need not be UTF-8 is given as bytes. In a string, JSON would replace invalid ones.
	payload := struct {
		Command []byte
		Shell   string
		Args    [][]byte          `json:",omitempty"`
		Env     map[string]string `json:",omitempty"`
		Stdin   []byte            `json:",omitempty"`
	}{
		Command: []byte(spec.Command),
		Shell:   spec.Shell,
		Env:     spec.Env,
		Stdin:   spec.Stdin,
	}
	for _, arg := range spec.Args {
		payload.Args = append(payload.Args, []byte(arg))
	}
	return marshal(payload)
}

// lock is the work of stateLock. It takes the lock of the ID, finds the call's nodes unless they
// are known from an earlier session, and restores what the record says about them.
func (r *run) lock() error {
	if err := r.kind.beforeLock(r); err != nil {
		return err
	}

	idem := r.idempotent
	err := idem.acquire(r.sessions.ctx, r.sessions.open)
	if errors.Is(err, ErrStopped) {
		r.veto = idem.stoppedError()
		return r.veto
	}
	if err != nil {
		return err
	}

	if !idem.isStopped() {
		ctx, session := r.sessions.ctx, r.sessions.current
		r.sessions.tasks.Go(func() { idem.record.YieldToStop(ctx, session) })
	}

	// All calls use the first call's name on the nodes. So the runner is a second defence
	// against running the command twice.
	r.jobs.runName = idem.record.Head.RunName
	r.jobs.spec.Retention = nodeRetention(idem.record.Head.TTL)

	r.jobs.queue.ExpireReservation() // the call may have waited for the lock for hours

	if r.nodes.Known() {
		idem.restore(nil) // the call has held the lock before
	} else if err := r.expectAndRestore(); err != nil {
		return err
	}

	// A call with a stopped ID keeps running, to kill the commands and report their outcomes.
	if idem.isStopped() {
		r.veto = idem.stoppedError()
		r.nodes.StartKilling(r.client.Clock.Now())
	}
	return nil
}

// expectAndRestore finds the nodes of a call that holds the lock for the first time, and restores
// what the record says about them.
func (r *run) expectAndRestore() error {
	idem := r.idempotent
	unreachable, err := r.kind.expectWithRecord(r)
	if err != nil && !errors.Is(err, ErrNoTargets) {
		return err
	}

	// Even without targets, the record decides whether a limit is reached.
	idem.restore(unreachable)

	if err != nil && idem.isStopped() {
		return idem.stoppedError() // this matters more to the caller than that no node matches
	}
	if err != nil {
		return err
	}
	r.reporter.setTargets(idem.targets())
	return nil
}

// discoverWithRecord is [run.discover] for a call with an ID. It also returns the keys of the nodes
// in the record that are down or have left the catalog, which restore adds.
func (r *run) discoverWithRecord() (unreachable map[string]bool, err error) {
	idem := r.idempotent
	ctx := r.sessions.ctx
	found, err := r.cfg.findTargets(ctx, r.client, consul.SessionLifetime, idem.record.HasAcked)
	if err != nil {
		return nil, err
	}

	// A node that has acknowledged the command is reported with its outcome, not as down.
	unreachable = make(map[string]bool)
	alive := make(map[string]bool, len(found.alive))
	for _, name := range found.alive {
		alive[idempotency.KeyOf(name)] = true
	}
	for key := range idem.record.Acked {
		if idem.isMember(key) && !alive[key] {
			unreachable[key] = true
		}
	}
	found.down = slices.DeleteFunc(found.down, func(down downNode) bool {
		return idem.record.HasAcked(down.name)
	})

	// Even if no node is alive, the call goes ahead if it has outcomes to report.
	r.markDown(found)
	if found.hasNoneAlive() && len(unreachable) == 0 {
		return nil, r.cfg.noTargetsError(found)
	}
	r.expectAlive(found)

	if found.noCatalogErr == nil {
		idem.findUnreachableOutsiders(ctx, unreachable)
	}
	return unreachable, nil
}

// isMember reports whether the recorded node with this key belongs in the call's Result.
func (idem *idempotentRun) isMember(key string) bool {
	return idem.named == nil || idem.named[key]
}

// findUnreachableOutsiders adds to unreachable the keys of those nodes outside WithNodes that the
// call would query in vain. If the catalog fails, the call only waits longer for them.
func (idem *idempotentRun) findUnreachableOutsiders(ctx context.Context, unreachable map[string]bool) {
	var names []string
	for key, n := range idem.record.Acked {
		if !idem.isMember(key) && idem.nodes.NeedsOutcome(n.Outcome) {
			names = append(names, n.Name)
		}
	}
	if names == nil {
		return
	}

	found, _ := catalog.Find(ctx, idem.client, consul.StartRetryTime, catalog.Selection{Names: names})
	for _, down := range found.Down {
		unreachable[idempotency.KeyOf(down.Name)] = true
	}
}

// targets returns the nodes of EventTargets: all members but those that are down and have not run
// the command.
func (idem *idempotentRun) targets() []string {
	var names []string
	for _, n := range idem.nodes.Members() {
		if n.Phase != nodes.Down {
			names = append(names, n.Name)
		}
	}
	return names
}

// acquire waits until this call holds the lock of the ID. It calls open when it needs a session.
func (idem *idempotentRun) acquire(
	ctx context.Context, open func(context.Context) (*consul.Session, error),
) error {
	for {
		if err := idem.record.WaitUnlocked(ctx); err != nil {
			return err
		}
		session, err := open(ctx)
		if err != nil {
			return err
		}
		locked, err := idem.record.TryLock(ctx, session.ID)
		if err != nil {
			return err
		}
		if locked {
			return idem.adoptRunName()
		}
	}
}

// adoptRunName has the nodes expect the record's run name in what the runner prints. It fails if
// commands are running under another name.
func (idem *idempotentRun) adoptRunName() error {
	mark := runner.Mark(idem.record.Head.RunName)
	if !bytes.Equal(idem.nodes.Config.Mark, mark) && idem.nodes.Count(nodes.Running) > 0 {
		return fmt.Errorf("%w: its record was deleted, and another call has started over",
			idempotency.ErrExpired)
	}
	idem.nodes.Config.Mark = mark
	return nil
}

// restore tells the nodes which of them have acknowledged the command, and with what outcome.
// unreachable has the keys of those that can't be queried.
func (idem *idempotentRun) restore(unreachable map[string]bool) {
	// The record may spell a name differently from the catalog.
	spelling := make(map[string]string)
	for _, n := range idem.nodes.All() {
		spelling[idempotency.KeyOf(n.Name)] = n.Name
	}

	history := nodes.History{
		Members:     make(map[string]nodes.Outcome),
		Outsiders:   make(map[string]nodes.Outcome),
		Unreachable: make(map[string]bool),
	}
	for key, n := range idem.record.Acked {
		name := cmp.Or(spelling[key], n.Name)
		history.Unreachable[name] = unreachable[key]
		if idem.isMember(key) {
			history.Members[name] = n.Outcome
		} else {
			history.Outsiders[name] = n.Outcome
		}
	}

	// Two nodes whose names differ only in spelling share one entry, and neither may run twice.
	for _, n := range idem.nodes.Members() {
		if recorded, hasAcked := idem.record.Acked[idempotency.KeyOf(n.Name)]; hasAcked {
			history.Members[n.Name] = recorded.Outcome
		}
	}

	idem.nodes.Restore(history, idem.client.Clock.Now())
}

// stoppedError returns the error of a call whose ID is stopped. It says by whom, and why.
func (idem *idempotentRun) stoppedError() error {
	mark := idem.record.StoppedBy
	err := fmt.Errorf("%w by %s at %s", ErrStopped, mark.User, mark.At.Local().Format(time.DateTime))
	if mark.Reason != "" {
		return fmt.Errorf("%w (%s)", err, mark.Reason)
	}
	return err
}

func (idem *idempotentRun) hasRecord() bool { return true }

func (idem *idempotentRun) beforeOffer(ctx context.Context, session *consul.Session) error {
	// Stop may have written its mark and then failed to end this session. Before the first
	// offer there is no need to look: taking the lock has just checked the mark.
	if idem.nodes.Submitted() {
		if err := idem.record.CheckLock(ctx, session.ID); err != nil {
			return err
		}
	}
	return session.EnsureFenceSession(ctx) // see jobOwner
}

// jobOwner prefers the session of the fences, because the keys of the run's own session outlive
// it. Without an offer there may be none, but queries contain no secrets.
func (idem *idempotentRun) jobOwner(session *consul.Session) *consul.Session {
	return cmp.Or(session.FenceSession(), session)
}

// leaseKey returns the lock of the ID, because the job belongs to the other session.
func (idem *idempotentRun) leaseKey(string) string { return idem.record.LockKey() }

// runGate ends the gate's context if the ID is stopped meanwhile. That counts as an approval:
// the run continues to stateLock, where it finds the stop mark and starts nothing.
func (idem *idempotentRun) runGate(ctx context.Context, gate func(context.Context) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	var watcher sync.WaitGroup
	defer watcher.Wait()
	defer cancel(nil)

	watcher.Go(func() {
		idem.record.WaitStopped(ctx)
		cancel(ErrStopped)
	})

	err := gate(ctx)
	if errors.Is(context.Cause(ctx), ErrStopped) {
		return nil
	}
	return err
}

func (idem *idempotentRun) destroySession(ctx context.Context, session *consul.Session) error {
	return idem.checkpoint(ctx, session, idem.record.Checkpoint)
}

// checkpoint saves the outcomes of nodes, destroys the session, and has recordAcks record its acks.
func (idem *idempotentRun) checkpoint(
	ctx context.Context, session *consul.Session, recordAcks func(context.Context) error,
) error {
	// Only the holder of the lock may save outcomes, so this comes before the session's end.
	if err := idem.record.SaveOutcomes(ctx, session.ID, idem.nodes.Members()); err != nil {
		idem.client.Log.Debug("the next call with the ID has to query the nodes again", "error", err)
	}

	// Once the session is gone, no agent can write another ack, so the checkpoint is complete.
	if err := session.Destroy(ctx); err != nil {
		return err
	}
	if err := recordAcks(ctx); err != nil {
		return err
	}

	// The fences go last. If the checkpoint fails, they keep the next call from taking them
	// for acks of agents.
	if fences := session.FenceSession(); fences != nil {
		return fences.Destroy(ctx)
	}
	return nil
}

func (idem *idempotentRun) cleanUp(
	ctx context.Context, session *consul.Session, silent map[string][]string,
) error {
	var err error
	if session == nil {
		idem.saveMissing(ctx, "")
		err = idem.record.Close(ctx)
	} else {
		idem.saveMissing(ctx, session.ID) // under the lock, so that the next holder sees them
		err = idem.checkpoint(ctx, session, idem.record.Close)
	}
	if err != nil {
		return err
	}
	if session == nil && len(silent) == 0 {
		return nil
	}

	// No fence is needed: the record now has all acks that there will ever be.
	for _, names := range silent {
		neverAcked := slices.DeleteFunc(names, idem.record.HasAcked)
		idem.nodes.Fenced(neverAcked, nil, idem.client.Clock.Now())
	}

	if err := idempotency.Sweep(ctx, idem.client, idem.prefix); err != nil {
		idem.client.Log.Debug("old IDs are left to the next run", "error", err)
	}
	return nil
}

// saveMissing records the nodes that this call reports as down, silent or skipped. If no node has
// acknowledged the command, there is no point: the record is about to be deleted.
func (idem *idempotentRun) saveMissing(ctx context.Context, session string) {
	if len(idem.record.Acked) == 0 && idem.nodes.NumAcked() == 0 {
		return
	}
	if err := idem.record.SaveMissing(ctx, session, idem.nodes.Limits().Missing); err != nil {
		idem.client.Log.Debug("the next call with the ID reports the missing nodes as new", "error", err)
	}
}

func (idem *idempotentRun) isStopped() bool { return idem.record.StoppedBy != nil }

func (idem *idempotentRun) isReplayed() bool { return idem.record.IsReplayed() }
