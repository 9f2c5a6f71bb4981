package devcluster

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/hashicorp/consul/api"
)

// Kill simulates a crash: it sends SIGKILL to the node's agent, and waits for the process to exit.
// The commands that the agent started keep running. The other nodes detect the failure after a few
// seconds. Kill does nothing if the agent is not running.
func (c *Cluster) Kill(node string) error {
	return wrapError("kill "+node, c.agent(node).kill())
}

// Terminate sends SIGTERM to the node's agent, as a service manager does, and waits for the process
// to exit. On that signal, a client agent leaves the cluster, whereas a server shuts down but
// remains a Raft peer. On Windows, Terminate returns an error.
func (c *Cluster) Terminate(node string) error {
	return wrapError("terminate "+node, c.agent(node).terminate())
}

// Stop makes the node leave the cluster, as "consul leave" does. It waits until the process has
// exited and the node is no longer in the catalog. A server that leaves is no longer a Raft peer.
//
// Stop takes about five seconds for a client and ten for a server, because Serf waits for the news
// to spread in each of the node's gossip pools. A server is in both the LAN and the WAN pool.
func (c *Cluster) Stop(node string) error {
	a := c.agent(node)
	if err := a.leave(); err != nil {
		return wrapError("stop "+node, err)
	}
	return wrapError("stop "+node, c.waitDeregistered(a.node))
}

// waitDeregistered waits until the node is no longer in the catalog, and deregisters the node if
// necessary. An agent that leaves within seconds of its start may register its node again while it
// shuts down. The node would then stay in the catalog for a minute, until the leader reconciles the
// catalog with gossip.
func (c *Cluster) waitDeregistered(node Node) error {
	ctx, cancel := context.WithTimeout(context.Background(), readyTimeout)
	defer cancel()

	return poll(ctx, func() error {
		server := c.runningServer(node.Datacenter)
		if server == nil {
			return nil // no server is left that could answer
		}
		catalog := server.client.Catalog()

		entry, _, err := catalog.Node(node.Name, queryOptions(ctx))
		if err != nil {
			return err
		}
		if entry == nil {
			return nil
		}

		_, err = catalog.Deregister(&api.CatalogDeregistration{Node: node.Name}, writeOptions(ctx))
		if err != nil {
			return err
		}
		return errors.New("the node is still in the catalog")
	})
}

// Restart starts the agents of the given nodes again, with the same data and ports. It first kills
// those that are still running. Then it waits, as New does, until every agent that is running and
// not paused is ready. Without arguments, Restart only waits.
//
// If several servers must start before there is a quorum, restart them in one call.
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
			return wrapError("restart "+node, err)
		}
	}

	if err := c.waitReady(ctx); err != nil {
		return fmt.Errorf("devcluster: restart %s: %w\n%s", strings.Join(nodes, ", "), err, c.Logs())
	}
	return nil
}

// Pause suspends the node's agent with SIGSTOP until Resume is called. The agent's connections stay
// open, but it does not answer. On Windows, Pause returns an error.
func (c *Cluster) Pause(node string) error {
	return wrapError("pause "+node, c.agent(node).pause())
}

// Resume continues a paused agent with SIGCONT.
func (c *Cluster) Resume(node string) error {
	return wrapError("resume "+node, c.agent(node).resume())
}

// Cut cuts the links between the sites (see [Node.Site]) until Heal is called. Packets are dropped
// silently, so connections hang. Each node can still reach the nodes at its own site, and this
// program can still reach the HTTP API of every node. Restart fails while the links are cut,
// because the agents do not become ready.
func (c *Cluster) Cut() error {
	return wrapError("cut the links between the sites", c.network.stopRouting())
}

// Heal restores the links between the sites. Then it waits, as New does, until every agent that is
// running and not paused is ready. If agents have marked the nodes of other sites as failed, the
// wait takes half a minute, because Serf seldom tries to reconnect to failed nodes.
func (c *Cluster) Heal() error {
	const action = "restore the links between the sites"
	ctx, cancel := context.WithTimeout(context.Background(), readyTimeout)
	defer cancel()

	if err := c.network.startRouting(); err != nil {
		return wrapError(action, err)
	}
	return wrapError(action, c.waitReady(ctx))
}
