package consulexec

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec/internal/catalog"
	"github.com/consulexec/consulexec/internal/consul"
	"github.com/consulexec/consulexec/internal/eventqueue"
	"github.com/consulexec/consulexec/internal/fence"
	"github.com/consulexec/consulexec/internal/keys"
	"github.com/consulexec/consulexec/internal/nodes"
	"github.com/consulexec/consulexec/internal/reader"
	"github.com/consulexec/consulexec/internal/wire"
)

const (
	// cleanUpTimeout limits how long the run takes to remove its session and keys if the
	// context has ended or the run has failed. It keeps Run's promise to return within 5 s.
	// If Consul does not answer in time, the session ends by its TTL, and its keys go with it.
	cleanUpTimeout = 4500 * time.Millisecond

	// reopenDelay is the pause between attempts to replace a session, each of which has
	// already retried its own requests.
	reopenDelay = time.Second
)

// A sessionManager owns the Consul sessions of a run, one at a time, and the goroutines that
// work under them. A run needs a further session after a gate, after it has
// lost one, and to kill its commands.
type sessionManager struct {
	client      *consul.Client
	nodes       *nodes.Set
	mode        mode
	queue       *eventqueue.Queue
	prefix      string        // of all keys
	name        string        // of each session, for operators
	outageLimit time.Duration // how long Consul may be unavailable

	current *consul.Session // nil if the run has none
	onOpen  func()          // is called when current is a new session

	// ctx is the context of all work under the current session. It ends with the caller's
	// context, when the session is lost, and by cancelTasks. Its cause says which.
	ctx    context.Context
	cancel context.CancelCauseFunc
	tasks  sync.WaitGroup

	lookups chan nodes.LookupResult // delivers the results of lookUp
	slowFor time.Duration           // for how long probes have been slow; only probes use it
}

// err returns why the work under the current session has to end, or nil.
func (s *sessionManager) err() error {
	return consul.ContextError(s.ctx)
}

// open returns the current session. If there is none, it creates one and keeps it alive.
func (s *sessionManager) open(ctx context.Context) (*consul.Session, error) {
	if s.current != nil {
		return s.current, nil
	}

	session, err := consul.CreateSession(ctx, s.client, s.name, s.mode.hasRecord())
	if consul.LacksPermission(err) {
		// This is the first write. Without the list, the user would learn of one permission at a time.
		return nil, fmt.Errorf("%w; reaching the nodes also takes key:write on %q and event:write on %q",
			err, s.prefix+"/", wire.EventName)
	}
	if err != nil {
		return nil, err
	}
	s.current = session
	s.queue.Reset()
	s.onOpen()

	s.tasks.Go(func() {
		lost := session.KeepAlive(s.ctx, consul.RenewInterval)
		s.cancel(lost)
	})
	return session, nil
}

// layout spells the keys of the current session.
func (s *sessionManager) layout() keys.Layout {
	return keys.Layout{Prefix: s.prefix, Session: s.current.ID}
}

// startReader starts the long-poll for what nodes write under the current session. hasRunner
// says whether the jobs use the runner.
func (s *sessionManager) startReader(hasRunner bool) *reader.Reader {
	folder := s.layout().Folder()
	poller := reader.New(s.current, folder, hasRunner, s.mode.hasRecord())
	s.tasks.Go(func() { poller.Run(s.ctx) })
	return poller
}

// probe finds out whether nodes are silent at the time at, or Consul is only too busy for
// their writes. In the background, it makes writes of its own until one is quick. Then it has
// the keys listed, and that listing has all that nodes wrote before. The run's clock stands
// still meanwhile. If isUrgent is true, one slow write is enough.
func (s *sessionManager) probe(poller *reader.Reader, at time.Time, isUrgent bool) {
	// The goroutine must not touch the run's state, so read it here.
	write := &api.KVTxnOp{Verb: api.KVDelete, Key: s.layout().Probe()}
	op := consul.Operation{
		Action:     "try a write",
		Permission: "key:write on " + s.layout().Folder(),
	}

	s.tasks.Go(func() {
		resumeClock := s.client.Clock.TrackRequest()
		resumeClock(s.writeUntilQuick(op, write, isUrgent))
		poller.Refresh(at)
	})
}

// writeUntilQuick repeats a write until Consul answers it quickly. If the run is in a hurry or
// Consul stays slow, one slow write has to do: the writes that agents made before it are
// done too.
func (s *sessionManager) writeUntilQuick(op consul.Operation, write *api.KVTxnOp, isUrgent bool) error {
	for {
		start := time.Now()
		_, err := s.client.Apply(s.ctx, op, write)
		took := time.Since(start)
		if took <= consul.SlowRequest {
			s.slowFor = 0
			return err
		}

		s.slowFor += took + consul.SlowRequest // with the pause that follows
		if isUrgent || s.slowFor >= consul.SessionLifetime {
			return err
		}
		if !consul.Sleep(s.ctx, consul.SlowRequest) {
			return err
		}
	}
}

// lookUp asks the catalog in the background which agents have failed, and whether it still
// has the named ones. The answer arrives on s.lookups.
func (s *sessionManager) lookUp(names []string) {
	s.tasks.Go(func() {
		// If connections are scarce, this request queues for one, as listings do.
		if _, err := s.client.Pool.MayBlock(s.ctx); err != nil {
			return
		}

		failed, known, err := catalog.LookUp(s.ctx, s.client, names)
		result := nodes.LookupResult{
			Failed: failed,
			Known:  known,
			Err:    err,
			Denied: errors.Is(err, consul.ErrPermissionDenied),
		}
		select {
		case s.lookups <- result:
		case <-s.ctx.Done():
		}
	})
}

