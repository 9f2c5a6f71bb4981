package consul

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/consul/api"
)

const (
	// An agent grants each client address 200 connections, by its default for
	// http_max_conns_per_client. maxHeld is how many of a process's runs may hold
	// one for long. maxInFlight is how many further requests it makes at once to each
	// datacenter. Each has its own limit, because requests hang if a datacenter is cut
	// off. maxRenewals are reserved for renewals, so hanging requests can't cost a
	// session. With one datacenter that leaves half of the connections to others.
	maxHeld     = 50
	maxInFlight = 32
	maxRenewals = 16

	// crowdedTime is how long after a refused connection no run holds one, and
	// requests go one at a time.
	crowdedTime = 10 * time.Second

	// If runs may not hold a connection, they list without waiting: together no
	// more than 250 times a second in the long run.
	listingCost  = 4 * time.Millisecond
	listingBurst = 40 * time.Millisecond

	// Gossip carries small events 50 ms apart, and the largest 200 ms apart. On nine
	// idle agents it missed no event of 180 bytes sent every 50 ms, and none of 410
	// bytes sent every 100 ms. On busy agents it misses large events at that pace.
	eventCost     = 50 * time.Millisecond
	smallEvent    = 200 // bytes
	largeByteCost = 500 * time.Microsecond
	largestEvent  = 512 // bytes

	// eventBurst is the time of two of the largest events: they fit in a packet
	// of gossip.
	eventBurst = 2 * (eventCost + (largestEvent-smallEvent)*largeByteCost)
)

// EventCost returns how long gossip takes for an event of this size.
func EventCost(size int) time.Duration {
	return eventCost + time.Duration(max(0, size-smallEvent))*largeByteCost
}

// A Pool is what the runs with the same client share: connections, and the paces
// of events and listings. It lives as long as one of them does.
type Pool struct {
	Events *Limiter // whose event goes out next

	connection *Connection
	users      int      // guarded by pools.mu
	lanes      sync.Map // for each lane, a channel with an element for each request in it

	listings       *Limiter                  // whose listing is next, of those that do not wait
	readers        atomic.Int64              // how many runs list
	throttledUntil atomic.Pointer[time.Time] // until when no run holds a connection; nil if Consul never refused one
	doubted        atomic.Pointer[time.Time] // connections that are idle since then may be dead; nil if none was
}

// A lane limits how many requests are under way at once.
type lane struct {
	datacenter string
	renewals   bool
	crowded    bool
}

// room returns how many requests may be in a lane at once. After Consul has
// refused a connection it is one: a caller's client keeps two or three
// connections open, and Consul would refuse more.
func (l lane) room() int {
	switch {
	case l.crowded:
		return 1
	case l.renewals:
		return maxRenewals
	}
	return maxInFlight
}

// pools has the pools that are in use.
var pools = struct {
	mu sync.Mutex
	m  map[*api.Client]*Pool
}{m: make(map[*api.Client]*Pool)}

// Open joins the pool of the connection's client. The caller leaves it after its
// last request.
func (c *Connection) Open() *Pool {
	pools.mu.Lock()
	defer pools.mu.Unlock()
	p := pools.m[c.Client]
	if p == nil {
		p = &Pool{connection: c, Events: &Limiter{burst: eventBurst}, listings: &Limiter{burst: listingBurst}}
		pools.m[c.Client] = p
	}
	p.users++
	return p
}

// Release ends the use of the pool. The last to leave closes its connections.
func (p *Pool) Release() {
	pools.mu.Lock()
	defer pools.mu.Unlock()
	if p.users--; p.users > 0 {
		return
	}
	delete(pools.m, p.connection.Client)
	if p.connection.own != nil {
		p.connection.own.CloseIdleConnections()
	}
}

// enter waits until a request to a datacenter may be made. The caller calls
// leave after it.
func (p *Pool) enter(ctx context.Context, datacenter string, op Operation) (leave func(), err error) {
	if op.Blocking {
		return func() {}, nil
	}
	for {
		l := lane{datacenter, op.Renews, p.isThrottled()}
		found, _ := p.lanes.LoadOrStore(l, make(chan struct{}, l.room()))
		requests := found.(chan struct{})
		select {
		case requests <- struct{}{}:
			if p.isThrottled() == l.crowded {
				return func() { <-requests }, nil
			}
			<-requests // that has changed meanwhile: the other lane counts
		case <-ctx.Done():
			return nil, ContextError(ctx)
		}
	}
}

// AddReader counts a run that begins to list. The caller calls remove in the end.
func (p *Pool) AddReader() (remove func()) {
	p.readers.Add(1)
	return func() { p.readers.Add(-1) }
}

// MayBlock reports whether a run may hold a connection for long. If not, MayHold first
// waits for the run's turn to list without waiting for a change.
func (p *Pool) MayBlock(ctx context.Context) (bool, error) {
	if p.readers.Load() <= maxHeld && !p.isThrottled() {
		return true, nil
	}
	if !p.listings.Reserve(listingCost, false).Wait(ctx) {
		return false, ContextError(ctx)
	}
	return false, nil
}

// isThrottled reports whether Consul has refused a connection a moment ago. A change of
// the machine's clock does not matter.
func (p *Pool) isThrottled() bool {
	until := p.throttledUntil.Load()
	return until != nil && time.Now().Before(*until)
}
