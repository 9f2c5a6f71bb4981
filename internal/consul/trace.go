package consul

import (
	"context"
	"net/http/httptrace"
	"strings"
	"sync/atomic"
	"time"
)

// A requestTrace records how one attempt travelled to Consul. Its fields are atomic
// because net/http may call the hooks on other goroutines, even after the attempt.
type requestTrace struct {
	// The first and last "host:port" that were contacted. They differ after a
	// redirect, and are nil if no connection was asked for.
	firstAddr atomic.Pointer[string]
	lastAddr  atomic.Pointer[string]

	connected atomic.Bool
	reusedAt  atomic.Pointer[time.Time] // when it got a used connection; nil for a new one
}

// withTrace returns a context whose requests are recorded in trace, and avoid
// connections that may be stale.
//
// A firewall may forget a connection, and then silently drops what it carries. net/http
// closes a connection when a request on it times out, but those that were idle
// meanwhile may be dead too.
func (c *Client) withTrace(ctx context.Context, trace *requestTrace) context.Context {
	return httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{
		GetConn: trace.recordAddress,
		GotConn: func(info httptrace.GotConnInfo) {
			now := time.Now()
			trace.recordConnection(info, now)
			c.Pool.discardIfStale(info, now)
		},
		// The API client does not reveal whether it has a token.
		WroteHeaderField: func(name string, _ []string) {
			if strings.EqualFold(name, "X-Consul-Token") {
				c.hasToken.Store(true)
			}
		},
	})
}

func (t *requestTrace) recordAddress(address string) {
	// lastAddr is set first, so that it is never nil once firstAddr is not.
	t.lastAddr.Store(&address)
	t.firstAddr.CompareAndSwap(nil, &address)
}

// recordConnection may be called several times for an attempt, and the last call counts.
func (t *requestTrace) recordConnection(info httptrace.GotConnInfo, now time.Time) {
	t.connected.Store(true)
	if info.Reused {
		t.reusedAt.Store(&now)
	} else {
		t.reusedAt.Store(nil)
	}
}

// discardIfStale keeps a request from using a connection that has been idle since
// another one went dead.
func (p *Pool) discardIfStale(info httptrace.GotConnInfo, now time.Time) {
	staleSince := p.staleSince.Load()
	if staleSince == nil || !info.WasIdle || info.IdleTime < now.Sub(*staleSince) {
		return
	}

	// Only net/http may close the connection, so a deadline in the past makes it fail.
	// Nothing has been written yet, so net/http takes another one.
	_ = info.Conn.SetDeadline(time.Unix(1, 0))
}
