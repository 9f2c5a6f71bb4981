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
	"github.com/consulexec/consulexec/internal/process"
	"github.com/consulexec/consulexec/internal/runner"
	"github.com/consulexec/consulexec/internal/settings"
	"github.com/consulexec/consulexec/internal/wire"
)

// A mode is what WithID changes about sessions, jobs and gates. [singleCallRun] is the mode without
// an ID, and [idempotentRun] the one with it.
//
// Where an ID only changes a decision, the code asks hasRecord. The work of stateLock, which only a
// run with an ID enters, uses idempotentRun directly: see [run.lock].
type mode interface {
	// hasRecord reports whether the run has a record, from which later calls can continue it. It
	// then takes the record's lock under each session, and the acks of nodes outlive that session.
	hasRecord() bool

	// save hands what has happened to nodes to the record. It does not wait for Consul.
	save()

	// beforeOffer is called before each offer. An error prevents the offer.
	beforeOffer(ctx context.Context, session *consul.Session) error

	// jobOwner returns the session that locks the jobs, and deletes them when it ends.
	jobOwner(session *consul.Session) *consul.Session

	// leaseKey returns a key that the run's own session holds while a job is open.
	leaseKey(jobKey string) string

	// beforeWait is called before the run gives up a session to wait for health or for the gate. An
	// error prevents that.
	beforeWait(ctx context.Context, sessionName string, wait idempotency.Wait) error

	// untilStopped calls wait, with a context derived from ctx.
	untilStopped(ctx context.Context, wait func(context.Context) error) error

	// afterRefusal is called if the gate has returned an error, before the run cleans up.
	afterRefusal(ctx context.Context)

	// destroySession destroys a session that another one may follow.
	destroySession(ctx context.Context, session *consul.Session) error

	// abandon is called before cleanUp if the caller may never see the run's Result.
	abandon()

	// cleanUp destroys the run's last session, which is nil if the run has none. With a record,
	// it also finds out which of the silent nodes, given by dispatch, never got the job.
	cleanUp(ctx context.Context, session *consul.Session, silent map[string][]string) error

	// isStopped reports whether the run has seen that Stop was called for it.
	isStopped() bool

	// isReplayed reports, after cleanUp, whether earlier calls have returned every result.
	isReplayed() bool
}

// A singleCallRun is the mode of a run without an ID, and of OutputOf. Nothing of it outlives its
// sessions.
type singleCallRun struct {
	prefix string
}

func (singleCallRun) hasRecord() bool                                    { return false }
func (singleCallRun) afterRefusal(context.Context)                       {}
func (singleCallRun) abandon()                                           {}
func (singleCallRun) save()                                              {}
func (singleCallRun) beforeOffer(context.Context, *consul.Session) error { return nil }
func (singleCallRun) jobOwner(session *consul.Session) *consul.Session   { return session }
func (singleCallRun) leaseKey(jobKey string) string                      { return jobKey }
func (singleCallRun) isStopped() bool                                    { return false }
func (singleCallRun) isReplayed() bool                                   { return false }

func (singleCallRun) beforeWait(context.Context, string, idempotency.Wait) error {
	return nil
}

