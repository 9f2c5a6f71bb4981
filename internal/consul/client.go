// Package consul makes the requests of a run. It knows which failures are
// transient, how long each request may go on failing, and how to word what went
// wrong. It knows nothing of runs and nodes.
package consul

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"github.com/hashicorp/consul/api"
)

const (
	// RequestTimeout bounds a request that Consul answers at once. During an
	// election Consul itself holds requests for up to 7 s (rpc_hold_timeout).
	RequestTimeout = 10 * time.Second

	// StartRetryTime is how long requests may go on failing before a run has a
	// session. That covers most elections, and a caller whose Consul is down
	// learns of it soon.
	StartRetryTime = 5 * time.Second

	// SessionTTL is how long a session outlives a client that died: Consul ends
	// the session and deletes its keys after one to two TTLs. `consul exec`
	// uses 15 s too.
	SessionTTL = 15 * time.Second

	// SessionLifetime is the longest that a session lives without a renewal. A
	// request that fails for longer has failed for good.
	SessionLifetime = 2 * SessionTTL

	// CleanUpTimeout bounds each clean-up request. It is short, so that there is
	// time for a second try.
	CleanUpTimeout = 1500 * time.Millisecond

	// The pauses between tries grow from firstPause to lastPause. lastPause is
	// short beside an election, which takes a second or more.
	firstPause = 50 * time.Millisecond
	lastPause  = time.Second
)

// errNoAnswer is in the error of a request that took longer than its timeout.
var errNoAnswer = errors.New("no answer in time")

// Client makes requests in one datacenter and rides out transient failures.
// Several goroutines may call its methods.
type Client struct {
	API        *api.Client
	Datacenter string // the agent's own if empty
	Token      string // API's own if empty
	Pool       *Pool
	Log        *slog.Logger
	Clock      Clock // stands still while Do and Retry wait for Consul

	// Reached says that Consul has served the run before. From then on only Consul's
	// own words can end the run, not those of a gateway in front of it.
	Reached atomic.Bool

	hasToken   atomic.Bool               // whether requests have one
	failing    atomic.Int64              // how many operations fail now
	failsSince atomic.Pointer[time.Time] // when the first of them began to fail
}

// An Operation describes a request.
type Operation struct {
	Action     string        // what the request does, to what; for its error
	Permission string        // the permission that it takes; for its error
	Timeout    time.Duration // bounds one try; RequestTimeout if 0
	Grace      time.Duration // how long a try goes on after the context has ended
	RetryFor   time.Duration // how long tries may go on failing; SessionLife if 0
	Blocking   bool          // it may hold a connection for long
	Background bool          // the Clock goes on, however long it takes
	Renews     bool          // it keeps a session alive
}

// Query returns the options of a request that reads.
func (c *Client) Query(ctx context.Context) *api.QueryOptions {
	return (&api.QueryOptions{Datacenter: c.Datacenter, Token: c.Token}).WithContext(ctx)
}

// Write returns the options of a request that writes.
func (c *Client) Write(ctx context.Context) *api.WriteOptions {
	return (&api.WriteOptions{Datacenter: c.Datacenter, Token: c.Token}).WithContext(ctx)
}

// InDatacenter names the datacenter for a text, such as ` in datacenter "dc2"`. It is
// empty for the agent's own.
func (c *Client) InDatacenter() string {
	if c.Datacenter == "" {
		return ""
	}
	return fmt.Sprintf(" in datacenter %q", c.Datacenter)
}

// Do makes a request by send and retries it while its error is transient. It is
// for requests that may be repeated.
func (c *Client) Do(ctx context.Context, op Operation, send func(ctx context.Context) error) error {
	return c.Retry(ctx, op, IsTransient, send)
}

// Retry makes a request by send and retries it while its error is retryable,
// with growing pauses, until the operation's patience or ctx ends. Time spent on
// refusals by a limit (429) does not count towards the patience, as Consul will serve
// the request later. Consul may close the connection before the 429 arrives. Then the
// client only sees a broken connection.
func (c *Client) Retry(ctx context.Context, op Operation, retryable func(error) bool, send func(ctx context.Context) error) (err error) {
	if !op.Background {
		end := c.Clock.TrackRequest()
		defer func() { end(err) }()
	}
	began, patience := time.Now(), cmp.Or(op.RetryFor, SessionLifetime)
	for pause := firstPause; ; pause = min(2*pause, lastPause) {
		if err = c.Try(ctx, op, send); err == nil || ctx.Err() != nil || !retryable(err) {
			return err
		}
		if pause == firstPause {
			end := c.logFailing(err, began)
			defer func() { end(err) }()
		}
		switch {
		case says(err, full, rateLimited), isReset(err) && c.Pool.isThrottled():
			began = time.Now()
		case isReset(err):
			patience = max(patience, SessionLifetime)
		case errors.Is(err, errStale):
			patience = max(patience, 2*RequestTimeout) // for a try on another connection
		}
		left := patience - time.Since(began)
		if left <= 0 {
			return err
		}
		// The pause is random, so that clients do not retry all at once.
		if !Sleep(ctx, min(pause/2+rand.N(pause/2), left)) {
			return fmt.Errorf("%w: %w", ContextError(ctx), err)
		}
	}
}

