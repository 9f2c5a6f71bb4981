package consulexec

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec/internal/catalog"
	"github.com/consulexec/consulexec/internal/consul"
	"github.com/consulexec/consulexec/internal/idempotency"
	"github.com/consulexec/consulexec/internal/nodes"
	"github.com/consulexec/consulexec/internal/reader"
)

// cleanUpTimeout limits how long the run takes to remove its session and keys if
// the context has ended or the run has failed. If Consul does not answer in time,
// the session ends by its TTL, and its keys go with it.
const cleanUpTimeout = 4500 * time.Millisecond

// sessions opens and ends the sessions of a run, one at a time, and owns the
// goroutines that work under them. A run has a further session after a gate, after
// it has lost one, and to end commands.
type sessions struct {
	*consul.Client
	name     string
	jobs     *dispatcher   // has the session of the moment
	patience time.Duration // how long Consul may be away

	ctx   context.Context         // ends with the caller's, with the session, and by halt
	stop  context.CancelCauseFunc // ends ctx
	tasks sync.WaitGroup

	sightings chan nodes.Health // what lookUp has found
	busy      time.Duration     // for how long probes have been slow; only they use it
}

// open returns the session. If there is none, it creates one and begins to renew it.
func (s *sessions) open(ctx context.Context) (*consul.Session, error) {
	if s.jobs.session == nil {
		session, err := consul.CreateSession(ctx, s.Client, s.name, s.jobs.order != nil)
		if err != nil {
			return nil, err
		}
		s.jobs.use(session)
		s.tasks.Go(func() { s.stop(session.KeepAlive(s.ctx)) }) // run.main finds a loss as the cause of s.ctx
	}
	return s.jobs.session, nil
}

// read begins to read what nodes write under the session.
func (s *sessions) read() *reader.Reader {
	keys := reader.New(s.jobs.session, s.jobs.layout().Folder(), s.jobs.spec.NeedsRunner(), s.jobs.order != nil)
	s.tasks.Go(func() { keys.Run(s.ctx) })
	return keys
}

// probe finds out whether nodes are silent at this time, or Consul is only too busy
// for their writes. It makes writes of its own until one is quick, while the clock
// stands still. Then it has the keys listed. If Consul stays slow, or commands have
// to be ended, one write has to do: those that agents made before it are done too.
func (s *sessions) probe(keys *reader.Reader, at time.Time) {
	write := &api.KVTxnOp{Verb: api.KVDelete, Key: s.jobs.layout().Probe()}
	op := consul.Operation{Action: "try a write", Permission: "key:write on " + s.jobs.layout().Folder()}
	hurry := s.jobs.nodes.Killing()
	s.tasks.Go(func() {
		defer keys.Refresh(at)
		end := s.Clock.TrackRequest()
		for {
			began := time.Now()
			_, err := s.Apply(s.ctx, op, write)
			if took := time.Since(began); took <= consul.SlowRequest {
				s.busy = 0
			} else if s.busy += took + consul.SlowRequest; s.busy < consul.SessionLifetime && !hurry && consul.Sleep(s.ctx, consul.SlowRequest) {
				continue
			}
			end(err)
			return
		}
	})
}

// lookUp looks up silent nodes in the catalog.
func (s *sessions) lookUp(names []string) {
	s.tasks.Go(func() {
		// If connections are scarce, this request waits for its turn, as listings do.
		if _, err := s.Pool.MayBlock(s.ctx); err != nil {
			return
		}
		failed, known, err := catalog.LookUp(s.ctx, s.Client, names)
		select {
		case s.sightings <- nodes.Health{Failed: failed, Known: known, Err: err, Denied: errors.Is(err, consul.ErrPermissionDenied)}:
		case <-s.ctx.Done():
		}
	})
}

// halt ends all work under the session.
func (s *sessions) halt() {
	s.stop(nil)
	s.tasks.Wait()
	s.jobs.leaveTurn()
}

// suspend ends the session before a gate. If that fails, reopen or cleanUp tries again.
func (s *sessions) suspend(caller context.Context) {
	s.halt()
	ctx, cancel := context.WithTimeout(caller, cleanUpTimeout)
	defer cancel()
	if err := s.end(ctx, false); err != nil {
		s.Log.Debug("the session is left until the gate has answered", "error", err)
	}
}

