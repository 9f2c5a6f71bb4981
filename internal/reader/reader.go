// Package reader reads what agents write under a job: it lists the keys whenever
// they change, reads each value once, and deletes what it has read.
package reader

import (
	"context"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec/internal/consul"
	"github.com/consulexec/consulexec/internal/keys"
)

// Consul may hold a blocking query for pollWait while nothing changes. If a proxy
// cuts such queries, they wait for less time, down to minPollWait.
const (
	pollWait    = 10 * time.Second
	minPollWait = time.Second
)

// A Record is one thing that a node reported: an Ack, Output or an Exit.
type Record struct {
	Key        keys.Key
	Value      []byte // of Output (empty for a heartbeat) and Exit
	Incomplete bool   // output that the node wrote before is missing
}

// A Update has records, the end of a listing, or an error.
type Update struct {
	Records    []Record  // in the order in which each node wrote them
	ReceivedAt time.Time // when their listing came, by the run's clock
	ListedAt   time.Time // ends a listing: the time of the last Refresh, up to which all has come
	Err        error     // why the reader has ended
}

// An entry is a key under the job.
type entry struct {
	Key  keys.Key
	name string      // as Consul spells it
	pair *api.KVPair // nil until it is read
}

// Reader reads what belongs to one session. One goroutine calls Run, and any may
// call Refresh.
type Reader struct {
	Updates chan Update // the reader waits until each batch is taken

	session *consul.Session
	base    string
	ledger  *ledger
	values  values
	pacer   pacer
	wait    time.Duration // of a blocking query

	mu        sync.Mutex         // guards the fields below
	refreshed time.Time          // what Refresh was given last
	interrupt context.CancelFunc // ends the listing that waits; nil at first
}

// New returns a reader for the keys under base, which is <prefix>/<session>/.
// hasRunner says whether the job runs under the runner, and keepsAcks that acks
// are not deleted when they were read.
func New(session *consul.Session, base string, hasRunner, keepsAcks bool) *Reader {
	r := &Reader{
		Updates: make(chan Update), session: session, base: base, wait: pollWait, refreshed: session.Client.Clock.Now(),
		ledger: newLedger(session.ID, hasRunner, keepsAcks, session.Client.Log),
		values: values{Client: session.Client, base: base, maxOps: newMaxOps},
	}
	if keepsAcks {
		r.pacer.least = orderPause
	} else if !hasRunner {
		r.pacer.least = minPause
	}
	return r
}

// Refresh makes the reader list again at once. That listing and all later ones
// have this time as Listed.
func (r *Reader) Refresh(at time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.refreshed = at; r.interrupt != nil {
		r.interrupt()
	}
}

// Run reads until ctx ends or reading fails for good.
func (r *Reader) Run(ctx context.Context) {
	defer r.session.Client.Pool.AddReader()()
	for found := (listing{}); ; {
		err := r.list(ctx, &found)
		next := time.Now().Add(r.pacer.pause(time.Now(), len(found.entries)+r.values.tombstones))
		if err == nil {
			err = r.deliver(ctx, found)
		}
		if err != nil {
			r.send(ctx, Update{Err: err})
			return
		}
		r.values.delete(ctx, r.ledger.read(found.entries))
		if !consul.Sleep(ctx, max(r.pacer.least, time.Until(next))) {
			return
		}
		found.entries = nil // the next listing needs the memory
	}
}

// A listing has the keys under the job.
type listing struct {
	entries   []*entry
	index     uint64
	refreshed time.Time // before it was asked for
}

// list replaces a listing by the next one. It waits for a change, unless there
// was a Refresh, the run may not hold a connection, or waiting fails.
func (r *Reader) list(ctx context.Context, l *listing) error {
	hold, err := r.session.Client.Pool.MayBlock(ctx)
	if err != nil {
		return err
	}
	waiting, interrupt := context.WithCancel(ctx)
	defer interrupt()
	refreshed := func() time.Time {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.interrupt = interrupt
		return r.refreshed
	}
	op := consul.Operation{Action: "list keys under " + r.base, Permission: "key:list on " + r.base}
	if hold && refreshed().Equal(l.refreshed) {
		began, held := time.Now(), op
		held.Blocking, held.Timeout = true, r.wait+r.wait/16+consul.RequestTimeout // Consul adds up to a sixteenth
		if r.session.Client.Try(waiting, held, func(ctx context.Context) error { return r.ask(ctx, l) }) == nil {
			return nil
		}
		if waited := time.Since(began); waiting.Err() == nil && waited >= minPollWait && waited <= pollWait {
			r.wait = max(minPollWait, r.wait/2)
		}
	}
	l.index, l.refreshed = 0, refreshed()
	return r.session.Client.Do(ctx, op, func(ctx context.Context) error { return r.ask(ctx, l) })
}

// ask makes the request of a listing. Consul answers when the keys have changed
// since the listing's index, or at once if that is 0.
func (r *Reader) ask(ctx context.Context, l *listing) error {
	q := r.session.Client.Query(ctx)
	q.WaitIndex, q.WaitTime = l.index, r.wait
	names, meta, err := r.session.Client.API.KV().Keys(r.base, "", q)
	if err == nil {
		err = consul.CheckAnswer(meta, len(names) == 0)
	}
	if err != nil {
		return err
	}
	l.entries, l.index = make([]*entry, len(names)), meta.LastIndex
	for i, name := range names {
		l.entries[i] = &entry{Key: keys.Parse(strings.TrimPrefix(name, r.base), r.session.ID), name: name}
	}
	return nil
}

// deliver sends the new records of a listing.
func (r *Reader) deliver(ctx context.Context, found listing) error {
	came := r.session.Client.Clock.Now()
	if len(found.entries) == 0 {
		r.session.RenewNow() // it may be gone
	}
	if fences := r.session.FenceSession(); fences != nil {
		r.ledger.fences = fences.ID
	}
	for unread := r.ledger.unread(found.entries, time.Now()); len(unread) > 0; {
		group, rest, err := r.values.read(ctx, unread)
		if err != nil {
			return err
		}
		if records := r.ledger.record(group, found.index, time.Now()); len(records) > 0 {
			r.send(ctx, Update{Records: records, ReceivedAt: came})
		}
		for _, e := range group {
			e.pair = nil // so that the memory is free for the next group
		}
		unread = rest
	}
	r.send(ctx, Update{ListedAt: found.refreshed})
	return ctx.Err()
}

// send hands b over, unless ctx ends first.
func (r *Reader) send(ctx context.Context, b Update) {
	if ctx.Err() == nil { // no batch may follow one that was left out
		select {
		case r.Updates <- b:
		case <-ctx.Done():
		}
	}
}
