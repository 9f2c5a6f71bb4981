// Package devcluster runs clusters of real Consul agents on this machine, for
// tests and examples. In a test, use [Start].
//
// Every agent is a process with its own ports on 127.0.0.1. [Config.Network] gives
// them a network that can fail. Several clusters can run at once, in one process or
// in many. [Binary] says which Consul they run.
//
// This package may change at any time.
package devcluster

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"
)

const (
	// readyTimeout bounds the wait for a cluster or a restarted node. An idle
	// machine needs two to five seconds, a fully loaded one many times as long.
	readyTimeout = 5 * time.Minute

	// portAttempts bounds the attempts to start a cluster when another program
	// takes a port that was just free.
	portAttempts = 4
)

// Config configures a cluster.
type Config struct {
	// Nodes are the cluster's agents. Every datacenter needs at least one
	// server; an odd number is usual.
	Nodes []Node

	// ACL turns access control on, with deny as the default policy.
	// [Cluster.Client] then uses the management token. Each agent gets its own
	// token; see [Node.AgentPolicy].
	ACL bool

	// TLS is what the cluster's clients use. With it, the agents' HTTP API is
	// HTTPS only, and [Node.Config] has to name the agents' certificates.
	TLS *tls.Config

	// Network gives each agent a network namespace of its own, as if it had its
	// own host. [Cluster.Cut] can then cut the links between the nodes' sites.
	// This needs root on Linux; see [CheckNetwork].
	Network bool
}

// Node configures one agent.
type Node struct {
	// Name is the node's name, unique across all datacenters. It must be valid
	// as a directory name.
	Name string

	// Datacenter defaults to "dc1". Datacenters are joined over WAN. The first
	// node's datacenter is the primary one.
	Datacenter string

	// Site names the place where the node is, such as a data hall. Without
	// Config.Network it has no effect.
	Site string

	// Server makes the agent a server instead of a client.
	Server bool

	// ExecDisabled leaves remote exec off, as Consul does by default since 0.8.
	// By default this package turns it on.
	ExecDisabled bool

	// Services are the services registered with the agent. They have no health
	// checks.
	Services []Service

	// AgentPolicy holds ACL rules for the agent's own token, added to the rules
	// that register the node and its services. The default allows writes below
	// "_rexec". Without that permission an agent neither acks nor runs a job:
	// to test that, set `key_prefix "_rexec" { policy = "deny" }`. Without
	// Config.ACL, AgentPolicy has no effect.
	AgentPolicy string

	// Config is additional agent configuration in HCL or JSON. It overrides
	// this package's settings.
	Config string

	// Env is added to this program's environment for the agent, in the form
	// "name=value". The agent's commands inherit it. Without it, TMPDIR is a
	// directory that Close removes.
	Env []string

	// Start is the beginning of the agent's command line, for example
	// {"nice", "-n", "19"}. Each start of the agent uses it. The program must
	// become the agent, as the shell's exec does. It runs in the agent's own
	// directory, which also has its configuration and data.
	Start []string
}

// Service is a service of one agent. ID defaults to Name.
type Service struct {
	ID   string
	Name string
	Tags []string
}

// Nodes returns nodes for the datacenter dc1, named "server-1", "server-2", ...
// and "client-1", "client-2", .... The caller may change them.
func Nodes(servers, clients int) []Node {
	var nodes []Node
	for i := range servers {
		nodes = append(nodes, Node{Name: fmt.Sprintf("server-%d", i+1), Server: true})
	}
	for i := range clients {
		nodes = append(nodes, Node{Name: fmt.Sprintf("client-%d", i+1)})
	}
	return nodes
}

// Cluster is a running cluster. Its methods are safe for concurrent use. After
// Close, only Close and Processes may be called.
//
// A method with a node's name as its argument panics if the cluster has no such
// node: that is a mistake in the program.
type Cluster struct {
	binary     string
	dir        string
	lock       *os.File // held while dir is in use
	nodes      []Node
	agents     []*agent // in the order of nodes
	management string   // the management token; empty without ACLs
	network    *network
	scheme     string // of the HTTP API
	transport  *http.Transport
	http       *http.Client // with transport

	closing  sync.Once
	closeErr error
}

