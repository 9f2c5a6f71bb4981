package consul

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/consul/api"
)

// A concurrencyMeter measures how many requests are in flight at once.
type concurrencyMeter struct {
	mu      sync.Mutex // guards the fields below
	current int
	peak    int
}

// request returns a request that is measured, and succeeds after the given time.
func (m *concurrencyMeter) request(takes time.Duration) func(context.Context) error {
	return func(ctx context.Context) error {
		m.add(1)
		defer m.add(-1)

		Sleep(ctx, takes)
		return nil
	}
}

func (m *concurrencyMeter) add(n int) {
	m.mu.Lock()
	defer m.mu.Unlock()

	m.current += n
	m.peak = max(m.peak, m.current)
}

// checkDo makes a request that has to succeed.
func checkDo(t *testing.T, c *Client, op Operation, send func(context.Context) error) {
	t.Helper()

	if err := c.Do(t.Context(), op, send); err != nil {
		t.Errorf("Do: got error %v, want none", err)
	}
}

// peakConcurrency starts 100 requests together, each of which takes the given time. It
// returns how many of them were in flight at once.
func peakConcurrency(t *testing.T, c *Client, op Operation, takes time.Duration) int {
	var meter concurrencyMeter
	var requests sync.WaitGroup
	for range 100 {
		requests.Go(func() { checkDo(t, c, op, meter.request(takes)) })
	}
	requests.Wait()
	return meter.peak
}

// mayBlock calls MayBlock, which must not fail.
func mayBlock(t *testing.T, pool *Pool) bool {
	t.Helper()

	ok, err := pool.MayBlock(t.Context())
	if err != nil {
		t.Fatalf("MayBlock: %v", err)
	}
	return ok
}

// addReaders adds n readers to the pool, and returns a function that removes them.
func addReaders(pool *Pool, n int) (removeAll func()) {
	var removers []func()
	for range n {
		removers = append(removers, pool.AddReader())
	}

	return func() {
		for _, remove := range removers {
			remove()
		}
	}
}

func TestRunsShareTCPConnectionUntilLastRelease(t *testing.T) {
	const numRounds, runsPerRound = 2, 10

	var numOpened atomic.Int32
	closed := make(chan struct{}, numRounds*runsPerRound)
	srv := httptest.NewUnstartedServer(respondWith(http.StatusOK, `"1.2.3.4:8300"`))
	srv.Config.ConnState = func(_ net.Conn, state http.ConnState) {
		switch state {
		case http.StateNew:
			numOpened.Add(1)
		case http.StateClosed:
			closed <- struct{}{}
		}
	}
	srv.Start()
	defer srv.Close()
	t.Setenv(api.HTTPAddrEnvName, srv.URL)

	// The second round begins after the pool of the first has ended.
	for range numRounds {
		var opened []*Pool
		for range runsPerRound {
			connection := mustConnect(t)
			opened = append(opened, connection.Open())
			if _, err := connection.Client.Status().Leader(); err != nil {
				t.Fatal(err)
			}
		}

		for i, pool := range opened {
			if pool != opened[0] {
				t.Errorf("run %d has a pool of its own, want that of the first run", i)
			}
			pool.Release()
		}

		select {
		case <-closed:
		case <-time.After(time.Minute):
			t.Fatal("the TCP connection is open after the last Release, want it closed")
		}
	}

	if got := numOpened.Load(); got != numRounds {
		t.Errorf("%d TCP connections were opened, want %d: one for each pool", got, numRounds)
	}
	if got := len(pools.byClient); got > 0 {
		t.Errorf("%d pools are left, want none", got)
	}
}

func TestPoolLimitsRequestsInFlight(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTestClient(t)
		var meter concurrencyMeter
		slowRequest := meter.request(time.Second)

		var requests sync.WaitGroup
		for range 10 * maxInFlight {
			requests.Go(func() { checkDo(t, c, Operation{}, slowRequest) })
		}
		synctest.Wait()

		// Blocking queries and renewals do not wait for these.
		requests.Go(func() { checkDo(t, c, Operation{Blocking: true}, slowRequest) })
		start := time.Now()
		checkDo(t, c, Operation{Renews: true}, succeed)
		if waited := time.Since(start); waited > 0 {
			t.Errorf("a renewal waited for %v, want no wait", waited)
		}

		// A request whose context ends in the queue is known not to have been sent.
		ctx, cancel := context.WithTimeout(t.Context(), 1500*time.Millisecond)
		defer cancel()
		err := c.Do(ctx, Operation{}, slowRequest)
		checkErrorIs(t, err, context.DeadlineExceeded)
		if !NotSent(err) {
			t.Errorf("NotSent(%q) = false, want true", err)
		}

		requests.Wait()
		if meter.peak != maxInFlight+1 {
			t.Errorf("%d requests at once, want %d and a blocking query", meter.peak, maxInFlight)
		}
	})
}

