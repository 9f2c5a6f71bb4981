package exectest

// This file contains the endpoints that describe the agent and the Consul servers.

import (
	"fmt"

	"github.com/hashicorp/consul/api"
)

const (
	// version is the Consul version whose responses the fake cluster imitates.
	version = "1.22.7"

	// serverPort is the default RPC port of Consul's servers.
	serverPort = 8300
)

// agentSelf serves GET /v1/agent/self, which describes the agent behind the HTTP API.
func agentSelf(c *call) (any, error) {
	self := c.srv.self
	return map[string]map[string]any{
		"Config": {
			"Datacenter":        self.dc.name,
			"PrimaryDatacenter": self.dc.name,
			"NodeName":          self.name,
			"NodeID":            self.id,
			"Server":            self.consulServer,
			"Version":           version,
		},
		"DebugConfig": {"DisableRemoteExec": self.execDisabled},
		"Member":      {"Name": self.name, "Addr": self.address},
	}, nil
}

// agentMembers serves GET /v1/agent/members, which lists the agents of the local datacenter with
// their status in the gossip pool.
func agentMembers(c *call) (any, error) {
	const alive, left, failed = 1, 3, 4 // see serf.MemberStatus

	c.srv.mu.Lock()
	defer c.srv.mu.Unlock()

	members := []api.AgentMember{} // never null in JSON
	for _, n := range c.srv.self.dc.nodes {
		if n.external {
			continue
		}

		status := failed
		if n.alive {
			status = alive
		} else if n.left {
			status = left
		}

		tags := map[string]string{"dc": n.dc.name, "id": n.id, "role": "node"}
		if n.consulServer {
			tags["role"] = "consul"
		}
		members = append(members, api.AgentMember{Name: n.name, Addr: n.address, Tags: tags, Status: status})
	}
	return members, nil
}

// statusLeader serves GET /v1/status/leader.
func statusLeader(c *call) (any, error) {
	c.srv.mu.Lock()
	defer c.srv.mu.Unlock()

	peers := c.dc.peers()
	if len(peers) == 0 {
		return "", nil // all servers have left
	}
	return peers[0], nil
}

// statusPeers serves GET /v1/status/peers.
func statusPeers(c *call) (any, error) {
	c.srv.mu.Lock()
	defer c.srv.mu.Unlock()
	return c.dc.peers(), nil
}

// peers returns the RPC addresses of the Consul servers. The leader's address comes first.
func (dc *datacenter) peers() []string {
	addresses := []string{} // never null in JSON
	for _, n := range dc.servers() {
		addresses = append(addresses, fmt.Sprintf("%s:%d", n.address, serverPort))
	}
	return addresses
}

// coordinateDatacenters serves GET /v1/coordinate/datacenters. It names the servers of
// each datacenter, but omits their coordinates.
func coordinateDatacenters(c *call) (any, error) {
	c.srv.mu.Lock()
	defer c.srv.mu.Unlock()

	var areas []api.CoordinateDatacenterMap
	for _, dc := range c.srv.datacenters {
		area := api.CoordinateDatacenterMap{Datacenter: dc.name, AreaID: "wan"}
		for _, n := range dc.servers() {
			area.Coordinates = append(area.Coordinates, api.CoordinateEntry{Node: n.name})
		}
		areas = append(areas, area)
	}
	return areas, nil
}
