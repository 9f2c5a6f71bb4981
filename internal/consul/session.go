package consul

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"regexp"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/consul/api"
)

const (
	// renewInterval leaves room for two renewals that fail.
	renewInterval = SessionTTL / 3

	// createGrace is how long a request that creates a session goes on after
	// the context has ended. If the request is cut short, an empty session may stay
	// until its TTL ends it.
	createGrace = time.Second

	// destroyPause is the pause before a session is destroyed again.
	destroyPause = 250 * time.Millisecond

	// shortTTL is the TTL of a session whose keys outlive it. It is the shortest that
	// Consul takes by default.
	shortTTL = 10 * time.Second
)

// A Session is one of a run's sessions. Under the first, the run and the agents
// write every key of the job; under the second, the run writes its fences. The
// keys are deleted with their session. With an ID, those of the first outlive it, and the
// second has the job.
type Session struct {
	Client *Client
	ID     string

	node     string // that it is on, if it was named
	ttl      time.Duration
	requests chan struct{}           // asks Keep to renew at once
	fences   atomic.Pointer[Session] // the session for fences, or nil
}

// CreateSession creates the session that holds the job. In the agent's own
// datacenter, whose name is empty, Consul binds it to the agent's node. In a named
// datacenter, the request has to name a node there. keeps says that the keys stay when
// the session ends.
func CreateSession(ctx context.Context, c *Client, name string, keeps bool) (*Session, error) {
	node := ""
	if c.Datacenter != "" {
		var err error
		if node, err = findServer(ctx, c); err != nil {
			return nil, err
		}
	}
	create := func(node string, patience time.Duration) (*Session, error) {
		// Its locks need no delay: once the session has gone, no agent can begin the job.
		entry, ttl := &api.SessionEntry{Name: ours + name, Node: node, LockDelay: time.Millisecond, Behavior: api.SessionBehaviorDelete}, SessionTTL
		if keeps {
			entry.Behavior, ttl = api.SessionBehaviorRelease, shortTTL
		}
		return createSession(ctx, c, entry, ttl, patience)
	}
	s, err := create(node, StartRetryTime)
	if node != "" && errors.Is(err, ErrPermissionDenied) {
		// If the name is that of the agent's own datacenter, its node will do.
		if own, refused := create("", time.Nanosecond); refused == nil {
			s, err = own, nil
		}
	}
	if err == nil {
		c.Reached.Store(true)
	}
	return s, err
}

// FenceSession returns the session for fences, or nil if there is none yet.
func (s *Session) FenceSession() *Session { return s.fences.Load() }

// EnsureFenceSession creates the session for fences, unless there is one. It is on the same
// node, so both end if that node leaves the catalog. From then on Keep renews it too.
func (s *Session) EnsureFenceSession(ctx context.Context) error {
	if s.FenceSession() != nil {
		return nil
	}
	entry, err := s.Read(ctx)
	if err != nil {
		return err
	}
	// Fences have to outlive the session, also if the client is cut off between two renewals.
	fences, err := createSession(ctx, s.Client, &api.SessionEntry{Name: entry.Name, Node: entry.Node, Behavior: api.SessionBehaviorDelete}, s.ttl*3/2, SessionLifetime)
	if err == nil {
		s.fences.Store(fences)
	}
	return err
}

// Read returns Consul's entry of the session. If there is none, the error is
// ErrSessionLost.
func (s *Session) Read(ctx context.Context) (entry *api.SessionEntry, err error) {
	op := Operation{Action: "read session " + s.ID, Permission: "session:read"}
	err = s.Client.Do(ctx, op, func(ctx context.Context) error {
		entry, err = s.lookUp(ctx)
		return err
	})
	if err == nil && entry == nil {
		err = fmt.Errorf("%s: %w", op.Action, ErrSessionLost)
	}
	return entry, err
}

// lookUp returns the session's entry, or nil if there is none. It asks for a consistent
// read, because a new leader may answer other reads before it knows the session.
func (s *Session) lookUp(ctx context.Context) (*api.SessionEntry, error) {
	q := s.Client.Query(ctx)
	q.RequireConsistent = true
	entry, meta, err := s.Client.API.Session().Info(s.ID, q)
	if err == nil {
		err = CheckAnswer(meta, entry == nil)
	}
	return entry, err
}

// WhyNotAcquired returns why a key of the run could not be locked. Only the run uses
// this key. So if the session lives, the answer was not Consul's, and a retry may help.
func (s *Session) WhyNotAcquired(ctx context.Context) error {
	entry, err := s.lookUp(ctx)
	if err == nil && entry == nil {
		err = ErrSessionLost
	}
	return fmt.Errorf("not acquired: %w", cmp.Or(err, errors.New("the answer was not Consul's")))
}

