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
	// virtualPrefix begins the name of every virtual node.
	virtualPrefix = "sim-"

	// maxGossipDelay is how long an event may take to reach a virtual node.
	maxGossipDelay = 200 * time.Millisecond

	// maxConns is how many connections the virtual nodes share. The cluster's client
	// keeps no more than that open.
	maxConns = 16
)

// A virtualFleet simulates the agents of many nodes. They react to each event that names
// them as docs/internals/protocol.md says, and write to the server what real agents would. They
// read the job only if the workload is busy. They need no heartbeats, because the command
// prints often enough.
type virtualFleet struct {
	workload workload
	names    []string
	chunk    string // what every chunk of output contains
	client   *api.Client

	ctx    context.Context // cancelled by close
	cancel context.CancelFunc
	jobs   sync.WaitGroup
	writes chan pendingWrite
	conns  chan struct{} // a semaphore with an element for each connection in use

	events   atomic.Int64
	lastAck  atomic.Int64 // in Unix nanoseconds; until there is an ack, the first event
	lastExit atomic.Int64 // in Unix nanoseconds
}

// A pendingWrite waits for a transaction.
type pendingWrite struct {
	op     *api.KVTxnOp
	result chan bool // receives whether the node got the lock
}

// newVirtualFleet starts the virtual nodes of a workload, which write through client.
func newVirtualFleet(w workload, client *api.Client) *virtualFleet {
	ctx, cancel := context.WithCancel(context.Background())
	f := &virtualFleet{
		workload: w,
		chunk:    randomLine(w.chunkSize),
		client:   client,
		ctx:      ctx,
		cancel:   cancel,
		writes:   make(chan pendingWrite),
		conns:    make(chan struct{}, maxConns),
	}
	for i := range w.nodes {
		f.names = append(f.names, fmt.Sprintf("%s%05d", virtualPrefix, i))
	}

	for range maxConns {
		go f.commitWrites()
	}
	if w.busy {
		go occupyCore(ctx)
	}
	return f
}

// randomLine returns size bytes of hexadecimal words, the last of which is a newline.
func randomLine(size int) string {
	var line string
	for len(line) < size {
		line += fmt.Sprintf("%x ", rand.Uint64())
	}
	return line[:max(0, size-1)] + "\n"
}

// occupyCore spins until ctx ends.
func occupyCore(ctx context.Context) {
	for {
		if ctx.Err() != nil {
			return
		}
	}
}

// close stops all jobs and the fleet's goroutines.
func (f *virtualFleet) close() {
	f.cancel()
	f.jobs.Wait()
	close(f.writes)
}

// register puts the nodes into the catalog, as if gossip had reported them alive.
func (f *virtualFleet) register() error {
	var ops []object
	for _, name := range f.names {
		ops = append(ops, nodeOps(name)...)
		if f.workload.service != "" {
			ops = append(ops, serviceOps(name, f.workload.service)...)
		}
	}

	for group := range slices.Chunk(ops, consul.MaxTxnOps) {
		if _, err := f.client.Raw().Write("/v1/txn", group, nil, nil); err != nil {
			return fmt.Errorf("register nodes: %w", err)
		}
	}
	return nil
}

// An object is a part of a transaction. Old versions of Consul reject fields of the types in api.
type object map[string]any

// nodeOps returns the operations that register a node whose agent is alive.
func nodeOps(name string) []object {
	node := object{"Node": name, "Address": "127.0.0.1"}
	check := object{
		"Node":    name,
		"CheckID": "serfHealth",
		"Name":    "Serf Health Status",
		"Status":  api.HealthPassing,
	}
	return []object{
		{"Node": object{"Verb": "set", "Node": node}},
		{"Check": object{"Verb": "set", "Check": check}},
	}
}

// serviceOps returns the operations that give a node a service with a passing check.
func serviceOps(node, service string) []object {
	instance := object{"ID": service, "Service": service}
	check := object{
		"Node":      node,
		"CheckID":   "service:" + service,
		"Name":      "Service '" + service + "' check",
		"ServiceID": service,
		"Status":    api.HealthPassing,
	}
	return []object{
		{"Service": object{"Verb": "set", "Node": node, "Service": instance}},
		{"Check": object{"Verb": "set", "Check": check}},
	}
}