// Start calls [New] for a test and fails the test at once on an error. It
// closes the cluster when the test ends. If the test has failed, it first logs
// the agents' last log lines.
func Start(tb testing.TB, cfg Config) *Cluster {
	tb.Helper()
	c, err := New(tb.Context(), cfg)
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() {
		tb.Helper()
		if tb.Failed() {
			tb.Logf("the agents' last log lines:\n%s", c.Logs())
		}
		if err := c.Close(); err != nil {
			tb.Error(err)
		}
	})
	return c
}

// New starts the agents and waits until the cluster is ready. Then every
// datacenter has a leader. Every agent's gossip knows all nodes of its
// datacenter. Every node is in the catalog with its services, and its
// serfHealth check passes. Every agent can create sessions, write keys, and
// read keys in the other datacenters.
//
// If ctx ends first, or the cluster is not ready after five minutes, New returns
// an error and leaves no process running. The error says what is missing and
// holds the agents' last log lines; if the caller canceled ctx, it is only the
// cause. After New has returned, ctx has no effect.
func New(ctx context.Context, cfg Config) (*Cluster, error) {
	nodes := slices.Clone(cfg.Nodes)
	for i := range nodes {
		nodes[i].Datacenter = cmp.Or(nodes[i].Datacenter, "dc1")
	}
	binary, err := Binary(ctx)
	if err != nil {
		return nil, fmt.Errorf("devcluster: %w", err)
	}
	version, err := binaryVersion(ctx, binary)
	if err != nil {
		return nil, fmt.Errorf("devcluster: %w", err)
	}
	sweep(os.TempDir())

	ctx, cancel := context.WithTimeout(ctx, readyTimeout)
	defer cancel()
	for attempt := 1; ; attempt++ {
		c, err := start(ctx, binary, version, nodes, cfg)
		if err == nil {
			return c, nil
		}
		if !errors.Is(err, errPortTaken) || attempt == portAttempts {
			return nil, fmt.Errorf("devcluster: %w", err)
		}
	}
}

func start(ctx context.Context, binary string, version version, nodes []Node, cfg Config) (_ *Cluster, err error) {
	c := &Cluster{
		binary:    binary,
		nodes:     nodes,
		scheme:    "http",
		transport: &http.Transport{MaxIdleConnsPerHost: 16, TLSClientConfig: cfg.TLS},
	}
	if cfg.TLS != nil {
		c.scheme = "https"
	}
	c.http = &http.Client{Transport: c.transport}
	if !cfg.Network {
		c.network = thisMachine()
	} else if c.network, err = newNetwork(nodes); err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			if errors.Is(ctx.Err(), context.Canceled) {
				err = context.Cause(ctx) // the caller gave up and needs no logs
			} else {
				err = fmt.Errorf("%w\n%s", err, c.Logs())
			}
			err = errors.Join(err, c.Close())
		}
	}()
	if c.dir, c.lock, err = makeDir(os.TempDir()); err != nil {
		return nil, err
	}
	if cfg.ACL {
		c.management = newUUID()
	}
	for i, n := range nodes {
		a, err := newAgent(c, n, c.network.host(i))
		if err != nil {
			return nil, err
		}
		c.agents = append(c.agents, a)
	}
	for _, a := range c.agents {
		if err := a.writeConfig(c, version); err != nil {
			return nil, err
		}
		if err := a.start(); err != nil {
			return nil, err
		}
	}
	if cfg.ACL {
		if err := c.bootstrapACL(ctx); err != nil {
			return nil, err
		}
	}
	if err := c.registerServices(ctx); err != nil {
		return nil, err
	}
	return c, c.waitReady(ctx)
}

