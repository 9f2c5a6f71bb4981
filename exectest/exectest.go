// Package exectest is an in-process Consul cluster for tests and examples. Its
// nodes run the commands of consulexec.
//
//	srv := exectest.NewServer(exectest.Node("web-1"), exectest.Node("web-2"))
//	defer srv.Close()
//	result, err := consulexec.Run(ctx, "uptime", consulexec.WithClient(srv.Client()))
//
// The cluster has the part of Consul's HTTP API that remote exec needs, in any
// number of datacenters: sessions, transactions, catalog, health, agent,
// status, events, and the KV store with locks and blocking queries. Its nodes
// act as Consul's agents do. By default, they really run the command, on this
// machine. To script a node, give it a [Handler], which runs instead.
//
// # Time
//
// In a bubble of [testing/synctest], tests of long timeouts take no time.
// [Server.Client] needs no socket there. NewServer does not listen in a bubble,
// because a socket would stop the bubble's clock, and [Server.URL] stays empty.
// A real command stops the clock while it runs.
//
// Use a Server only in the bubble in which it was made. Otherwise it panics or
// the requests of its clients fail, with a text that says why.
//
// # What differs from Consul
//
//   - Where Consul allows a range of durations, the longest applies: a session
//     lives for twice its TTL, and a blocking query waits a sixteenth longer
//     than asked.
//   - Gossip is immediate and complete. To change that see [AckAfter],
//     [MissEvents] and [RepeatEvents].
//   - Tokens are ignored. To refuse requests see [Denied].
//   - The commands of all nodes share this machine's files and processes. Only
//     the temporary directory is a different one for each node.
//   - The API keeps answering when nodes are killed.
//   - A transaction may have 64 operations, as in Consul up to 1.12.
//   - Answers are not compressed.
package exectest

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/consul/api"
)

// A Server is a Consul cluster. Several goroutines may call its methods.
type Server struct {
	// URL is the address of the HTTP API on a loopback port, for CONSUL_HTTP_ADDR.
	// Its path is a secret: everybody who knows it can run commands on this machine.
	// URL is empty with [WithoutURL], and in a bubble of [testing/synctest].
	URL string

	bubbled bool // made in a bubble
	private bool // has no port

	dcs  []*datacenter // the first is the agent's own
	self *node         // the agent that serves the HTTP API
	mux  *http.ServeMux
	web  *httptest.Server // nil without a port

	ctx    context.Context // ends with Close
	cancel context.CancelFunc
	wg     sync.WaitGroup // every goroutine and running request

	// mu guards the fields below, the datacenters and the nodes. No goroutine
	// waits while it holds mu, since that would stop a bubble's clock. It only
	// starts and kills processes, which takes a moment.
	mu       sync.Mutex
	closed   bool
	faults   []*Fault
	requests []Request
	tempDir  string          // has a directory for each node; empty before any command
	runs     map[string]bool // whose jobs were for the runner
}

// An Option configures a cluster for [NewServer].
type Option func(*cluster)

type cluster struct {
	srv *Server
	dc  *datacenter
}

// Node adds a node. The first node of a datacenter is its Consul server, unless
// another one has [ConsulServer]. The agent of the very first node serves the
// HTTP API. A datacenter without this option has one node, localhost.
func Node(name string, opts ...NodeOption) Option {
	return func(c *cluster) {
		n := &node{
			name: name, dc: c.dc, id: newID(), alive: true,
			guards: make(map[string]*guard), groups: make(map[int]*group), commands: make(map[int]bool),
		}
		n.ctx, n.killAll = context.WithCancel(c.srv.ctx)
		n.meta = map[string]string{"consul-network-segment": "", "consul-version": version}
		n.address = fmt.Sprintf("127.0.%d.%d", (len(c.dc.nodes)+10)/250, (len(c.dc.nodes)+10)%250+1)
		for _, opt := range opts {
			opt(n)
		}
		c.dc.nodes = append(c.dc.nodes, n)
	}
}

// Datacenter adds a datacenter and joins it to the first one. opts configure
// the new datacenter.
func Datacenter(name string, opts ...Option) Option {
	return func(c *cluster) { c.srv.addDatacenter(name, opts) }
}

// LocalDatacenter names the first datacenter. The default is dc1.
func LocalDatacenter(name string) Option {
	return func(c *cluster) { c.srv.dcs[0].name = name }
}

// WithoutURL leaves [Server.URL] empty. Then the cluster has no port, and only the
// clients of [Server.Client] and [Server.Config] reach it.
func WithoutURL() Option {
	return func(c *cluster) { c.srv.private = true }
}

