// Package devcluster runs clusters of real Consul agents on this machine, for tests
// and benchmarks. In a test, use [Start]; elsewhere, use [New]. The methods of
// [Cluster] kill, pause and restart agents.
//
// Every agent is a process with its own ports on 127.0.0.1. With [Config.Network], the agents
// reach each other over a network that can be partitioned. Several clusters can run at once, in one
// process or in many. [Binary] selects the Consul binary that the agents run.
//
// Other users of the machine cannot run commands through the agents, unless a test with the build
// tag long asks for [Config.Open].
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
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec/internal/testsupport/testenv"
)

const (
	// readyTimeout limits the wait for a cluster or a restarted node to become ready. That takes
	// two to five seconds on an idle machine, and many times as long on a fully loaded one.
	readyTimeout = 5 * time.Minute

	// portAttempts is how many times New tries to start a cluster if another program turns out to
	// be using one of the agents' ports.
	portAttempts = 4
)

// Config configures a cluster.
type Config struct {
	// Nodes are the cluster's agents. Every datacenter needs at least one server, and usually has
	// an odd number of them.
	Nodes []Node

	// Open lets every user of this machine run commands through the agents, which then have Consul's
	// defaults. It needs the build tag long.
	//
	// Otherwise the agents have ACLs that deny by default, encrypt gossip, verify each other's
	// certificates and refuse script checks. [Cluster.Client] uses the management token, and each
	// agent gets its own token; see [Node.AgentPolicy].
	Open bool

	// ACL gives an open cluster the ACLs that all other clusters have.
	ACL bool

	// TLS is the TLS configuration for the clients that [Cluster.Client] returns. If it is set, the
	// agents serve their API over HTTPS only, and [Node.Config] must specify their certificates.
	TLS *tls.Config

	// Network gives each agent a network namespace of its own, as if it had its own
	// host. [Cluster.Cut] can then cut the links between the nodes' sites. This needs
	// root on Linux; see [CheckNetwork].
	Network bool

	// FastElections is for tests of elections. It gives Raft the timing of production, with which a
	// leader steps down after 0.5 s without contact to the other servers. A busy machine can stall an
	// agent for that long, so by default the limit is 1.5 s, and an election takes three times as long.
	FastElections bool
}

// Node configures one agent.
type Node struct {
	// Name is the node's name, unique across all datacenters. It must be valid as a
	// directory name.
	Name string

	// Datacenter defaults to "dc1". Several datacenters are federated over the WAN. The first
	// node's datacenter is the primary datacenter.
	Datacenter string

	// Site names the node's location, such as a data hall. [Cluster.Cut] separates nodes whose
	// sites differ. Without Config.Network, Site has no effect.
	Site string

	// Server makes the agent a server instead of a client.
	Server bool

	// ExecDisabled leaves remote exec off, which has been Consul's default since 0.8. If
	// ExecDisabled is false, this package turns remote exec on.
	ExecDisabled bool

	// Services are the services registered with the agent.
	Services []Service

	// AgentPolicy holds ACL rules for the agent's own token, in addition to the rules that let the
	// agent register its node and services. Without ACLs, AgentPolicy has no effect.
	//
	// The default allows writes below "_rexec". An agent that lacks this permission neither
	// acknowledges nor runs a job. To test such an agent, use
	// `key_prefix "_rexec" { policy = "deny" }`.
	AgentPolicy string

	// Config is additional agent configuration in HCL or JSON. It overrides this package's settings,
	// except for those that keep other users out; see [Config.Open]. If it replaces the certificate
	// files, the agents must trust each other's certificates.
	Config string

	// Env lists environment variables in the form "name=value", which the agent receives in
	// addition to this program's environment. The agent's commands inherit them. Unless Env sets
	// TMPDIR, that variable names a directory that Close removes.
	Env []string

	// Start is a prefix for the agent's command line, for example {"nice", "-n", "19"}. It is used
	// each time the agent starts. The program that it names must replace itself with the agent, as
	// the shell's exec does. That program runs in the agent's own directory, which also holds the
	// agent's configuration and data.
	Start []string
}