// Close kills the agents and all processes started by them, and removes the
// cluster's directories. On systems other than Linux, commands of remote exec
// run on. Later calls return the first call's result.
//
// If a program dies without Close, Linux kills its agents, but not their
// commands. A later New on the machine kills the commands and removes the
// directories.
func (c *Cluster) Close() error {
	c.closing.Do(func() {
		var errs []error
		for _, a := range c.agents {
			errs = append(errs, a.kill())
		}
		c.network.close()
		if c.dir != "" {
			errs = append(errs, killProcesses(c.dir))
		}
		c.transport.CloseIdleConnections()
		for _, a := range c.agents {
			a.ports.release()
		}
		if c.dir != "" {
			errs = append(errs, removeDir(c.dir, c.lock))
		}
		c.closeErr = failed("close", errors.Join(errs...))
	})
	return c.closeErr
}

// Nodes returns the nodes' names in the order of Config.Nodes.
func (c *Cluster) Nodes() []string {
	var names []string
	for _, n := range c.nodes {
		names = append(names, n.Name)
	}
	return names
}

// Address returns the host and port of the node's HTTP API. A restart does not
// change it.
func (c *Cluster) Address(node string) string {
	return c.agent(node).ports.addr(portHTTP)
}

// Client returns a client for the node's HTTP API. With Config.ACL it uses the
// management token. Runs with it read as fast as with the library's own client.
func (c *Cluster) Client(node string) *api.Client {
	return c.agent(node).client
}

// Leader returns the name of the datacenter's leader. An empty name means the
// primary datacenter. Leader waits up to five minutes for a running election.
func (c *Cluster) Leader(datacenter string) (string, error) {
	if datacenter == "" {
		datacenter = c.nodes[0].Datacenter
	}
	ctx, cancel := context.WithTimeout(context.Background(), readyTimeout)
	defer cancel()

	var leader string
	err := poll(ctx, func() error {
		for _, a := range c.agents {
			if !a.node.Server || a.node.Datacenter != datacenter || !a.responsive() {
				continue
			}
			addr, err := a.client.Status().LeaderWithQueryOptions(new(api.QueryOptions).WithContext(ctx))
			if err != nil {
				continue
			}
			for _, l := range c.agents {
				// A follower still names a dead leader until the election ends.
				if l.addr(portServer) == addr && l.responsive() {
					leader = l.node.Name
					return nil
				}
			}
		}
		return errors.New("no running server names a running leader")
	})
	return leader, failed("leader of "+datacenter, err)
}

// Kill kills the node's agent (SIGKILL), as a crash does, and waits for the
// process to end. Its remote exec commands run on. The other nodes detect the
// failure after some seconds. Kill does nothing if the agent does not run.
func (c *Cluster) Kill(node string) error {
	return failed("kill "+node, c.agent(node).kill())
}

// Terminate ends the node's agent by SIGTERM, as a service manager does, and
// waits for the process to end. A client leaves the cluster then. A server shuts
// down and stays a Raft peer. On Windows Terminate returns an error.
func (c *Cluster) Terminate(node string) error {
	return failed("terminate "+node, c.agent(node).end(func(p *os.Process) error { return p.Signal(syscall.SIGTERM) }))
}

// Stop makes the node leave the cluster, as "consul leave" does. It waits until
// the process has ended and the node is no longer in the catalog. A server that
// leaves is no longer a Raft peer. Stop takes about five seconds, or ten for a
// server: Serf waits in each of its pools for the leave to spread.
func (c *Cluster) Stop(node string) error {
	a := c.agent(node)
	err := a.end(func(*os.Process) error {
		a.client.Agent().Leave() // the agent may end before it answers
		return nil
	})
	if err == nil {
		err = c.awaitDeregistered(a)
	}
	return failed("stop "+node, err)
}

// awaitDeregistered waits until the catalog no longer has the node, and
// deregisters it if necessary. An agent that leaves within seconds of its start
// may register itself again while it ends. It would then stay in the catalog
// for a minute, until the leader reconciles the catalog with gossip.
func (c *Cluster) awaitDeregistered(a *agent) error {
	ctx, cancel := context.WithTimeout(context.Background(), readyTimeout)
	defer cancel()
	return poll(ctx, func() error {
		via := c.runningServer(a.node.Datacenter)
		if via == nil {
			return nil // no server is left that could answer
		}
		node, _, err := via.client.Catalog().Node(a.node.Name, new(api.QueryOptions).WithContext(ctx))
		if err != nil || node == nil {
			return err
		}
		_, err = via.client.Catalog().Deregister(&api.CatalogDeregistration{Node: a.node.Name}, new(api.WriteOptions).WithContext(ctx))
		if err == nil {
			err = errors.New("the node is still in the catalog")
		}
		return err
	})
}