// NewServer starts a cluster. The caller must call [Server.Close] in the end.
// NewServer panics if it can't listen on a loopback port.
func NewServer(opts ...Option) *Server {
	s := &Server{bubbled: inBubble(), runs: make(map[string]bool)}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	s.addDatacenter("dc1", opts)
	s.mux = s.routes()
	if !s.bubbled && !s.private {
		secret := "/" + rand.Text() // every user of this machine can find the port
		s.web = httptest.NewServer(http.StripPrefix(secret, s))
		s.URL = s.web.URL + secret
	}
	return s
}

func (s *Server) addDatacenter(name string, opts []Option) {
	dc := &datacenter{
		name: name, index: firstIndex, sessions: make(map[string]*session), lockDelay: make(map[string]time.Time),
		changed: make(signal), catalogChanged: make(signal), abandoned: make(signal),
	}
	s.dcs = append(s.dcs, dc)
	for _, opt := range opts {
		opt(&cluster{srv: s, dc: dc})
	}
	if len(dc.nodes) == 0 {
		Node("localhost")(&cluster{srv: s, dc: dc})
	}
	if !slices.ContainsFunc(dc.nodes, func(n *node) bool { return n.consulServer }) {
		dc.nodes[0].consulServer = true
	}
	if dc == s.dcs[0] {
		s.self = dc.nodes[0]
	}
	for _, n := range dc.nodes {
		n.changed()
		n.createIndex = n.modifyIndex
	}
	slices.SortFunc(dc.nodes, func(a, b *node) int { return strings.Compare(a.name, b.name) }) // as the catalog lists them
}

// misplaced returns an error if the server was made on the other side of a
// bubble's wall than the caller is on. The runtime would end the program, without
// a word on the server.
func (s *Server) misplaced() error {
	switch bubbled := inBubble(); {
	case bubbled && !s.bubbled:
		return errors.New("exectest: this Server was made outside of the synctest bubble that uses it: call NewServer in the function of synctest.Test")
	case !bubbled && s.bubbled:
		return errors.New("exectest: this Server was made in a synctest bubble and is used outside of it: call NewServer outside, or use it inside")
	}
	return nil
}

// mustBeInPlace panics if misplaced returns an error.
func (s *Server) mustBeInPlace() {
	if err := s.misplaced(); err != nil {
		panic(err.Error())
	}
}

// lock locks mu for a test that changes the cluster.
func (s *Server) lock() (unlock func()) {
	s.mustBeInPlace()
	s.mu.Lock()
	return s.mu.Unlock
}

// inBubble reports whether it runs in a testing/synctest bubble, whose clock
// starts at 2000-01-01.
func inBubble() bool { return time.Now().Year() < 2010 }

// Close ends the cluster. Requests that are still waiting fail. Close kills the
// commands of all nodes and what they have started, as [RunCommand] describes.
// Then the cluster has no goroutine and no temporary file left. A second Close
// does nothing and returns at once.
func (s *Server) Close() {
	s.mu.Lock()
	if s.closed {
		s.mu.Unlock()
		return
	}
	s.closed = true
	var nodes []*node
	for _, dc := range s.dcs {
		for _, sess := range dc.sessions {
			if sess.timer != nil {
				sess.timer.Stop()
			}
		}
		nodes = append(nodes, dc.nodes...)
	}
	killProcesses(s.tempDir, nodes)
	s.mu.Unlock()
	s.cancel()
	if s.web != nil {
		s.web.CloseClientConnections()
		s.web.Close()
	}
	s.wg.Wait()
	for _, n := range nodes {
		for _, g := range n.groups {
			g.release()
		}
	}
	if s.tempDir != "" {
		s.removeGuards()
		os.RemoveAll(s.tempDir)
	}
}

// Client returns a new client for the cluster. It needs no socket.
func (s *Server) Client() *api.Client {
	client, err := api.NewClient(s.Config())
	if err != nil {
		panic(fmt.Sprintf("exectest: new client: %v", err))
	}
	return client
}

// Config returns a new configuration for api.NewClient. Its clients reach the
// cluster without a socket.
func (s *Server) Config() *api.Config {
	s.mustBeInPlace()
	return &api.Config{
		Address:    "exectest",
		Scheme:     "http",
		HttpClient: &http.Client{Transport: transport{s}},
	}
}

// start runs f on a goroutine that Close waits for. After Close it does
// nothing.
func (s *Server) start(f func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.closed {
		s.wg.Go(f)
	}
}

// datacenter returns the named datacenter, or nil. An empty name means the
// first.
func (s *Server) datacenter(name string) *datacenter {
	for _, dc := range s.dcs {
		if name == "" || dc.name == name {
			return dc
		}
	}
	return nil
}

