package exectest

import (
	"fmt"
	"slices"
	"strings"

	"github.com/hashicorp/consul/api"
)

// serverPort is the RPC port of Consul's servers.
const serverPort = 8300

// version is the Consul version that the answers follow.
const version = "1.22.7"

func (dc *datacenter) node(name string) *node {
	for _, n := range dc.nodes {
		if n.name == name {
			return n
		}
	}
	return nil
}

// registered returns the nodes that are in the catalog: all that have not left.
func (dc *datacenter) registered() []*node {
	return slices.DeleteFunc(slices.Clone(dc.nodes), func(n *node) bool { return n.left })
}

// leave stops the node's agent and removes the node from the catalog. That destroys
// all its sessions, even those without checks.
func (n *node) leave() {
	if n.left {
		return
	}
	n.setAlive(false)

	n.left = true
	for _, sess := range n.dc.sessionsOf(n.name) {
		n.dc.destroySession(sess.ID)
	}
	n.changed()
}

// start starts the node's agent. If the node had left, the agent registers it again.
func (n *node) start() {
	n.setAlive(true)

	if n.left {
		n.left = false
		n.createIndex = n.modifyIndex
	}
}

// changed records that a node's entry in the catalog has changed.
func (n *node) changed() {
	dc := n.dc
	dc.catalogIndex = dc.next()
	n.modifyIndex = dc.catalogIndex
	dc.catalogChanged.notify()
}

// setAlive starts or ends the node's agent. Sessions with node checks end with
// the agent.
func (n *node) setAlive(alive bool) {
	if n.alive == alive {
		return
	}
	n.alive = alive
	n.generation++
	for _, sess := range n.dc.sessionsOf(n.name) {
		if !alive && len(sess.NodeChecks) > 0 {
			n.dc.destroySession(sess.ID)
		}
	}
	n.changed()
}

func (n *node) catalog() *api.Node {
	return &api.Node{
		ID: n.id, Node: n.name, Address: n.address, Datacenter: n.dc.name,
		TaggedAddresses: map[string]string{"lan": n.address, "lan_ipv4": n.address, "wan": n.address, "wan_ipv4": n.address},
		Meta:            n.meta,
		CreateIndex:     n.createIndex, ModifyIndex: n.modifyIndex,
	}
}

// catalogServices returns the node's services in the catalog, with consul if
// the node is a Consul server. They are sorted by ID.
func (n *node) catalogServices() []service {
	services := slices.Clone(n.services)
	if n.consulServer {
		services = append(services, service{id: "consul", name: "consul", tags: []string{}, port: serverPort})
	}
	slices.SortFunc(services, func(a, b service) int { return strings.Compare(a.id, b.id) })
	return services
}

func (n *node) agentServices() []*api.AgentService {
	services := []*api.AgentService{}
	for _, s := range n.catalogServices() {
		services = append(services, n.agentService(s))
	}
	return services
}

func (n *node) agentService(s service) *api.AgentService {
	return &api.AgentService{
		ID: s.id, Service: s.name, Tags: s.tags, Meta: map[string]string{}, Port: s.port,
		Weights: api.AgentWeights{Passing: 1, Warning: 1},
		Proxy:   noProxy, Connect: &api.AgentServiceConnect{},
		CreateIndex: n.createIndex, ModifyIndex: n.createIndex,
	}
}

// noProxy has no nil pointer, because filter expressions can select every field.
var noProxy = &api.AgentServiceConnectProxyConfig{TransparentProxy: &api.TransparentProxyConfig{}, AccessLogs: &api.AccessLogsConfig{}}

// catalogList returns the items of all nodes that match the request's filter
// expression.
func catalogList[T any](c *call, items func(*node) []T) (any, error) {
	filter, err := newFilter[T](c)
	if err != nil {
		return nil, err
	}
	var list []T
	c.read(&c.dc.catalogChanged, func() uint64 {
		list = []T{}
		for _, n := range c.dc.registered() {
			list = append(list, items(n)...)
		}
		return c.dc.catalogIndex
	})
	return filter.Execute(list)
}

func catalogDatacenters(c *call) (any, error) {
	var names []string
	for _, dc := range c.srv.dcs {
		names = append(names, dc.name)
	}
	slices.Sort(names[1:]) // Consul lists the nearest datacenter first
	return names, nil
}