// Restart restarts the nodes' agents with their data and ports. It kills an
// agent that still runs. Then it waits until every agent that runs and is not
// paused is ready, as New does. If several servers must start to reach a
// quorum, restart them in one call.
func (c *Cluster) Restart(nodes ...string) error {
	ctx, cancel := context.WithTimeout(context.Background(), readyTimeout)
	defer cancel()
	for _, node := range nodes {
		if err := c.Kill(node); err != nil {
			return err
		}
	}
	for _, node := range nodes {
		if err := c.agent(node).start(); err != nil {
			return fmt.Errorf("devcluster: restart %s: %w", node, err)
		}
	}
	if err := c.waitReady(ctx); err != nil {
		return fmt.Errorf("devcluster: restart %s: %w\n%s", strings.Join(nodes, ", "), err, c.Logs())
	}
	return nil
}

// Pause stops the node's agent (SIGSTOP) until Resume. Its connections stay
// open, but it does not answer. On Windows Pause returns an error.
func (c *Cluster) Pause(node string) error {
	return failed("pause "+node, c.agent(node).pause(true))
}

// Resume continues a paused agent (SIGCONT).
func (c *Cluster) Resume(node string) error {
	return failed("resume "+node, c.agent(node).pause(false))
}

// Cut cuts the links between the sites until Heal. Packets vanish and
// connections hang: no host learns of it. Nodes still reach those of their own
// site, and this program still reaches the HTTP API of every node. Restart
// fails meanwhile, since the agents do not become ready.
func (c *Cluster) Cut() error {
	return failed("cut the links between the sites", c.network.join(false))
}

// Heal restores the links. Then it waits until every agent that runs and is not
// paused is ready, as New does. That takes half a minute if agents have given
// up the nodes of other sites, since Serf seldom tries such nodes again.
func (c *Cluster) Heal() error {
	ctx, cancel := context.WithTimeout(context.Background(), readyTimeout)
	defer cancel()
	err := c.network.join(true)
	if err == nil {
		err = c.waitReady(ctx)
	}
	return failed("restore the links between the sites", err)
}

// Process is a running process of a cluster.
type Process struct {
	PID   int
	Node  string   // the node of the agent, or of the agent that started it
	Agent bool     // true for an agent, false for a process started by it
	Args  []string // the command line
}

// Processes returns the agents and every process started by them, even if its agent
// has ended. After Close there are none. It finds processes only on Linux.
func (c *Cluster) Processes() ([]Process, error) {
	processes, err := findProcesses(c.dir)
	for i, p := range processes {
		r := c.agent(p.Node).current()
		processes[i].Agent = r != nil && r.cmd.Process.Pid == p.PID
	}
	return processes, failed("processes", err)
}

// Logs returns the last log lines of every agent, at most 4 KiB each. It must
// not be called after Close.
func (c *Cluster) Logs() string {
	var b strings.Builder
	for _, a := range c.agents {
		fmt.Fprintf(&b, "--- %s:\n%s", a.node.Name, a.logTail())
	}
	return b.String()
}

// runningServer returns a running server of the datacenter, or nil.
func (c *Cluster) runningServer(datacenter string) *agent {
	for _, a := range c.agents {
		if a.node.Server && a.node.Datacenter == datacenter && a.responsive() {
			return a
		}
	}
	return nil
}

func (c *Cluster) agent(node string) *agent {
	for _, a := range c.agents {
		if a.node.Name == node {
			return a
		}
	}
	panic(fmt.Sprintf("devcluster: no node %q; the cluster has %s", node, strings.Join(c.Nodes(), ", ")))
}

// failed says what was being done, unless err is nil.
func failed(doing string, err error) error {
	if err != nil {
		return fmt.Errorf("devcluster: %s: %w", doing, err)
	}
	return nil
}