// Try makes a request by send once. Its error says what the request was doing.
func (c *Client) Try(ctx context.Context, op Operation, send func(ctx context.Context) error) error {
	op.Timeout = cmp.Or(op.Timeout, RequestTimeout)
	later, end := WithGrace(ctx, op.Grace)
	defer end()
	leave, err := c.Pool.enter(later, c.Datacenter, op)
	if err != nil {
		return fmt.Errorf("%s%s: %w", op.Action, c.InDatacenter(), marked{err, errNotSent})
	}
	defer leave()
	bounded, cancel := context.WithTimeoutCause(later, op.Timeout, errNoAnswer)
	defer cancel()
	var line requestTrace
	err = cutPage(send(c.trace(bounded, &line)))
	if says(err, full) { // no rate limit: listing without waiting would take more requests, not fewer
		until := time.Now().Add(crowdedTime)
		c.Pool.throttledUntil.Store(&until)
	}
	const restricted = "%w: this agent takes no such request from here (%s in its http_config): %w"
	switch {
	case err == nil:
		return nil
	case hasPassword(err):
		return fmt.Errorf("%s: the address of Consul has a password, which belongs in %s", op.Action, api.HTTPAuthEnvName)
	case ctx.Err() != nil:
		err = withReason(err, ContextError(ctx))
	case context.Cause(bounded) == errNoAnswer:
		err = marked{withReason(err, fmt.Errorf("%w (%v)", errNoAnswer, op.Timeout)), ErrUnavailable}
		if since := line.reused.Load(); since != nil {
			c.Pool.doubted.Store(since)
			err = marked{err, errStale}
		}
	case says(err, unknownToken):
		err = fmt.Errorf("%w: Consul does not know the token: %w", ErrPermissionDenied, err)
	case c.Reached.Load() && !isFinal(err):
		err = marked{marked{err, errOutage}, ErrUnavailable}
	case IsTransient(err), isUntrusted(err), ByGateway(err) && line.proxy(err) != "":
		err = marked{err, ErrUnavailable}
	case wantsPassword(err):
		err = fmt.Errorf("%w: %w", ErrPermissionDenied, err)
	case says(err, noWrites):
		err = fmt.Errorf(restricted, ErrPermissionDenied, "allow_write_http_from", err)
	case says(err, blocked):
		err = fmt.Errorf(restricted, ErrPermissionDenied, "block_endpoints", err)
	case saysDenied(err), ByGateway(err):
		err = fmt.Errorf("%w: %w", c.Denied(op), err)
	case says(err, invalidSession):
		err = fmt.Errorf("%w: %w", ErrSessionLost, err)
	}
	if advice := line.advice(err); advice != "" && !c.Reached.Load() {
		err = fmt.Errorf("%w; %s", err, advice)
	}
	return fmt.Errorf("%s%s: %w", op.Action, c.InDatacenter(), err)
}

// Denied returns the error of an operation without the permission that it takes.
func (c *Client) Denied(op Operation) error {
	if !c.hasToken.Load() {
		return fmt.Errorf("%w: needs %s, and no token is set (%s)", ErrPermissionDenied, op.Permission, api.HTTPTokenEnvName)
	}
	return fmt.Errorf("%w: needs %s", ErrPermissionDenied, op.Permission)
}

// logFailing logs when operations begin to fail. Its result logs when none of
// them fails any more. Each is logged once, however many operations there are.
func (c *Client) logFailing(err error, since time.Time) (end func(error)) {
	if c.failing.Add(1) == 1 {
		c.failsSince.Store(&since)
		c.Log.Warn("Consul fails, trying again", "error", err)
	}
	return func(err error) {
		switch {
		case c.failing.Add(-1) > 0:
		case err == nil:
			c.Log.Info("Consul answers again", "after", time.Since(*c.failsSince.Load()))
		default:
			c.Log.Warn("no longer trying", "after", time.Since(*c.failsSince.Load()))
		}
	}
}
