package main

import (
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"path"
	"regexp"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec/internal/consul"
)

const (
	// virtual is how the names of virtual nodes begin.
	virtual = "sim-"

	// gossipTime is how long an event may take to a node.
	gossipTime = 200 * time.Millisecond

	// writers is how many connections the virtual nodes share. The cluster's client
	// keeps no more open.
	writers = 16
)

// agents are the agents of virtual nodes. They obey each event that names them, as
// docs/protocol.md says, and write to the server what real ones would. Only on a busy
// machine do they read the job. They need no heartbeats, because the command prints more
// often.
type agents struct {
	work
	names   []string
	chunk   string
	client  *api.Client
	writes  chan write
	lines   chan struct{}   // has an element for each connection in use
	ctx     context.Context // ends with close
	end     context.CancelFunc
	running sync.WaitGroup // the jobs
	last    atomic.Int64   // when a node wrote its exit last, in nanoseconds since 1970
	taken   atomic.Int64   // when one wrote its ack last, or else when the first event came
	events  atomic.Int64
}

// A write waits for its transaction. done says whether the node got the lock.
type write struct {
	lock *api.KVTxnOp
	done chan bool
}

// newAgents returns the agents of the work's virtual nodes, which write by a client.
func newAgents(w work, client *api.Client) *agents {
	a := &agents{work: w, client: client, writes: make(chan write), lines: make(chan struct{}, writers)}
	for i := range w.nodes {
		a.names = append(a.names, fmt.Sprintf("%s%05d", virtual, i))
	}
	for len(a.chunk) < w.size {
		a.chunk += fmt.Sprintf("%x ", rand.Uint64())
	}
	a.chunk = a.chunk[:max(0, w.size-1)] + "\n"
	a.ctx, a.end = context.WithCancel(context.Background())
	for range writers {
		go a.commit() // until close
	}
	go func() {
		for w.busy && a.ctx.Err() == nil { // takes a core
		}
	}()
	return a
}

// close ends all jobs.
func (a *agents) close() {
	a.end()
	a.running.Wait()
	close(a.writes)
}

// register puts the nodes into the catalog, as if gossip reported them alive.
func (a *agents) register() error {
	type object map[string]any // old Consuls refuse fields of the types in api
	for names := range slices.Chunk(a.names, consul.MaxTxnOps/2) {
		var ops []object
		for _, name := range names {
			node := object{"Node": name, "Address": "127.0.0.1"}
			check := object{"Node": name, "CheckID": "serfHealth", "Name": "Serf Health Status", "Status": api.HealthPassing}
			ops = append(ops, object{"Node": object{"Verb": "set", "Node": node}}, object{"Check": object{"Verb": "set", "Check": check}})
		}
		if _, err := a.client.Raw().Write("/v1/txn", ops, nil, nil); err != nil {
			return fmt.Errorf("register nodes: %w", err)
		}
	}
	return nil
}

// obey has all nodes whose names match an event's filter run its job.
func (a *agents) obey(filter string, payload []byte) {
	var event struct{ Prefix, Session string }
	names, err := regexp.Compile(filter)
	if err != nil || json.Unmarshal(payload, &event) != nil {
		return // as agents do
	}
	a.events.Add(1)
	a.taken.CompareAndSwap(0, time.Now().UnixNano())
	for _, name := range a.names[a.silent:] {
		if names.MatchString(name) {
			a.running.Go(func() { a.run(path.Join(event.Prefix, event.Session, name), event.Session) })
		}
	}
}

// obeyAlone has all nodes run a job that no client reads.
func (a *agents) obeyAlone() error {
	session, _, err := a.client.Session().Create(&api.SessionEntry{Behavior: api.SessionBehaviorDelete}, nil)
	if err != nil {
		return err
	}
	a.obey("", fmt.Appendf(nil, `{"Prefix": "_rexec", "Session": %q}`, session))
	a.running.Wait()
	_, err = a.client.Session().Destroy(session, nil)
	return err
}

// run runs a job on a node that writes to a folder. It ends if a write fails, for
// example because the node is fenced or the session has ended.
func (a *agents) run(folder, session string) {
	at := time.Now().Add(rand.N(gossipTime))
	if a.busy && !a.read(path.Dir(folder)+"/job") || !a.write(at, folder+"/ack", session, "") {
		return
	}
	a.taken.Store(time.Now().UnixNano())
	step := a.over / time.Duration(a.chunks+1)
	at = at.Add(rand.N(step))
	for i := range a.chunks {
		if !a.write(at, fmt.Sprintf("%s/out/%05x", folder, i), session, a.chunk) {
			return
		}
		at = at.Add(step)
	}
	if a.write(at, folder+"/exit", session, "0") {
		a.last.Store(time.Now().UnixNano())
	}
}

// read reads a key, and reports whether it is there.
func (a *agents) read(key string) bool {
	a.lines <- struct{}{}
	defer func() { <-a.lines }()
	pair, _, _ := a.client.KV().Get(key, (&api.QueryOptions{AllowStale: true}).WithContext(a.ctx))
	return pair != nil
}

// write writes a key at some time. It returns false if the session does not get the
// lock.
func (a *agents) write(at time.Time, key, session, value string) bool {
	select {
	case <-time.After(time.Until(at)):
	case <-a.ctx.Done():
		return false
	}
	w := write{&api.KVTxnOp{Verb: api.KVLock, Key: key, Value: []byte(value), Session: session}, make(chan bool, 1)}
	a.writes <- w
	return <-w.done
}

// commit writes what nodes have to write. If the server is so busy that other writes
// wait, they share a transaction.
func (a *agents) commit() {
	for w := range a.writes {
		batch := []write{w}
		for waiting := true; waiting && len(batch) < consul.MaxTxnOps; {
			select {
			case w := <-a.writes:
				batch = append(batch, w)
			default:
				waiting = false
			}
		}
		for len(batch) > 0 {
			batch = a.transact(batch)
		}
	}
}

// transact makes all writes, or none if the server refuses some. It returns those that
// have to be repeated without these.
func (a *agents) transact(batch []write) (again []write) {
	a.lines <- struct{}{}
	defer func() { <-a.lines }()
	var ops []*api.KVTxnOp
	for _, w := range batch {
		ops = append(ops, w.lock)
	}
	_, refusals, err := (&consul.Client{API: a.client}).Transact(a.ctx, ops)
	for i, w := range batch {
		if _, refused := refusals[i]; refused || err != nil || len(refusals) == 0 {
			w.done <- err == nil && !refused
		} else {
			again = append(again, w)
		}
	}
	return again
}
