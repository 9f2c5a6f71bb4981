package consulexec

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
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

// A mode is what WithID changes about a run. [plainRun] is the mode without an ID, and
// [idempotentRun] the one with it. A run asks its mode, and never looks at the ID itself. Only the
// state that a run without an ID never enters, [run.lock], uses idempotentRun directly.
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

// A plainRun is the mode of a run without an ID. Nothing of it outlives its sessions.
type plainRun struct {
	prefix string
}

func (plainRun) hasRecord() bool                                    { return false }
func (plainRun) beforeOffer(context.Context, *consul.Session) error { return nil }
func (plainRun) jobOwner(session *consul.Session) *consul.Session   { return session }
func (plainRun) leaseKey(jobKey string) string                      { return jobKey }
func (plainRun) isStopped() bool                                    { return false }
func (plainRun) isReplayed() bool                                   { return false }

func (plainRun) runGate(ctx context.Context, gate func(context.Context) error) error {
	return gate(ctx)
}

func (p plainRun) destroySession(ctx context.Context, session *consul.Session) error {
	layout := keys.Layout{Prefix: p.prefix, Session: session.ID}
	return destroyWithFences(ctx, session, layout.Folder())
}

func (p plainRun) cleanUp(ctx context.Context, session *consul.Session, _ map[string][]string) error {
	if session == nil {
		return nil
	}
	return p.destroySession(ctx, session)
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
	type payload struct {
		Command string
		Shell   string
		Args    []string          `json:",omitempty"`
		Env     map[string]string `json:",omitempty"`
		Stdin   []byte            `json:",omitempty"`
	}
	text, _ := json.Marshal(payload{ // strings and bytes can't fail
		Command: spec.Command,
		Shell:   spec.Shell,
		Args:    spec.Args,
		Env:     spec.Env,
		Stdin:   spec.Stdin,
	})
	return text
}

// lock is the work of stateLock. It takes the lock of the ID, finds the call's nodes unless they
// are known from an earlier session, and restores what the record says about them.
func (r *run) lock() error {
	if err := r.kind.beforeLock(r); err != nil {
		return err
	}

	id := r.idempotent
	if err := id.acquire(r.sessions.ctx, r.sessions.open); err != nil {
		return err
	}

	// All calls use the first call's name on the nodes. So the runner is a second defence
	// against running the command twice.
	r.jobs.runName = id.record.Head.RunName
	r.jobs.spec.Retention = nodeRetention(id.record.Head.TTL)

	r.jobs.queue.ExpireReservation() // the call may have waited for the lock for hours

	isFirstLock := !r.nodes.Known()
	var unreachable map[string]bool
	var err error
	if isFirstLock {
		unreachable, err = r.kind.expectWithRecord(r)
	}
	if err != nil && !errors.Is(err, ErrNoTargets) {
		return err
	}

	stopped := id.restore(unreachable)
	if err != nil && stopped != nil {
		return stopped // this matters more to the caller than that no node matches
	}
	if err != nil {
		return err
	}
	if isFirstLock {
		r.reporter.setTargets(id.targets())
	}
	if stopped != nil {
		r.veto = stopped // the run continues, to kill the commands and report their outcomes
	}
	return nil
}

// discoverWithRecord is [run.discover] for a call with an ID. It also returns the keys of the nodes
// in the record that are down or have left the catalog, which restore adds.
func (r *run) discoverWithRecord() (unreachable map[string]bool, err error) {
	id := r.idempotent
	ctx := r.sessions.ctx
	found, err := r.cfg.findTargets(ctx, r.client, consul.SessionLifetime, id.record.HasAcked)
	if err != nil {
		return nil, err
	}

	// A node that has acknowledged the command is reported with its outcome, not as down.
	unreachable = make(map[string]bool)
	alive := make(map[string]bool, len(found.alive))
	for _, name := range found.alive {
		alive[idempotency.KeyOf(name)] = true
	}
	for key := range id.record.Acked {
		if id.isMember(key) && !alive[key] {
			unreachable[key] = true
		}
	}
	found.down = slices.DeleteFunc(found.down, func(down downNode) bool {
		return id.record.HasAcked(down.name)
	})

	if found.noneAliveErr != nil && len(unreachable) > 0 {
		// No node is alive, but there are outcomes to report.
		found.alive = []string{}
		found.noneAliveErr = nil
	}
	if err := r.expect(found); err != nil {
		return nil, err
	}

	if found.noCatalogErr == nil {
		id.findUnreachableOutsiders(ctx, unreachable)
	}
	return unreachable, nil
}