// Service is a service of one agent. ID defaults to Name.
type Service struct {
	ID   string
	Name string
	Tags []string

	// HasCheck gives the service a TTL check, which passes until the agent restarts. Otherwise the
	// service has no check.
	HasCheck bool
}

// Nodes returns the given numbers of servers and clients for the datacenter dc1. The servers are
// named "server-1", "server-2" and so on, and the clients "client-1", "client-2" and so on. The
// caller may modify the nodes.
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

// Cluster is a running cluster. Its methods are safe for concurrent use. After Close,
// only Close and Processes may be called.
//
// A method that takes a node's name panics if the cluster has no such node, since that
// is a mistake in the calling program.
type Cluster struct {
	binary          string
	version         version
	nodes           []Node
	agents          []*agent // in the order of nodes
	network         *network
	managementToken string      // empty without ACLs
	protection      *protection // nil if the cluster is open
	fastElections   bool

	dir     string   // has a subdirectory for each agent
	dirLock *os.File // held while dir is in use

	scheme     string // of the HTTP API
	httpClient *http.Client

	closeOnce sync.Once
	closeErr  error
}

// Start calls [New] for a test, and closes the cluster when the test ends. If the test failed, the
// last lines of the agents' logs are written to the test's log first.
//
// If Consul cannot be built because this module is not a clone of the repository, Start calls
// [testenv.Unavailable]. Any other error from New fails the test at once.
func Start(tb testing.TB, cfg Config) *Cluster {
	tb.Helper()

	c, err := New(tb.Context(), cfg)
	if errors.Is(err, errNoClone) {
		testenv.Unavailable(tb, "%v", err) // happens when a user of the library runs "go test all"
	}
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

// New starts the agents and waits until the cluster is ready, which means:
//
//   - Every datacenter has a leader.
//   - Every agent has learned of all nodes in its datacenter through gossip.
//   - Every node is in the catalog with its services, and its serfHealth check passes.
//   - Every agent can create sessions, write keys, and read keys in the other datacenters.
//
// If ctx ends first, or the cluster is not ready after five minutes, New returns an error and
// leaves no process running. The error says what is missing, and includes the last lines of the
// agents' logs. If the caller cancelled ctx, however, the error reports only the context's cause.
// After New has returned, ctx has no effect.
func New(ctx context.Context, cfg Config) (*Cluster, error) {
	if cfg.Open && !testenv.IsLong() {
		return nil, fmt.Errorf("devcluster: %w", errOpenNeedsLong)
	}

	cfg.Nodes = slices.Clone(cfg.Nodes)
	for i := range cfg.Nodes {
		cfg.Nodes[i].Datacenter = cmp.Or(cfg.Nodes[i].Datacenter, "dc1")
	}

	binary, err := Binary(ctx)
	if err != nil {
		return nil, fmt.Errorf("devcluster: %w", err)
	}
	version, err := binaryVersion(ctx, binary)
	if err != nil {
		return nil, fmt.Errorf("devcluster: %w", err)
	}

	removeAbandoned(os.TempDir())

	ctx, cancel := context.WithTimeout(ctx, readyTimeout)
	defer cancel()
	for attempt := 1; ; attempt++ {
		c, err := tryStart(ctx, binary, version, cfg)
		if err == nil {
			return c, nil
		}
		if !errors.Is(err, errPortInUse) || attempt == portAttempts {
			return nil, fmt.Errorf("devcluster: %w", err)
		}
	}
}

// tryStart makes one attempt to start a cluster. It leaves nothing behind if it fails.
func tryStart(ctx context.Context, binary string, version version, cfg Config) (*Cluster, error) {
	c := &Cluster{
		binary:  binary,
		version: version,
		nodes:   cfg.Nodes,
		scheme:  "http",

		fastElections: cfg.FastElections,
	}
	c.httpClient = &http.Client{Transport: &http.Transport{
		DialContext:         c.dialAgent,
		MaxIdleConnsPerHost: 16,
		TLSClientConfig:     cfg.TLS,
	}}
	if cfg.TLS != nil {
		c.scheme = "https"
	}
	if cfg.ACL || !cfg.Open {
		c.managementToken = newUUID()
	}
	if !cfg.Open {
		var err error
		c.protection, err = newProtection(cfg.Nodes)
		if err != nil {
			return nil, err
		}
	}

	if cfg.Network {
		network, err := newNamespaceNetwork(cfg.Nodes)
		if err != nil {
			return nil, err
		}
		c.network = network
	} else {
		c.network = newLoopbackNetwork()
	}

	err := c.start(ctx)
	if err == nil {
		return c, nil
	}

	if errors.Is(ctx.Err(), context.Canceled) {
		err = context.Cause(ctx) // the caller gave up and needs no logs
	} else {
		err = fmt.Errorf("%w\n%s", err, c.Logs())
	}
	return nil, errors.Join(err, c.Close())
}

// start starts the agents and waits until they are ready.
func (c *Cluster) start(ctx context.Context) error {
	var err error
	c.dir, c.dirLock, err = makeDir(os.TempDir())
	if err != nil {
		return err
	}

	// Reserve the ports of all agents first, because each agent's configuration lists the
	// servers' ports.
	for i, node := range c.nodes {
		a, err := newAgent(c, node, c.network.host(i))
		if err != nil {
			return err
		}
		c.agents = append(c.agents, a)
	}
	for _, a := range c.agents {
		if err := c.writeConfig(a); err != nil {
			return err
		}
		if err := a.start(); err != nil {
			return err
		}
	}

	if c.hasACLs() {
		if err := c.bootstrapACL(ctx); err != nil {
			return err
		}
	}
	if err := c.registerServices(ctx); err != nil {
		return err
	}
	return c.waitReady(ctx)
}

// Close kills the agents and all processes that they started, and removes the cluster's
// directories. On systems other than Linux, commands that have left their agent's
// process group keep running. Later calls return the first call's result.
//
// If a program dies without calling Close, its agents die too, except on Windows. A later call of
// New on the same machine kills the remaining commands and removes the directories.
func (c *Cluster) Close() error {
	c.closeOnce.Do(func() {
		c.closeErr = wrapError("close", c.close())
	})
	return c.closeErr
}

// close implements Close. It must also work for a cluster that was only partly started.
func (c *Cluster) close() error {
	var errs []error

	// List the processes before killing the agents. A sweeper (see removeSweeperFiles) that runs in
	// its agent's PID namespace dies with the agent, and its arguments are needed below.
	var processes []Process
	if c.dir != "" {
		var err error
		processes, err = findProcesses(c.dir)
		errs = append(errs, err)
	}

	for _, a := range c.agents {
		errs = append(errs, a.kill())
		a.group.Close()
	}
	c.network.close() // waits for forwarded connections, so the agents must be killed first
	if c.dir != "" {
		errs = append(errs, killProcesses(c.dir))
	}
	for _, p := range processes {
		removeSweeperFiles(p.Args)
	}

	c.httpClient.CloseIdleConnections()
	for _, a := range c.agents {
		a.ports.release()
	}
	if c.dir != "" {
		errs = append(errs, removeDir(c.dir, c.dirLock))
	}
	return errors.Join(errs...)
}

// Nodes returns the nodes' names in the order of Config.Nodes.
func (c *Cluster) Nodes() []string {
	var names []string
	for _, node := range c.nodes {
		names = append(names, node.Name)
	}
	return names
}

// Address returns the host and port of the node's HTTP API. The address stays the same when
// the agent restarts.
//
// While the agent is down, any user can listen at the address. So unless a test has the build tag
// long, it must use only [Cluster.Client] to send a token there during that time.
func (c *Cluster) Address(node string) string {
	return c.agent(node).httpAddr()
}

// ManagementToken returns the token that may do everything, or "" if the cluster has no ACLs. Pass
// it to a program in the environment, because every user can read a command line.
func (c *Cluster) ManagementToken() string {
	return c.managementToken
}

// Client returns a client for the node's HTTP API, which uses the management token. It keeps enough
// idle connections to make a run's reads as fast as they are with the library's own client.
func (c *Cluster) Client(node string) *api.Client {
	return c.agent(node).client
}

// Leader returns the name of the datacenter's leader. If datacenter is empty, Leader uses the
// primary datacenter. It waits up to five minutes for an election to finish.
func (c *Cluster) Leader(datacenter string) (string, error) {
	datacenter = cmp.Or(datacenter, c.primaryDatacenter())
	ctx, cancel := context.WithTimeout(context.Background(), readyTimeout)
	defer cancel()

	var name string
	err := poll(ctx, func() error {
		leader := c.findLeader(ctx, datacenter)
		if leader == nil {
			return errors.New("no running server names a running leader")
		}
		name = leader.node.Name
		return nil
	})
	return name, wrapError("leader of "+datacenter, err)
}

// findLeader asks the running servers of a datacenter for their leader. It returns nil if no server
// names a leader that is running.
func (c *Cluster) findLeader(ctx context.Context, datacenter string) *agent {
	for _, server := range c.agents {
		if !server.isRunningServer(datacenter) {
			continue
		}
		addr, err := server.client.Status().LeaderWithQueryOptions(queryOptions(ctx))
		if err != nil {
			continue
		}

		for _, a := range c.agents {
			// A follower still names a dead leader until the election ends.
			if a.clusterAddr(portServer) == addr && a.isResponsive() {
				return a
			}
		}
	}
	return nil
}

// Process is a running process of a cluster.
type Process struct {
	PID   int
	Node  string   // the node of the agent, or of the agent that started the process
	Agent bool     // true for an agent, false for a process that an agent started
	Args  []string // the command line
}

// Processes returns the running agents and every running process that an agent started, even if that
// agent has since exited. After Close, the list is empty. Processes finds processes only on Linux.
func (c *Cluster) Processes() ([]Process, error) {
	processes, err := findProcesses(c.dir)
	for i, p := range processes {
		current := c.agent(p.Node).currentProcess()
		processes[i].Agent = current != nil && current.cmd.Process.Pid == p.PID
	}
	return processes, wrapError("processes", err)
}

// Logs returns the last log lines of every agent, at most 4 KiB each. It must not be
// called after Close.
func (c *Cluster) Logs() string {
	var logs strings.Builder
	for _, a := range c.agents {
		fmt.Fprintf(&logs, "--- %s:\n%s", a.node.Name, a.logTail())
	}
	return logs.String()
}

// Log returns the complete log of a node's agent, including the part from before any restart. It
// must not be called after Close.
func (c *Cluster) Log(node string) (string, error) {
	log, err := os.ReadFile(c.agent(node).logPath())
	return string(log), wrapError("log of "+node, err)
}

func (c *Cluster) hasACLs() bool {
	return c.managementToken != ""
}

func (c *Cluster) primaryDatacenter() string {
	return c.nodes[0].Datacenter
}

// runningServer returns a running server of the datacenter, or nil.
func (c *Cluster) runningServer(datacenter string) *agent {
	for _, a := range c.agents {
		if a.isRunningServer(datacenter) {
			return a
		}
	}
	return nil
}

// agent returns the agent of a node, and panics if there is none.
func (c *Cluster) agent(node string) *agent {
	for _, a := range c.agents {
		if a.node.Name == node {
			return a
		}
	}
	names := strings.Join(c.Nodes(), ", ")
	panic(fmt.Sprintf("devcluster: no node %q; the cluster has %s", node, names))
}

// wrapError prefixes err with the action that failed. It returns nil if err is nil.
func wrapError(action string, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("devcluster: %s: %w", action, err)
}

func queryOptions(ctx context.Context) *api.QueryOptions {
	return new(api.QueryOptions).WithContext(ctx)
}

func writeOptions(ctx context.Context) *api.WriteOptions {
	return new(api.WriteOptions).WithContext(ctx)
}