// createSession creates a session on the entry's node, or on the agent's own if that is
// empty. The session has no checks: otherwise it would end with every flap of an
// agent's health.
func createSession(ctx context.Context, c *Client, entry *api.SessionEntry, ttl, patience time.Duration) (*Session, error) {
	s := &Session{Client: c, node: entry.Node, ttl: ttl, requests: make(chan struct{}, 1)}
	entry.TTL = ttl.String()
	need := "session:write on the agent's node"
	if entry.Node != "" {
		need = fmt.Sprintf("session:write on node %q", entry.Node)
	}
	op := Operation{Action: "create session", Permission: need, Grace: createGrace, RetryFor: patience}
	err := c.Do(ctx, op, func(ctx context.Context) (err error) {
		s.ID, _, err = c.API.Session().CreateNoChecks(entry, c.Write(ctx))
		if least := ttlRange.FindStringSubmatch(answer(err).Body); least != nil {
			entry.TTL = least[1]
			s.ttl, _ = time.ParseDuration(entry.TTL)
			s.ID, _, err = c.API.Session().CreateNoChecks(entry, c.Write(ctx))
		}
		if err == nil && s.ID == "" { // its folder would be that of all runs
			return errors.New("the answer has no session, so it is not Consul's")
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	c.Log.Debug("session created", "session", s.ID, "name", entry.Name, "ttl", s.ttl)
	return s, nil
}

// ttlRange finds the shortest TTL in Consul's refusal of a shorter one. Servers
// have the option session_ttl_min.
var ttlRange = regexp.MustCompile(`Invalid Session TTL '.*', must be between \[(\w+)=`)

// findServer returns the node of a healthy server in the datacenter.
func findServer(ctx context.Context, c *Client) (string, error) {
	op := Operation{Action: "find a server", Permission: `service:read on "consul" and node:read`, RetryFor: StartRetryTime}
	var servers []*api.ServiceEntry
	var meta *api.QueryMeta
	err := c.Do(ctx, op, func(ctx context.Context) (err error) {
		servers, meta, err = c.API.Health().Service("consul", "", true, c.Query(ctx))
		return err
	})
	switch {
	case err != nil:
		return "", err
	case len(servers) > 0 && servers[0] != nil && servers[0].Node != nil:
		return servers[0].Node.Node, nil
	case meta.ResultsFilteredByACLs:
		return "", fmt.Errorf("%s%s: %w", op.Action, c.InDatacenter(), c.Denied(op))
	}
	return "", fmt.Errorf("%s%s: %w: no server is healthy", op.Action, c.InDatacenter(), ErrUnavailable)
}

// KeepAlive renews the run's sessions every third of the first one's TTL, and whenever Check
// asks for it. It returns nil when ctx ends, and an error when one of them is lost or
// could not be renewed for its lifetime. No other goroutine renews them.
func (s *Session) KeepAlive(ctx context.Context) error {
	ticker := time.NewTicker(renewInterval)
	defer ticker.Stop()
	for renewed := time.Now(); ; renewed = time.Now() {
		select {
		case <-ctx.Done():
			return nil
		case <-ticker.C:
		case <-s.requests:
		}
		var err error
		// The job must not outlive its fences, so these are renewed first.
		if fences := s.fences.Load(); fences != nil {
			err = fences.renew(ctx, SessionLifetime-time.Since(renewed))
		}
		if err == nil {
			err = s.renew(ctx, SessionLifetime-time.Since(renewed))
		}
		if ctx.Err() != nil {
			return nil
		}
		if err != nil {
			return err
		}
	}
}

// RenewNow asks Keep to renew the session now, and does not wait for the answer.
func (s *Session) RenewNow() {
	select {
	case s.requests <- struct{}{}:
	default: // asked already
	}
}

// renew renews the session. It gives up when that has failed for patience.
func (s *Session) renew(ctx context.Context, patience time.Duration) error {
	op := Operation{Action: "renew session " + s.ID, Permission: "session:write", Timeout: renewInterval, RetryFor: patience, Renews: true}
	within, cancel := WithTimeout(ctx, patience) // Do alone would go on for ever while Consul refuses connections
	defer cancel()
	err := s.Client.Do(within, op, func(ctx context.Context) error {
		var entries []*api.SessionEntry
		_, err := s.Client.API.Raw().Write("/v1/session/renew/"+s.ID, nil, &entries, s.Client.Write(ctx))
		if !HasStatus(err, http.StatusNotFound) || !says(err, "Session id") { // other words are a gateway's
			return err
		}
		entry, err := s.lookUp(ctx)
		switch {
		case err != nil:
			return err
		case entry != nil:
			return errors.New("the leader does not know the session yet") // so the renewal is repeated
		case s.node != "":
			return fmt.Errorf("%w: it is gone, perhaps because its node %q has left the catalog", ErrSessionLost, s.node)
		}
		return ErrSessionLost
	})
	if err != nil && ctx.Err() == nil && IsTransient(err) {
		return fmt.Errorf("%w: not renewed for %v: %w", ErrSessionLost, SessionLifetime, err)
	}
	return err
}

// Destroy ends the session. After that no agent can write under it. A new leader may
// not know the session yet. It then says that it has destroyed the session, but has
// not. So Destroy makes sure that the session is gone. Meanwhile it calls beside, and
// again each time that it has to repeat the request.
func (s *Session) Destroy(ctx context.Context, beside ...func()) error {
	op := Operation{Action: "destroy session " + s.ID, Permission: "session:write", Timeout: CleanUpTimeout}
	for {
		err := s.Client.Do(ctx, op, func(ctx context.Context) error {
			_, err := s.Client.API.Session().Destroy(s.ID, s.Client.Write(ctx))
			return err
		})
		if err != nil {
			return err
		}
		var meanwhile sync.WaitGroup
		for _, f := range beside {
			meanwhile.Go(f)
		}
		var entry *api.SessionEntry
		err = s.Client.Do(ctx, op, func(ctx context.Context) (err error) {
			entry, err = s.lookUp(ctx)
			return err
		})
		meanwhile.Wait()
		if err != nil {
			return err
		}
		if entry == nil {
			s.Client.Log.Debug("session destroyed", "session", s.ID)
			return nil
		}
		if !Sleep(ctx, destroyPause) {
			return ContextError(ctx)
		}
	}
}