// isMember reports whether the recorded node with this key belongs in the call's Result.
func (id *idempotentRun) isMember(key string) bool {
	return id.named == nil || id.named[key]
}

// findUnreachableOutsiders adds to unreachable the keys of those nodes outside WithNodes that the
// call would query in vain. If the catalog fails, the call only waits longer for them.
func (id *idempotentRun) findUnreachableOutsiders(ctx context.Context, unreachable map[string]bool) {
	var names []string
	for key, n := range id.record.Acked {
		if !id.isMember(key) && id.nodes.NeedsOutcome(n.Outcome) {
			names = append(names, n.Name)
		}
	}
	if names == nil {
		return
	}

	found, _ := catalog.Find(ctx, id.client, consul.StartRetryTime, catalog.Selection{Names: names})
	for _, down := range found.Down {
		unreachable[idempotency.KeyOf(down.Name)] = true
	}
}

// targets returns the nodes of EventTargets: all members but those that are down and have not run
// the command.
func (id *idempotentRun) targets() []string {
	var names []string
	for _, n := range id.nodes.Members() {
		if n.Phase != nodes.Down {
			names = append(names, n.Name)
		}
	}
	return names
}

// acquire waits until this call holds the lock of the ID. It calls open when it needs a session.
func (id *idempotentRun) acquire(
	ctx context.Context, open func(context.Context) (*consul.Session, error),
) error {
	for {
		if err := id.record.WaitUnlocked(ctx); err != nil {
			return err
		}
		session, err := open(ctx)
		if err != nil {
			return err
		}
		locked, err := id.record.TryLock(ctx, session.ID)
		if err != nil {
			return err
		}
		if locked {
			return id.adoptRunName()
		}
	}
}

// adoptRunName has the nodes expect the record's run name in what the runner prints. It fails if
// commands are running under another name.
func (id *idempotentRun) adoptRunName() error {
	mark := runner.Mark(id.record.Head.RunName)
	if !bytes.Equal(id.nodes.Config.Mark, mark) && id.nodes.Count(nodes.Running) > 0 {
		return fmt.Errorf("%w: its record was deleted, and another call has started over",
			idempotency.ErrExpired)
	}
	id.nodes.Config.Mark = mark
	return nil
}

// restore tells the nodes which of them have acknowledged the command, and with what outcome.
// unreachable has the keys of those that can't be queried. If the ID is stopped, restore has the
// commands killed, and returns an error that says by whom.
func (id *idempotentRun) restore(unreachable map[string]bool) (stopped error) {
	// The record may spell a name differently from the catalog.
	spelling := make(map[string]string)
	for _, n := range id.nodes.All() {
		spelling[idempotency.KeyOf(n.Name)] = n.Name
	}

	history := nodes.History{
		Members:     make(map[string]nodes.Outcome),
		Outsiders:   make(map[string]nodes.Outcome),
		Unreachable: make(map[string]bool),
	}
	for key, n := range id.record.Acked {
		name := cmp.Or(spelling[key], n.Name)
		history.Unreachable[name] = unreachable[key]
		if id.isMember(key) {
			history.Members[name] = n.Outcome
		} else {
			history.Outsiders[name] = n.Outcome
		}
	}

	// Two nodes whose names differ only in spelling share one entry, and neither may run twice.
	for _, n := range id.nodes.Members() {
		if recorded, hasAcked := id.record.Acked[idempotency.KeyOf(n.Name)]; hasAcked {
			history.Members[n.Name] = recorded.Outcome
		}
	}

	now := id.client.Clock.Now()
	id.nodes.Restore(history, now)

	mark := id.record.StoppedBy
	if mark == nil {
		return nil
	}
	id.nodes.StartKilling(now)
	return fmt.Errorf("%w by %s at %s", ErrStopped, mark.Host, mark.At.Local().Format(time.DateTime))
}