// fence makes sure that silent nodes never start the job of the dispatch that offered it to
// them. silent has their names by dispatch. If a node has acknowledged the job meanwhile, the
// next listing has its ack.
func (s *sessionManager) fence(ctx context.Context, silent map[string][]string) error {
	if s.current == nil {
		return consul.ErrSessionLost // and no new one could be opened
	}

	for dispatch, names := range silent {
		result, err := s.locker(dispatch).Lock(ctx, names)

		// Fences that were set before an error still count.
		s.nodes.Fenced(result.Fenced, result.Foreign, s.client.Clock.Now())
		if err != nil {
			return err
		}
	}
	return nil
}

// locker returns what sets the fences of a dispatch of the current session.
func (s *sessionManager) locker(dispatch string) fence.Locker {
	return fence.Locker{
		Session:  s.current,
		Layout:   s.layout(),
		Dispatch: dispatch,
		Lease:    s.mode.leaseKey(s.layout().Job(dispatch)),
	}
}

// cancelTasks ends all work under the current session, and waits for its goroutines.
func (s *sessionManager) cancelTasks() {
	s.cancel(nil)
	s.tasks.Wait()
	s.queue.CancelReservation()
}

// reopen replaces the session, and keeps trying for as long as an outage may last. cause says
// why the session was lost, or is nil if the run has ended it itself.
func (s *sessionManager) reopen(caller context.Context, cause error) error {
	s.cancelTasks()
	s.ctx, s.cancel = context.WithCancelCause(caller)

	ctx, cancel := s.client.Clock.WithOutageLimit(caller, consul.StartRetryTime, s.outageLimit)
	defer cancel()
	resumeClock := s.client.Clock.TrackRequest()

	err := s.replace(ctx)
	for consul.IsTransient(err) && consul.Sleep(ctx, reopenDelay) {
		err = s.replace(ctx)
	}

	switch {
	case err == nil:
		s.nodes.SessionReplaced(cause, s.client.Clock.Now())
	case caller.Err() != nil:
		// The caller sees why its context ended. The last failure is only part of the text.
		err = fmt.Errorf("%w: %s", consul.ContextError(caller), err.Error())
	case cause != nil && ctx.Err() != nil:
		if !errors.Is(cause, consul.ErrSessionLost) {
			cause = fmt.Errorf("%w: %w", consul.ErrSessionLost, cause)
		}
		err = fmt.Errorf("%w; could not create a new session within %v: %w", cause, s.outageLimit, err)
	}
	resumeClock(err)
	return err
}

// replace opens a new session. It first makes sure that the old one is gone, because until
// then nodes can still start the command under it.
func (s *sessionManager) replace(ctx context.Context) error {
	if err := s.destroy(ctx); err != nil {
		return err
	}
	_, err := s.open(ctx)
	return err
}

// destroy destroys the current session, if there is one, in a run that may open another. Its
// tasks must have been cancelled.
func (s *sessionManager) destroy(ctx context.Context) error {
	if s.current == nil {
		return nil
	}
	if err := s.mode.destroySession(ctx, s.current); err != nil {
		return err
	}
	s.current = nil
	return nil
}

// cleanUp ends the run's use of Consul within timeout: it decides what became of silent nodes,
// and removes the sessions and keys. If the caller's context has ended, or ends meanwhile, it
// has at most cleanUpTimeout from then on.
func (s *sessionManager) cleanUp(caller context.Context, timeout time.Duration) {
	s.cancelTasks()

	grace, cancelGrace := consul.WithGrace(caller, cleanUpTimeout)
	defer cancelGrace()
	ctx, cancel := context.WithTimeout(grace, timeout)
	defer cancel()

	silent := s.nodes.BeginCleanUp(s.client.Clock.Now())
	var err error
	if s.mode.hasRecord() {
		// The checkpoint shows which nodes have acked, so no fence is needed.
		err = s.mode.cleanUp(ctx, s.current, silent)
		s.nodes.EndCleanUp(err, s.client.Clock.Now())
	} else {
		// The acks go with the session, so the fences have to come first. They get only half of
		// the time, because destroying the session matters more.
		fenceCtx, cancelFence := consul.WithTimeout(ctx, timeout/2)
		fenceErr := s.fence(fenceCtx, silent)
		cancelFence()
		s.nodes.EndCleanUp(fenceErr, s.client.Clock.Now())

		err = s.mode.cleanUp(ctx, s.current, silent)
	}

	if err != nil {
		s.client.Log.Warn("clean-up failed; Consul removes the rest when the session's TTL ends",
			"error", err)
		return
	}
	s.current = nil
}

// destroyWithFences destroys a session and that of its fences, and deletes the session's folder,
// in which other programs may have written.
func destroyWithFences(ctx context.Context, session *consul.Session, folder string) error {
	// The fences go last: until the job's session is gone, agents can still write.
	last := session
	if fences := session.FenceSession(); fences != nil {
		if err := session.Destroy(ctx); err != nil {
			return err
		}
		last = fences
	}

	client := session.Client
	op := consul.Operation{
		Action:     "delete " + folder,
		Permission: "key:write on " + folder,
		Timeout:    consul.CleanUpRequestTimeout,
	}
	var deleteErr error
	deleteFolder := func() {
		deleteErr = client.Do(ctx, op, func(ctx context.Context) error {
			_, err := client.API.KV().DeleteTree(folder, client.Write(ctx))
			return err
		})
	}

	// Destroy deletes the folder while it confirms the session's end, which saves a round trip.
	destroyErr := last.Destroy(ctx, deleteFolder)
	if destroyErr != nil || deleteErr != nil {
		return errors.Join(destroyErr, deleteErr)
	}
	client.Log.Debug("keys deleted", "prefix", folder)
	return nil
}
