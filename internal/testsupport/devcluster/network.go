package devcluster

import (
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"strings"
	"sync"
)

// A network holds the hosts of a cluster's agents.
//
// Without Config.Network, this machine is the host of all agents. With Config.Network, each agent
// has a host of its own. The hosts of a site share a bridge with the subnet 10.<site>.0.0/16, and a
// router connects the bridges.
//
// Each of these hosts is an anonymous network namespace, and so is the router, whose namespace also
// contains the bridges. The kernel removes a namespace and its links when the last thread or process in
// it exits. The network therefore disappears with this program, even if the program is killed.
type network struct {
	hosts  []*host
	router *host // nil if this machine is the only host
}

// CheckNetwork returns nil if this machine can run clusters with Config.Network, and otherwise an
// error that says why not. It creates a small network to find out.
func CheckNetwork() error {
	n, err := newNamespaceNetwork([]Node{{Site: "a"}, {Site: "b"}})
	if err != nil {
		return fmt.Errorf("devcluster: %w", err)
	}
	n.close()
	return nil
}

// newLoopbackNetwork returns a network with this machine as the only host.
func newLoopbackNetwork() *network {
	thisMachine := &host{thread: newThread(), ip: loopback}
	return &network{hosts: []*host{thisMachine}}
}

// newNamespaceNetwork returns a network with a host for each node, at the node's site.
func newNamespaceNetwork(nodes []Node) (*network, error) {
	router, err := newNamespaceHost()
	if err != nil {
		return nil, err
	}

	n := &network{router: router}
	if err := n.build(nodes); err != nil {
		n.close()
		return nil, err
	}
	return n, nil
}

// build adds the sites and hosts of the nodes, and connects them.
func (n *network) build(nodes []Node) error {
	siteNumbers := make(map[string]int)
	for _, node := range nodes {
		site, exists := siteNumbers[node.Site]
		if !exists {
			site = len(siteNumbers)
			siteNumbers[node.Site] = site
			if err := n.addSite(site); err != nil {
				return err
			}
		}

		if err := n.addHost(site); err != nil {
			return err
		}
	}
	return n.startRouting()
}

// addSite adds a bridge for a site to the router.
func (n *network) addSite(site int) error {
	return n.router.configure(
		fmt.Sprintf("link add site%d up type bridge", site),
		fmt.Sprintf("addr add %s/16 dev site%d", routerIP(site), site),
	)
}

// addHost creates a host and connects it to the bridge of a site.
func (n *network) addHost(site int) error {
	h, err := newNamespaceHost()
	if err != nil {
		return err
	}
	i := len(n.hosts)
	n.hosts = append(n.hosts, h)
	h.ip = fmt.Sprintf("10.%d.%d.%d", site, i/250, i%250+2) // .1 is the router

	err = n.router.configure(fmt.Sprintf(
		"link add host%d up master site%d type veth peer name eth0 netns %s", i, site, h.namespace))
	if err != nil {
		return err
	}
	return h.configure(
		"link set lo up",
		"link set eth0 up",
		"addr add "+h.ip+"/16 dev eth0",
		"route add default via "+routerIP(site),
	)
}

func routerIP(site int) string {
	return fmt.Sprintf("10.%d.0.1", site)
}

// host returns the host of a cluster's i-th agent.
func (n *network) host(i int) *host {
	if n.router == nil {
		return n.hosts[0]
	}
	return n.hosts[i]
}

// startRouting makes the router forward packets between the sites.
func (n *network) startRouting() error {
	return n.setIPForward("1")
}

// stopRouting makes the router silently drop what one site sends to another.
func (n *network) stopRouting() error {
	return n.setIPForward("0")
}

func (n *network) setIPForward(value string) error {
	if n.router == nil {
		return errors.New("the cluster has no Config.Network")
	}

	// This setting is per namespace, so writing it on the router's thread affects only the router.
	return n.router.thread.do(func() error {
		return os.WriteFile("/proc/sys/net/ipv4/ip_forward", []byte(value), 0)
	})
}

func (n *network) close() {
	for _, h := range n.hosts {
		h.close()
	}
	if n.router != nil {
		n.router.close()
	}
}

// A host is a network namespace with a thread in it. The processes that the thread
// starts and the sockets that it opens are in the namespace too.
type host struct {
	thread    *thread
	ip        string
	namespace string // the path of the namespace in /proc; empty for this machine's own

	listener   net.Listener   // opened by expose, or nil
	forwarding sync.WaitGroup // counts the goroutines that accept and forward connections
}

// errMainThread is returned by enterNewNamespace if it is called on the main thread. That thread cannot
// exit before the program does, so its namespace could not be removed when the host is closed.
var errMainThread = errors.New("this is the main thread")

// newNamespaceHost returns a host in a new network namespace.
func newNamespaceHost() (*host, error) {
	h := &host{thread: newThread()}
	err := h.thread.do(func() (err error) {
		h.namespace, err = enterNewNamespace()
		return err
	})
	if err == nil {
		return h, nil
	}

	// Close h only after the retry below. As long as h occupies the main thread, the retry has to
	// use a different thread.
	defer h.close()
	if errors.Is(err, errMainThread) {
		return newNamespaceHost()
	}
	return nil, fmt.Errorf("make a network namespace: %w", err)
}

// configure runs commands of ip(8) in the host's namespace.
func (h *host) configure(commands ...string) error {
	return h.thread.do(func() error {
		cmd := exec.Command("ip", "-batch", "-")
		cmd.Stdin = strings.NewReader(strings.Join(commands, "\n"))
		if output, err := cmd.CombinedOutput(); err != nil {
			return fmt.Errorf("configure a network namespace: ip: %w\n%s", err, output)
		}
		return nil
	})
}

// expose forwards connections from a loopback address on this machine to the same
// address in the host's namespace.
func (h *host) expose(address string) error {
	if h.namespace == "" {
		return nil
	}

	listener, err := net.Listen("tcp", address)
	if err != nil {
		return fmt.Errorf("%w: %w", errPortInUse, err)
	}
	h.listener = listener

	h.forwarding.Go(func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			h.forwarding.Go(func() { h.forward(conn) })
		}
	})
	return nil
}

// forward copies data between a client and the host's agent until one of them closes
// its connection.
func (h *host) forward(client net.Conn) {
	defer client.Close()

	var agent net.Conn
	err := h.thread.do(func() (err error) {
		agent, err = net.Dial("tcp", h.listener.Addr().String())
		return err
	})
	if err != nil {
		return // the agent is not running
	}

	h.forwarding.Go(func() {
		io.Copy(agent, client)
		agent.Close()
	})
	io.Copy(client, agent)
}

// close ends the host's thread. The agent must already have exited, because close waits for the
// forwarded connections, which are closed by the agent's exit.
func (h *host) close() {
	if h.listener != nil {
		h.listener.Close()
		h.forwarding.Wait()
	}
	h.thread.close()
}
