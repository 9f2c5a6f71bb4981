package consul

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/consul/api"
)

// TestPoolConnections makes requests of several runs and counts the TCP connections that
// they take, and those that are left.
func TestPoolConnections(t *testing.T) {
	var opened atomic.Int32
	closed := make(chan struct{}, 20)
	srv := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { io.WriteString(w, `"1.2.3.4:8300"`) }))
	srv.Config.ConnState = func(_ net.Conn, state http.ConnState) {
		switch state {
		case http.StateNew:
			opened.Add(1)
		case http.StateClosed:
			closed <- struct{}{}
		}
	}
	srv.Start()
	defer srv.Close()
	t.Setenv(api.HTTPAddrEnvName, srv.URL)
	for range 2 { // again after the pool has ended
		var used []*Pool
		for range 10 {
			c, err := Connect(nil)
			if err != nil {
				t.Fatal(err)
			}
			used = append(used, c.Open())
			if _, err := c.Client.Status().Leader(); err != nil {
				t.Fatal(err)
			}
		}
		for _, p := range used {
			if p != used[0] {
				t.Error("runs with the same environment do not share a pool")
			}
			p.Release()
		}
		select {
		case <-closed:
		case <-time.After(time.Minute):
			t.Fatal("the connection is left")
		}
	}
	if opened.Load() != 2 || len(pools.byClient) > 0 {
		t.Errorf("%d connections were opened, want one for each pool; %d pools are left", opened.Load(), len(pools.byClient))
	}
}

// newTestClient returns a client in a pool of its own, which ends with the test.
func newTestClient(t *testing.T) *Client {
	p := (&Connection{Client: new(api.Client)}).Open()
	t.Cleanup(p.Release)
	return &Client{Pool: p, Log: slog.New(slog.DiscardHandler)}
}

// A gauge counts requests that are under way.
type gauge struct {
	mu        sync.Mutex // guards the fields below
	now, most int
}

// enter counts a request. The caller calls leave when it ends.
func (g *gauge) enter() (leave func()) {
	g.add(1)
	return func() { g.add(-1) }
}

func (g *gauge) add(n int) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.now += n
	g.most = max(g.most, g.now)
}

// TestInFlight makes more requests at once than a process may.
func TestInFlight(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTestClient(t)
		var requests gauge
		send := func(ctx context.Context) error {
			defer requests.enter()()
			Sleep(ctx, time.Second)
			return nil
		}
		var calls sync.WaitGroup
		for range 10 * maxInFlight {
			calls.Go(func() {
				if err := c.Do(t.Context(), Operation{}, send); err != nil {
					t.Error(err)
				}
			})
		}
		time.Sleep(time.Millisecond)
		calls.Go(func() { _ = c.Do(t.Context(), Operation{Blocking: true}, send) })
		start := time.Now()
		if _ = c.Do(t.Context(), Operation{Renews: true}, func(context.Context) error { return nil }); time.Since(start) > 0 {
			t.Error("a renewal waits for other requests")
		}
		ctx, cancel := context.WithTimeout(t.Context(), 1500*time.Millisecond)
		defer cancel()
		calls.Go(func() {
			if err := c.Do(ctx, Operation{}, send); !errors.Is(err, context.DeadlineExceeded) || !NotSent(err) {
				t.Errorf("error %v of a request whose context ended before its turn", err)
			}
		})
		calls.Wait()
		if requests.most != maxInFlight+1 {
			t.Errorf("%d requests at once, want %d and one that is held", requests.most, maxInFlight)
		}
	})
}

// TestInFlightCrowded makes many requests at once when Consul has just refused
// a connection. Those that still wait when it refuses none any more go on
// together.
func TestInFlightCrowded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTestClient(t)
		atOnce := func(op Operation, takes time.Duration) int {
			var requests gauge
			var calls sync.WaitGroup
			for range 100 {
				calls.Go(func() {
					if err := c.Do(t.Context(), op, func(ctx context.Context) error {
						defer requests.enter()()
						Sleep(ctx, takes)
						return nil
					}); err != nil {
						t.Error(err)
					}
				})
			}
			calls.Wait()
			return requests.most
		}
		refuse := func(context.Context) error {
			return api.StatusError{Code: 429, Body: "Your IP is issuing too many concurrent connections"}
		}
		_ = c.Try(t.Context(), Operation{}, refuse)
		for _, op := range []Operation{{}, {Renews: true}} {
			if got := atOnce(op, time.Millisecond); got != 1 {
				t.Errorf("renewals %v: %d requests at once, want 1", op.Renews, got)
			}
		}
		start := time.Now()
		if atOnce(Operation{}, time.Second); time.Since(start) > 2*throttleTime {
			t.Errorf("requests that waited when Consul refused connections went on for %v", time.Since(start))
		}
		for op, want := range map[Operation]int{{}: maxInFlight, {Renews: true}: maxRenewals} {
			if got := atOnce(op, time.Millisecond); got != want {
				t.Errorf("renewals %v, later: %d requests at once, want %d", op.Renews, got, want)
			}
		}
	})
}