// handleEvent starts an event's job on the nodes whose names match its filter. Like a
// real agent, it ignores a malformed event.
func (f *virtualFleet) handleEvent(nodeFilter string, payload []byte) {
	filter, err := regexp.Compile(nodeFilter)
	if err != nil {
		return
	}
	var event struct{ Prefix, Session string }
	if err := json.Unmarshal(payload, &event); err != nil {
		return
	}

	f.events.Add(1)
	f.lastAck.CompareAndSwap(0, time.Now().UnixNano())

	for _, name := range f.names[f.workload.silent:] {
		if filter.MatchString(name) {
			folder := path.Join(event.Prefix, event.Session, name)
			f.jobs.Go(func() { f.runJob(folder, event.Session) })
		}
	}
}

// runWithoutClient runs a job on all nodes that no client reads, and waits for its end.
func (f *virtualFleet) runWithoutClient() error {
	entry := &api.SessionEntry{Behavior: api.SessionBehaviorDelete}
	session, _, err := f.client.Session().Create(entry, nil)
	if err != nil {
		return err
	}

	f.handleEvent("", eventPayload("_rexec", session))
	f.jobs.Wait()

	_, err = f.client.Session().Destroy(session, nil)
	return err
}

// eventPayload returns the payload of an event for the job of a session.
func eventPayload(prefix, session string) []byte {
	return fmt.Appendf(nil, `{"Prefix": %q, "Session": %q}`, prefix, session)
}

// runJob runs a job on the node that owns folder. It gives up if a write fails, for
// example because the node is fenced or the session has ended.
func (f *virtualFleet) runJob(folder, session string) {
	due := time.Now().Add(rand.N(maxGossipDelay))
	if f.workload.busy && !f.keyExists(path.Dir(folder)+"/job") {
		return
	}
	if !f.writeAt(due, folder+"/ack", session, "") {
		return
	}
	f.lastAck.Store(time.Now().UnixNano())

	// The chunks are evenly spaced, from a different start on each node.
	interval := f.workload.duration / time.Duration(f.workload.chunks+1)
	due = due.Add(rand.N(interval))
	for i := range f.workload.chunks {
		if !f.writeAt(due, fmt.Sprintf("%s/out/%05x", folder, i), session, f.chunk) {
			return
		}
		due = due.Add(interval)
	}

	if f.writeAt(due, folder+"/exit", session, "0") {
		f.lastExit.Store(time.Now().UnixNano())
	}
}

// keyExists reads a key the way an agent reads the job. An error counts as a missing key.
func (f *virtualFleet) keyExists(key string) bool {
	f.conns <- struct{}{}
	defer func() { <-f.conns }()

	stale := &api.QueryOptions{AllowStale: true}
	pair, _, _ := f.client.KV().Get(key, stale.WithContext(f.ctx))
	return pair != nil
}

// writeAt waits until due, and then writes a key. It reports whether the session got the
// key's lock.
func (f *virtualFleet) writeAt(due time.Time, key, session, value string) bool {
	select {
	case <-time.After(time.Until(due)):
	case <-f.ctx.Done():
		return false
	}

	write := pendingWrite{
		op:     &api.KVTxnOp{Verb: api.KVLock, Key: key, Value: []byte(value), Session: session},
		result: make(chan bool, 1),
	}
	f.writes <- write
	return <-write.result
}

// commitWrites sends the nodes' writes to the server until the fleet is closed. If the
// server is so busy that writes queue up, they share a transaction.
func (f *virtualFleet) commitWrites() {
	for first := range f.writes {
		batch := f.collectBatch(first)
		for len(batch) > 0 {
			batch = f.transact(batch)
		}
	}
}

// collectBatch returns first and as many waiting writes as fit into a transaction.
func (f *virtualFleet) collectBatch(first pendingWrite) []pendingWrite {
	batch := []pendingWrite{first}
	for len(batch) < consul.MaxTxnOps {
		select {
		case write := <-f.writes:
			batch = append(batch, write)
		default:
			return batch
		}
	}
	return batch
}

// transact sends a batch as one transaction. If the server rejects some of the writes, it
// applies none, and transact returns the others for a retry.
func (f *virtualFleet) transact(batch []pendingWrite) (retry []pendingWrite) {
	f.conns <- struct{}{}
	defer func() { <-f.conns }()

	var ops []*api.KVTxnOp
	for _, write := range batch {
		ops = append(ops, write.op)
	}
	client := &consul.Client{API: f.client}
	_, txnErrors, err := client.Transact(f.ctx, ops)

	for i, write := range batch {
		_, rejected := txnErrors[i]
		switch {
		case err != nil || rejected:
			write.result <- false
		case len(txnErrors) > 0:
			retry = append(retry, write)
		default:
			write.result <- true
		}
	}
	return retry
}