func (singleCallRun) untilStopped(ctx context.Context, wait func(context.Context) error) error {
	return wait(ctx)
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
//
// This file has the lock and the sessions, and record.go has the nodes.
type idempotentRun struct {
	cfg    *config
	client *consul.Client
	nodes  *nodes.Set

	record   *idempotency.Record
	writer   *idempotency.Writer   // nil unless a session of the call has taken the lock
	gateMark *idempotency.GateMark // nil unless the call is waiting, or on its way back

	named    map[string]bool // the idempotency.KeyOf each name of WithNodes
	excluded map[string]bool // the names of WithoutNodes

	// As the call has found them at its start, or nil. See catalog.Nodes.
	agents    catalog.Agents
	providers map[string]bool

	hasRestored bool // the nodes have the record's results
	isAbandoned bool // see mode.abandon
	hasOffered  bool // under the current lock
	replayed    bool // see mode.isReplayed
}

func newIdempotentRun(
	cfg *config, client *consul.Client, set *nodes.Set, uuid string, outageLimit time.Duration,
) *idempotentRun {
	record := idempotency.New(client, idempotency.Call{
		Prefix:      cfg.Prefix,
		ID:          cfg.ID,
		Payload:     payloadOf(cfg.Spec),
		Options:     cfg.safeguardOptions(),
		Service:     cfg.Service,
		MaxNodes:    cfg.MaxNodes,
		MaxFailures: cfg.FailureLimit(),
		User:        process.User() + "@" + process.Hostname(),
		Reason:      cfg.Spec.Reason,
		RunName:     uuid,
		TTL:         cfg.Retention,
		RetryFor:    outageLimit,
	})

	idem := &idempotentRun{
		cfg:      cfg,
		client:   client,
		nodes:    set,
		record:   record,
		named:    make(map[string]bool),
		excluded: make(map[string]bool),
	}
	for _, name := range cfg.Names {
		idem.named[idempotency.KeyOf(name)] = true
	}
	for _, name := range cfg.Without {
		idem.excluded[name] = true
	}
	return idem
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
	return wire.Marshal(payload)
}

// lock is the work of stateLock. It takes the lock of the ID, finds the call's nodes unless they
// are known from an earlier session, and restores what the record says about them.
func (r *run) lock() error {
	idem := r.idempotent
	err := idem.explain(idem.acquire(r.sessions.ctx, r.sessions.open))
	if errors.Is(err, ErrStopped) {
		r.veto = err
	}
	if err != nil {
		return err
	}

	r.startWriter()
	idem.leaveGate(r.sessions.ctx) // only now, so that the call is never out of sight

	// All calls use the first call's name on the nodes. So the runner is a second defence
	// against running the command twice.
	r.jobs.runName = idem.record.Head.RunName
	r.jobs.spec.Retention = settings.NodeRetention(idem.record.Head.TTL)

	r.jobs.queue.ExpireReservation() // the call may have waited for the lock for hours

	if r.nodes.Known() {
		idem.restore() // the call has held the lock before
	} else if err := r.expectWithRecord(); err != nil {
		return err
	}

	idem.saveVerdicts(r.sessions.ctx)

	// A call with a stopped ID keeps running, to kill the commands and report their outcomes.
	if idem.isStopped() {
		r.veto = idem.stoppedError()
		idem.restoreNotes()
		r.nodes.StartKilling(r.client.Clock.Now())
	}
	return nil
}

// startWriter starts the goroutines of a session that has taken the lock.
func (r *run) startWriter() {
	idem := r.idempotent
	ctx, session := r.sessions.ctx, r.sessions.current
	writer := idem.record.NewWriter(session.ID)
	idem.writer = writer
	idem.hasOffered = false

	r.sessions.tasks.Go(func() { writer.Run(ctx) })
	r.sessions.tasks.Go(func() { writer.YieldToStop(ctx, session) })
}

// expectWithRecord finds the nodes of a call that holds the lock for the first time.
func (r *run) expectWithRecord() error {
	idem := r.idempotent
	var err error
	if r.task == taskStop {
		r.expectAcked()
	} else {
		err = r.discoverWithRecord()
	}
	if errors.Is(err, ErrNoTargets) && idem.isStopped() {
		return idem.stoppedError() // this matters more to the caller than that no node matches
	}
	if err != nil {
		return err
	}
	r.reporter.setTargets(idem.targets())
	return nil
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

// explain adds to an error of the record what the caller needs to know about it. err may be nil.
func (idem *idempotentRun) explain(err error) error {
	switch {
	case errors.Is(err, ErrStopped):
		return idem.stoppedError()
	case errors.Is(err, idempotency.ErrSafeguards):
		return newConflictError(idem.cfg.Style, idem.record)
	case errors.Is(err, ErrIDConflict):
		return fmt.Errorf("%w: repeat the first command exactly, or choose a new ID", err)
	default:
		return err
	}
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
	// If the call dies after an offer, the record has to say which nodes were still to come, and
	// under which safeguards. Later writes may wait.
	if !idem.hasOffered {
		if err := idem.writer.Flush(ctx); err != nil {
			return err
		}
		idem.hasOffered = true
	} else if idem.nodes.IsBetweenBatches() {
		// Whoever sees a batch begin takes the last one for finished, and may retire its nodes.
		idem.flushBriefly(ctx)
	}

	// Stop may have written its mark and not have ended this session. Before the first offer there
	// is no need to look: taking the lock has just checked the mark.
	if idem.nodes.Submitted() {
		if err := idem.record.CheckLock(ctx, session.ID); err != nil {
			return err
		}
	}
	return session.EnsureFenceSession(ctx) // see jobOwner
}

// flushBriefly brings the record up to date if Consul is quick. Otherwise the writer keeps trying.
func (idem *idempotentRun) flushBriefly(ctx context.Context) {
	ctx, cancel := consul.WithTimeout(ctx, consul.SlowRequest)
	defer cancel()
	_ = idem.writer.Flush(ctx)
}

// jobOwner prefers the session of the fences, because the keys of the run's own session outlive
// it. Without an offer there may be none, but queries contain no secrets.
func (idem *idempotentRun) jobOwner(session *consul.Session) *consul.Session {
	return cmp.Or(session.FenceSession(), session)
}

// leaseKey returns the lock of the ID, because the job belongs to the other session.
func (idem *idempotentRun) leaseKey(string) string { return idem.record.LockKey() }

// beforeWait brings the record up to date, because nothing can be saved without the lock. It then
// shows that the call is waiting. Without that, another call could ignore its safeguards.
func (idem *idempotentRun) beforeWait(ctx context.Context, sessionName string, wait idempotency.Wait) error {
	if err := idem.writer.Flush(ctx); err != nil {
		return err
	}
	idem.nodes.ClearVerdicts() // or they would replace what other calls find out meanwhile

	idem.leaveGate(ctx) // in case that has failed after the last wait
	var err error
	idem.gateMark, err = idem.record.ShowAtGate(ctx, sessionName, wait)
	return err
}

// leaveGate undoes beforeWait, if that has been called. After a failure, cleanUp tries again.
func (idem *idempotentRun) leaveGate(ctx context.Context) {
	if idem.gateMark == nil {
		return
	}
	if err := idem.gateMark.Remove(ctx); err != nil {
		idem.client.Log.Debug("the call still seems to be at its gate", "error", err)
		return
	}
	idem.gateMark = nil
}

// untilStopped ends the context of wait if the ID is stopped meanwhile. That counts as its success:
// the run continues to stateLock, where it finds the stop mark and starts nothing.
func (idem *idempotentRun) untilStopped(ctx context.Context, wait func(context.Context) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	var watcher sync.WaitGroup
	defer watcher.Wait()
	defer cancel(nil)

	watcher.Go(func() {
		idem.record.WaitStopped(ctx)
		cancel(ErrStopped)
	})

	err := wait(ctx)
	if errors.Is(context.Cause(ctx), ErrStopped) {
		return nil
	}
	return err
}

// afterRefusal restores what other calls have done while the gate decided. Otherwise the caller would
// believe that its refusal has kept the command from nodes that have run it.
func (idem *idempotentRun) afterRefusal(ctx context.Context) {
	ctx, cancel := consul.WithTimeout(ctx, consul.CleanUpRequestTimeout)
	defer cancel()

	if err := idem.record.Read(ctx); err != nil {
		idem.client.Log.Debug("other calls may have reached the skipped nodes", "error", err)
		return
	}
	idem.nodes.Restore(idem.history(), idem.client.Clock.Now())
}

func (idem *idempotentRun) destroySession(ctx context.Context, session *consul.Session) error {
	if idem.writer != nil {
		idem.writeLast(ctx, idem.writer.Flush)
	}
	return idem.endSession(ctx, session, idem.record.Checkpoint)
}

// writeLast makes the writer's last write, before its session ends. It takes only half of the time
// that ctx has left, because destroying the session matters more.
func (idem *idempotentRun) writeLast(ctx context.Context, write func(context.Context) error) {
	if deadline, hasDeadline := ctx.Deadline(); hasDeadline {
		var cancel context.CancelFunc
		ctx, cancel = consul.WithTimeout(ctx, time.Until(deadline)/2)
		defer cancel()
	}

	idem.save()
	if err := write(ctx); err != nil {
		idem.client.Log.Debug("the record of the ID is not up to date", "error", err)
	}
}

// endSession destroys the session, and has checkpoint record its acks.
func (idem *idempotentRun) endSession(
	ctx context.Context, session *consul.Session, checkpoint func(context.Context) error,
) error {
	// Once the session is gone, no agent can write another ack, so the checkpoint is complete.
	if err := session.Destroy(ctx); err != nil {
		return err
	}
	idem.writer = nil
	if err := checkpoint(ctx); err != nil {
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
	if err := idem.close(ctx, session); err != nil {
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

	if err := idempotency.Sweep(ctx, idem.client, idem.cfg.Prefix); err != nil {
		idem.client.Log.Debug("old IDs are left to the next run", "error", err)
	}
	return nil
}

func (idem *idempotentRun) abandon() { idem.isAbandoned = true }

// close ends the call's use of the record, and of the session if that is not nil.
func (idem *idempotentRun) close(ctx context.Context, session *consul.Session) error {
	defer idem.leaveGate(ctx) // in case of an error

	returnsResults := idem.hasRestored && !idem.isAbandoned
	if idem.writer != nil && returnsResults {
		idem.writeLast(ctx, idem.writer.Close)
		idem.replayed = idem.writer.IsReplayed()
	} else if idem.writer != nil {
		idem.writeLast(ctx, idem.writer.Flush)
	}

	// The gate comes first. If two calls end at their gates, one has to see that it is the last.
	closeRecord := func(ctx context.Context) error {
		idem.leaveGate(ctx)
		return idem.record.Close(ctx, returnsResults)
	}
	if session == nil {
		return closeRecord(ctx)
	}
	return idem.endSession(ctx, session, closeRecord)
}

func (idem *idempotentRun) isStopped() bool { return idem.record.StoppedBy != nil }

func (idem *idempotentRun) isReplayed() bool { return idem.replayed }

// mark is the work of stateMark.
func (r *run) mark() error {
	// The session comes first, so that a token which may not create one leaves no mark.
	if _, err := r.sessions.open(r.sessions.ctx); err != nil {
		return err
	}
	if err := r.idempotent.record.RequestStop(r.sessions.ctx); err != nil {
		return err
	}
	r.hasMarked = true
	return nil
}

// expectAcked expects the nodes that have acknowledged the command, whatever the catalog says.
func (r *run) expectAcked() {
	idem := r.idempotent
	r.nodes.Expect(slices.DeleteFunc(idem.record.AckedNames(), idem.isExcluded), false)
	idem.restore()

	// A typo is reported, but must not keep the commands running.
	if err := r.finder.FindTypo(r.sessions.ctx, idem.record.Knows); err != nil {
		r.typos = append(r.typos, err)
	}
}