// node returns the named node from the first datacenter that has it. It panics
// if none has it.
func (s *Server) node(name string) *node {
	for _, dc := range s.dcs {
		if n := dc.node(name); n != nil {
			return n
		}
	}
	panic(fmt.Sprintf("exectest: no node %q", name))
}

// Kill ends the node's agent at once. The agent writes nothing more, and its
// check serfHealth becomes critical. Sessions that depend on this check end.
// Commands that have started go on. If several datacenters have a node with
// this name, the first one counts. Kill panics if there is none.
func (s *Server) Kill(name string) {
	defer s.lock()()
	s.node(name).setAlive(false)
}

// KillControlGroup ends the node's agent, as [Server.Kill] does, together with
// all its commands. The contexts of their Handlers end. That is what systemd
// does with KillMode=control-group.
func (s *Server) KillControlGroup(name string) {
	defer s.lock()()
	n := s.node(name)
	n.setAlive(false)
	n.killAll()
	n.ctx, n.killAll = context.WithCancel(s.ctx)
	for _, g := range n.guards {
		g.die()
	}
	if !s.closed {
		killProcesses(n.tempDir, []*node{n})
	}
}

// Reboot ends agent and commands, as [Server.KillControlGroup] does, and starts the
// agent again. The node has then forgotten its earlier runs and their output. Runs
// that used [RunCommand] are still remembered, because this machine has not
// restarted.
func (s *Server) Reboot(name string) {
	s.KillControlGroup(name)
	s.mu.Lock()
	clear(s.node(name).guards)
	s.mu.Unlock()
	s.Start(name)
}

// Leave makes the node leave the cluster gracefully, as "consul leave" does, or
// SIGTERM to a client agent. The agent stops as with [Server.Kill], and commands
// that have started keep running. Until [Server.Start], the catalog has neither the
// node nor its services and checks. All its sessions are destroyed, even those
// without checks. Leave panics if there is no such node.
//
// Runs create their sessions on the first node, which serves the HTTP API. While
// that node is out of the catalog, no run can start.
func (s *Server) Leave(name string) {
	defer s.lock()()
	s.node(name).leave()
}

// Start starts the agent of a node that is down or has left. The agent knows nothing
// of earlier jobs. Start panics if there is no such node.
func (s *Server) Start(name string) {
	defer s.lock()()
	s.node(name).start()
}

// Executions returns how often the node has started a command. Jobs with which
// consulexec ends a command or asks for its output do not count. Executions
// panics if there is no such node.
func (s *Server) Executions(name string) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.node(name).executions
}

// Keys returns the keys with this prefix, sorted within each datacenter.
func (s *Server) Keys(prefix string) []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	var keys []string
	for _, dc := range s.dcs {
		entries, _ := dc.kv.list(prefix)
		for _, e := range entries {
			keys = append(keys, e.Key)
		}
	}
	return keys
}

// Put sets a key in the first datacenter. It does so without a session, which
// removes the key's lock.
func (s *Server) Put(key string, value []byte) {
	defer s.lock()()
	dc := s.dcs[0]
	dc.kv.set(entry{Key: key, Value: slices.Clone(value)}, dc.next())
	dc.changed.notify()
}

// Delete deletes a key in the first datacenter, if it is there.
func (s *Server) Delete(key string) {
	defer s.lock()()
	dc := s.dcs[0]
	dc.kv.delete(key, dc.next())
	dc.changed.notify()
}

// Sessions returns the IDs of the live sessions, sorted within each datacenter.
func (s *Server) Sessions() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	var ids []string
	for _, dc := range s.dcs {
		for _, sess := range dc.sessionsOf("") {
			ids = append(ids, sess.ID)
		}
	}
	return ids
}

// DestroySession ends a session in any datacenter, as if its TTL had passed. It
// does nothing if there is no such session.
func (s *Server) DestroySession(id string) {
	defer s.lock()()
	for _, dc := range s.dcs {
		dc.destroySession(id)
	}
}

// RewindIndex makes Consul's index begin at 1 again, as after a snapshot is
// restored. Blocking queries that are waiting return at once. Later queries
// with an old index wait for their whole time, and then return the new index.
func (s *Server) RewindIndex() {
	defer s.lock()()
	for _, dc := range s.dcs {
		dc.rewind()
	}
}

// A Request is a request that a client has sent, even if a [Fault] kept it from
// the cluster.
type Request struct {
	Time       time.Time
	Method     string
	Path       string
	Query      url.Values
	Datacenter string // the value of the dc parameter
	Token      string // the ACL token, in X-Consul-Token; the cluster takes any
	Body       []byte
}

// Requests returns all requests so far, in the order in which they came.
func (s *Server) Requests() []Request {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.requests)
}