// coordinateDatacenters names the servers of each datacenter. Their coordinates
// are left out.
func coordinateDatacenters(c *call) (any, error) {
	c.srv.mu.Lock()
	defer c.srv.mu.Unlock()

	var maps []api.CoordinateDatacenterMap
	for _, dc := range c.srv.dcs {
		m := api.CoordinateDatacenterMap{Datacenter: dc.name, AreaID: "wan"}
		for _, n := range dc.registered() {
			if n.consulServer {
				m.Coordinates = append(m.Coordinates, api.CoordinateEntry{Node: n.name})
			}
		}
		maps = append(maps, m)
	}
	return maps, nil
}

func catalogNodes(c *call) (any, error) {
	return catalogList(c, func(n *node) []*api.Node { return []*api.Node{n.catalog()} })
}

// catalogServices names all services and their tags.
func catalogServices(c *call) (any, error) {
	var tags map[string][]string
	c.read(&c.dc.catalogChanged, func() uint64 {
		tags = map[string][]string{}
		for _, n := range c.dc.registered() {
			for _, s := range n.catalogServices() {
				all := append([]string{}, slices.Concat(tags[s.name], s.tags)...) // never null
				slices.Sort(all)
				tags[s.name] = slices.Compact(all)
			}
		}
		return c.dc.catalogIndex
	})
	return tags, nil
}

// instances returns the node's instances of the service that the call names,
// whatever the name's case, with the tags that it asks for.
func (c *call) instances(n *node) []service {
	return slices.DeleteFunc(n.catalogServices(), func(s service) bool {
		lacks := func(tag string) bool { return !slices.Contains(s.tags, tag) }
		return !strings.EqualFold(s.name, c.id) || slices.ContainsFunc(c.params["tag"], lacks)
	})
}

func catalogService(c *call) (any, error) {
	return catalogList(c, func(n *node) (list []*api.CatalogService) {
		node := n.catalog()
		for _, s := range c.instances(n) {
			list = append(list, &api.CatalogService{
				ID: node.ID, Node: node.Node, Address: node.Address, Datacenter: node.Datacenter,
				TaggedAddresses: node.TaggedAddresses, NodeMeta: node.Meta,
				ServiceID: s.id, ServiceName: s.name, ServiceTags: s.tags, ServiceMeta: map[string]string{}, ServicePort: s.port,
				ServiceWeights: api.Weights{Passing: 1, Warning: 1}, ServiceProxy: noProxy,
				CreateIndex: n.createIndex, ModifyIndex: n.createIndex,
			})
		}
		return list
	})
}

func catalogNodeServices(c *call) (any, error) {
	filter, err := newFilter[*api.AgentService](c)
	if err != nil {
		return nil, err
	}
	var node *api.Node
	var services []*api.AgentService
	c.read(&c.dc.catalogChanged, func() uint64 {
		node, services = nil, nil
		n := c.dc.node(c.id)
		if n == nil || n.left {
			return 1
		}
		node, services = n.catalog(), n.agentServices()
		return c.dc.catalogIndex
	})
	selected, err := filter.Execute(services)
	return map[string]any{"Node": node, "Services": selected}, err
}

// uiNodes answers with each node and its services, as Consul's own pages get
// them.
func uiNodes(c *call) (any, error) {
	type nodeInfo struct {
		ID, Node, Address string
		Services          []*api.AgentService
		Checks            api.HealthChecks
	}
	return catalogList(c, func(n *node) []nodeInfo {
		return []nodeInfo{{n.id, n.name, n.address, n.agentServices(), n.checks(n.services...)}}
	})
}

// agentSelf describes the agent that serves the HTTP API.
func agentSelf(c *call) (any, error) {
	n := c.srv.self
	return map[string]map[string]any{
		"Config": {
			"Datacenter": n.dc.name, "PrimaryDatacenter": n.dc.name, "NodeName": n.name, "NodeID": n.id,
			"Server": n.consulServer, "Version": version,
		},
		"DebugConfig": {"DisableRemoteExec": n.execDisabled},
		"Member":      {"Name": n.name, "Addr": n.address},
	}, nil
}

func statusLeader(c *call) (any, error) {
	c.srv.mu.Lock()
	defer c.srv.mu.Unlock()

	peers := c.dc.peers()
	if len(peers) == 0 {
		return "", nil // all servers have left
	}
	return peers[0], nil
}

func statusPeers(c *call) (any, error) {
	c.srv.mu.Lock()
	defer c.srv.mu.Unlock()
	return c.dc.peers(), nil
}

// peers returns the addresses of the datacenter's Consul servers, the leader's
// first.
func (dc *datacenter) peers() []string {
	addresses := []string{} // never null
	for _, n := range dc.registered() {
		if n.consulServer {
			addresses = append(addresses, fmt.Sprintf("%s:%d", n.address, serverPort))
		}
	}
	return addresses
}