func TestOnlyTheConnectionLimitThrottlesThePool(t *testing.T) {
	// This is what net/http makes of a 429 that arrives before it has written the request.
	earlyRefusal := &url.Error{Op: "Put", Err: errors.New("readLoopPeekFailLocked: %!w(<nil>)")}

	tests := []struct {
		name          string
		op            Operation
		err           error
		wantThrottled bool
	}{
		{name: "connection limit", err: errTooManyConns, wantThrottled: true},
		{name: "rate limit", err: errRateLimited},
		{
			name:          "early refusal of a renewal",
			op:            Operation{Renews: true},
			err:           earlyRefusal,
			wantThrottled: true,
		},
		{name: "early refusal of another request", err: earlyRefusal},
		{name: "renewal that is cut short", op: Operation{Renews: true}, err: io.ErrUnexpectedEOF},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			c := newTestClient(t)

			_ = c.Try(t.Context(), test.op, failWith(test.err))

			if got := c.Pool.isThrottled(); got != test.wantThrottled {
				t.Errorf("after the error %q: throttled is %v, want %v", test.err, got, test.wantThrottled)
			}
		})
	}
}

func TestThrottledPoolMakesOneRequestAtATime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTestClient(t)
		checkPeak := func(what string, op Operation, want int) {
			t.Helper()
			if got := peakConcurrency(t, c, op, time.Millisecond); got != want {
				t.Errorf("%s: %d at once, want %d", what, got, want)
			}
		}

		_ = c.Try(t.Context(), Operation{}, failWith(errTooManyConns))
		checkPeak("throttled requests", Operation{}, 1)
		checkPeak("throttled renewals", Operation{Renews: true}, 1)

		// Requests that are still queued when throttling ends proceed together.
		start := time.Now()
		peakConcurrency(t, c, Operation{}, time.Second)
		if took := time.Since(start); took > 2*throttleTime {
			t.Errorf("the queued requests took %v, want at most %v", took, 2*throttleTime)
		}

		checkPeak("requests after throttling", Operation{}, maxInFlight)
		checkPeak("renewals after throttling", Operation{Renews: true}, maxRenewals)
	})
}

func TestRefusedRenewalGetsItsTurnOnTheOnlyConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTestClient(t)
		c.Pool.throttle()

		var isBusy atomic.Bool
		request := func(context.Context) error {
			if isBusy.Swap(true) {
				return errTooManyConns
			}
			defer isBusy.Store(false)
			time.Sleep(time.Second)
			return nil
		}
		var others sync.WaitGroup
		defer others.Wait()
		others.Go(func() {
			for range 60 {
				checkDo(t, c, Operation{}, request)
			}
		})
		synctest.Wait()

		start := time.Now()
		checkDo(t, c, Operation{Renews: true}, request)
		if took := time.Since(start); took > RenewInterval {
			t.Errorf("the renewal took %v, want at most %v", took, RenewInterval)
		}
	})
}

func TestThrottledPoolDelaysPolls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		pool := newTestClient(t).Pool
		pool.throttle()

		start := time.Now()
		mayBlock(t, pool)
		if waited := time.Since(start); waited != throttledPollDelay {
			t.Errorf("a poll waited for %v, want %v", waited, throttledPollDelay)
		}
	})
}

func TestTooManyReadersPollAtLimitedRate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		pool := newTestClient(t).Pool

		removeOthers := addReaders(pool, maxBlocking)
		if !mayBlock(t, pool) {
			t.Errorf("MayBlock = false with %d readers, want true", maxBlocking)
		}

		removeLast := pool.AddReader()
		start := time.Now()
		numPolls := 0
		for time.Since(start) < time.Minute {
			if mayBlock(t, pool) {
				t.Fatalf("MayBlock = true with %d readers, want false", maxBlocking+1)
			}
			numPolls++
		}
		if numPolls < 14_000 || numPolls > 15_100 {
			t.Errorf("%d polls in a minute, want about 15,000", numPolls)
		}

		removeOthers()
		removeLast()
		if !mayBlock(t, pool) {
			t.Error("MayBlock = false after the readers have ended, want true")
		}
	})
}

func TestOnlyConnectionLimitSuspendsBlockingQueries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTestClient(t)

		_ = c.Try(t.Context(), Operation{}, failWith(errRateLimited))
		if !mayBlock(t, c.Pool) {
			t.Error("MayBlock = false after a rate limit, want true")
		}

		_ = c.Try(t.Context(), Operation{}, failWith(errTooManyConns))
		if mayBlock(t, c.Pool) {
			t.Error("MayBlock = true after a refused connection, want false")
		}

		time.Sleep(throttleTime)
		if !mayBlock(t, c.Pool) {
			t.Errorf("MayBlock = false %v after a refused connection, want true", throttleTime)
		}
	})
}

func TestWaitForPollEndsWithContext(t *testing.T) {
	pool := newTestClient(t).Pool
	addReaders(pool, maxBlocking+1)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()

	_, err := pool.MayBlock(ctx)

	checkErrorIs(t, err, context.Canceled)
}