func (id *idempotentRun) hasRecord() bool { return true }

func (id *idempotentRun) beforeOffer(ctx context.Context, session *consul.Session) error {
	// Stop may have written its mark and then failed to end this session. Before the first
	// offer there is no need to look: taking the lock has just checked the mark.
	if id.nodes.Submitted() {
		if err := id.record.CheckLock(ctx, session.ID); err != nil {
			return err
		}
	}
	return session.EnsureFenceSession(ctx) // see jobOwner
}

// jobOwner prefers the session of the fences, because the keys of the run's own session outlive
// it. Without an offer there may be none, but queries contain no secrets.
func (id *idempotentRun) jobOwner(session *consul.Session) *consul.Session {
	return cmp.Or(session.FenceSession(), session)
}

// leaseKey returns the lock of the ID, because the job belongs to the other session.
func (id *idempotentRun) leaseKey(string) string { return id.record.LockKey() }

// runGate ends the gate's context if the ID is stopped meanwhile. That counts as an approval:
// the run continues to stateLock, where it finds the stop mark and starts nothing.
func (id *idempotentRun) runGate(ctx context.Context, gate func(context.Context) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	var watcher sync.WaitGroup
	defer watcher.Wait()
	defer cancel(nil)

	watcher.Go(func() {
		id.record.WaitStopped(ctx)
		cancel(ErrStopped)
	})

	err := gate(ctx)
	if errors.Is(context.Cause(ctx), ErrStopped) {
		return nil
	}
	return err
}

func (id *idempotentRun) destroySession(ctx context.Context, session *consul.Session) error {
	return id.checkpoint(ctx, session, id.record.Checkpoint)
}

// checkpoint saves the outcomes of nodes, destroys the session, and has recordAcks record its acks.
func (id *idempotentRun) checkpoint(
	ctx context.Context, session *consul.Session, recordAcks func(context.Context) error,
) error {
	// Only the holder of the lock may save outcomes, so this comes before the session's end.
	if err := id.record.SaveOutcomes(ctx, session.ID, id.nodes.Members()); err != nil {
		id.client.Log.Debug("the next call with the ID has to query the nodes again", "error", err)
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

func (id *idempotentRun) cleanUp(
	ctx context.Context, session *consul.Session, silent map[string][]string,
) error {
	var err error
	if session == nil {
		id.saveMissing(ctx, "")
		err = id.record.Close(ctx)
	} else {
		id.saveMissing(ctx, session.ID) // under the lock, so that the next holder sees them
		err = id.checkpoint(ctx, session, id.record.Close)
	}
	if err != nil {
		return err
	}
	if session == nil && len(silent) == 0 {
		return nil
	}

	// No fence is needed: the record now has all acks that there will ever be.
	for _, names := range silent {
		neverAcked := slices.DeleteFunc(names, id.record.HasAcked)
		id.nodes.Fenced(neverAcked, nil, id.client.Clock.Now())
	}

	if err := idempotency.Sweep(ctx, id.client, id.prefix); err != nil {
		id.client.Log.Debug("old IDs are left to the next run", "error", err)
	}
	return nil
}

// saveMissing records the nodes that this call reports as down, silent or skipped. If no node has
// acknowledged the command, there is no point: the record is about to be deleted.
func (id *idempotentRun) saveMissing(ctx context.Context, session string) {
	if len(id.record.Acked) == 0 && id.nodes.NumAcked() == 0 {
		return
	}
	if err := id.record.SaveMissing(ctx, session, id.nodes.Limits().Missing); err != nil {
		id.client.Log.Debug("the next call with the ID reports the missing nodes as new", "error", err)
	}
}

func (id *idempotentRun) isStopped() bool { return id.record.StoppedBy != nil }

func (id *idempotentRun) isReplayed() bool { return id.record.IsReplayed() }
