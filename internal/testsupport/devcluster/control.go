package devcluster

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/hashicorp/consul/api"
)

// Kill kills the node's agent with SIGKILL, as in a crash, and waits for the process to
// exit. Its remote exec commands keep running. The other nodes detect the failure after
// a few seconds. Kill does nothing if the agent is not running.
func (c *Cluster) Kill(node string) error {
	return wrapError("kill "+node, c.agent(node).kill())
}

// Terminate sends SIGTERM to the node's agent, as a service manager does, and waits for
// the process to exit. A client then leaves the cluster; a server shuts down and stays
// a Raft peer. On Windows Terminate returns an error.
func (c *Cluster) Terminate(node string) error {
	return wrapError("terminate "+node, c.agent(node).terminate())
}

// Stop makes the node leave the cluster, as "consul leave" does. It waits until the
// process has exited and the node is no longer in the catalog. A server that leaves is
// no longer a Raft peer. Stop takes about five seconds, or ten for a server, because
// Serf waits in each of its pools for the leave to spread.
func (c *Cluster) Stop(node string) error {
	a := c.agent(node)
	if err := a.leave(); err != nil {
		return wrapError("stop "+node, err)
	}
	return wrapError("stop "+node, c.waitDeregistered(a.node))
}

// waitDeregistered waits until the catalog no longer has the node, and deregisters it
// if necessary. An agent that leaves within seconds of its start may register itself
// again while it shuts down. It would then stay in the catalog for a minute, until the
// leader reconciles the catalog with gossip.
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

// Restart restarts the nodes' agents with their data and ports, killing those that are
// still running. Then it waits, as New does, until every agent that is running and not
// paused is ready; without arguments it only waits. If several servers must start to
// reach a quorum, restart them in one call.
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

// Pause stops the node's agent with SIGSTOP until Resume. Its connections stay open,
// but it does not answer. On Windows Pause returns an error.
func (c *Cluster) Pause(node string) error {
	return wrapError("pause "+node, c.agent(node).pause())
}

// Resume continues a paused agent with SIGCONT.
func (c *Cluster) Resume(node string) error {
	return wrapError("resume "+node, c.agent(node).resume())
}

// Cut cuts the links between the sites until Heal. Packets are dropped silently, so
// connections hang. Nodes still reach those of their own site, and this program still
// reaches the HTTP API of every node. Restart fails meanwhile, since the agents do not
// become ready.
func (c *Cluster) Cut() error {
	return wrapError("cut the links between the sites", c.network.stopRouting())
}

// Heal restores the links. Then it waits, as New does, until every agent that is
// running and not paused is ready. That takes half a minute if agents have marked the
// nodes of other sites as failed, since Serf seldom retries such nodes.
func (c *Cluster) Heal() error {
	const action = "restore the links between the sites"
	ctx, cancel := context.WithTimeout(context.Background(), readyTimeout)
	defer cancel()

	if err := c.network.startRouting(); err != nil {
		return wrapError(action, err)
	}
	return wrapError(action, c.waitReady(ctx))
}