// TestMayHold has few runs that list, then many, and then Consul refuses one.
func TestMayHold(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTestClient(t)
		mayHold := func() bool {
			hold, err := c.Pool.MayBlock(t.Context())
			if err != nil {
				t.Error(err)
			}
			return hold
		}
		var remove []func()
		for range maxBlocking {
			remove = append(remove, c.Pool.AddReader())
		}
		if !mayHold() {
			t.Error("a run may not hold a connection beside few others")
		}
		remove = append(remove, c.Pool.AddReader())
		start, listings := time.Now(), 0
		for time.Since(start) < time.Minute {
			if mayHold() {
				t.Fatal("a run may hold a connection beside many others")
			}
			listings++
		}
		if listings < 14_000 || listings > 15_100 {
			t.Errorf("%d listings in a minute, want at most 250 a second", listings)
		}
		for _, remove := range remove {
			remove()
		}
		if !mayHold() {
			t.Error("a run may not hold a connection after the others have ended")
		}
		refuse := func(reason string) {
			_ = c.Try(t.Context(), Operation{}, func(context.Context) error { return api.StatusError{Code: 429, Body: reason} })
		}
		if refuse("rate limit exceeded"); !mayHold() {
			t.Error("a run lists more often because of a rate limit")
		}
		refuse("Your IP is issuing too many concurrent connections")
		if mayHold() {
			t.Error("a run may hold a connection although Consul refuses some")
		}
		if time.Sleep(throttleTime); !mayHold() {
			t.Error("a run may hold no connection any more")
		}
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		c.Pool.AddReader()
		for range maxBlocking {
			c.Pool.AddReader()
		}
		if _, err := c.Pool.MayBlock(ctx); !errors.Is(err, context.Canceled) {
			t.Errorf("error %v after the context has ended", err)
		}
	})
}

// TestPatience has requests fail for some time, and checks for how long that is
// borne.
func TestPatience(t *testing.T) {
	full := api.StatusError{Code: 429, Body: "Your IP is issuing too many concurrent connections"}
	limited := api.StatusError{Code: 429, Body: "rate limit exceeded, try again later or against a different server"}
	reset := &net.OpError{Op: "read", Net: "tcp", Err: syscall.ECONNRESET}
	refused := &net.OpError{Op: "dial", Net: "tcp", Err: syscall.ECONNREFUSED}
	for _, test := range []struct {
		name   string
		fails  []error       // in turn, the last one again and again
		after  time.Duration // when it no longer does
		gaveUp time.Duration // about when that is too late, or 0
	}{
		{"refused", []error{refused}, time.Hour, StartRetryTime},
		{"full", []error{full}, time.Hour, 0},
		{"rate limit", []error{limited}, time.Hour, 0},
		{"another 429", []error{api.StatusError{Code: 429, Body: "slow down"}}, time.Hour, StartRetryTime},
		{"reset", []error{reset}, 25 * time.Second, 0},
		{"reset for ever", []error{reset}, time.Hour, SessionLifetime},
		{"full, then gone", []error{full, full, full, refused}, time.Hour, StartRetryTime},
		{"reset between refusals", []error{full, reset, reset, reset, full, reset, reset, reset, reset, full}, time.Hour, 0},
	} {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c, start, tries := newTestClient(t), time.Now(), 0
				err := c.Do(t.Context(), Operation{RetryFor: StartRetryTime}, func(context.Context) error {
					if time.Since(start) >= test.after {
						return nil
					}
					tries++
					return fmt.Errorf("wrapped: %w", test.fails[min(tries, len(test.fails))-1])
				})
				took := time.Since(start)
				switch {
				case test.gaveUp == 0 && err != nil:
					t.Errorf("error %v after %v", err, took)
				case test.gaveUp > 0 && (err == nil || took < test.gaveUp || took > test.gaveUp+5*time.Second):
					t.Errorf("error %v after %v, want to give up after about %v", err, took, test.gaveUp)
				}
			})
		})
	}
}