// reopen makes sure that the old session is gone, so that no node can take the job
// under it any more, and opens a new one. cause says why it was lost, if it was.
func (s *sessions) reopen(caller context.Context, cause error) (err error) {
	s.halt()
	s.ctx, s.stop = context.WithCancelCause(caller)
	ctx, cancel := s.Clock.WithOutageLimit(caller, consul.StartRetryTime, s.patience)
	defer cancel()
	end := s.Clock.TrackRequest()
	defer func() { end(err) }()
	for again := true; again; again = consul.IsTransient(err) && consul.Sleep(ctx, time.Second) {
		if err = s.end(ctx, false); err == nil {
			_, err = s.open(ctx)
		}
		if err == nil {
			s.jobs.nodes.SessionLost(cause, s.Clock.Now())
			return nil
		}
	}
	switch {
	case caller.Err() != nil:
		return fmt.Errorf("%w: %v", consul.ContextError(caller), err)
	case cause != nil && ctx.Err() != nil:
		if !errors.Is(cause, consul.ErrSessionLost) {
			cause = fmt.Errorf("%w: %w", consul.ErrSessionLost, cause)
		}
		return fmt.Errorf("%w; no new one for %v: %w", cause, s.patience, err)
	}
	return err
}

// cleanUp decides about silent nodes, and removes the sessions and keys, within
// timeout. If the caller's context has ended, or ends meanwhile, it has cleanUpTimeout.
func (s *sessions) cleanUp(caller context.Context, timeout time.Duration) {
	s.halt()
	grace, end := consul.WithGrace(caller, cleanUpTimeout)
	defer end()
	ctx, cancel := context.WithTimeout(grace, timeout)
	defer cancel()
	set, order, had := s.jobs.nodes, s.jobs.order, s.jobs.session != nil
	silent := set.Abort(s.Clock.Now())
	if order == nil { // the session is about to go, and with it all acks
		half, cancel := consul.WithTimeout(ctx, timeout/2)
		defer cancel()
		set.ResolveSilent(s.jobs.fence(half, silent), s.Clock.Now())
	}
	err := s.end(ctx, true)
	if err != nil {
		s.Log.Warn("clean-up failed; Consul removes the rest when the session's TTL ends", "error", err)
	} else if order != nil && (had || len(silent) > 0) {
		for _, names := range silent { // the record has all acks
			set.Fenced(slices.DeleteFunc(names, order.HasAcked), nil, s.Clock.Now())
		}
		if err := idempotency.Sweep(ctx, s.Client, s.jobs.prefix); err != nil {
			s.Log.Debug("old IDs are left to the next run", "error", err)
		}
	}
	set.ResolveSilent(err, s.Clock.Now())
}

// end ends the session, if there is one. last says that the run is over.
func (s *sessions) end(ctx context.Context, last bool) (err error) {
	if session := s.jobs.session; s.jobs.order != nil && (session != nil || last) {
		err = s.jobs.order.leave(ctx, session, last)
	} else if session != nil {
		err = s.destroy(ctx, session)
	}
	if err == nil {
		s.jobs.use(nil)
	}
	return err
}

// destroy destroys the session of the job first. After that no agent can write, so
// the fences are no longer needed. It also deletes the session's folder, in which
// other programs may have written.
func (s *sessions) destroy(ctx context.Context, session *consul.Session) error {
	if fences := session.FenceSession(); fences != nil {
		if err := session.Destroy(ctx); err != nil {
			return err
		}
		session = fences
	}
	base := s.jobs.layout().Folder()
	op := consul.Operation{Action: "delete " + base, Permission: "key:write on " + base, Timeout: consul.CleanUpTimeout}
	var left error
	err := session.Destroy(ctx, func() {
		left = s.Do(ctx, op, func(ctx context.Context) error {
			_, err := s.API.KV().DeleteTree(base, s.Write(ctx))
			return err
		})
	})
	if left == nil && err == nil {
		s.Log.Debug("keys deleted", "prefix", base)
	}
	return errors.Join(err, left)
}
