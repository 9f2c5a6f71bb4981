package simulation

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
)

// This file has the mixed fleets, for runs that name no service, and the pooled fleets, for runs that select
// by a tag.

// A fleet adds nodes, and services or tags, to those of cluster_test.go, and has some damage from the start.
// Faults and releases still harm only the service web.
type fleet struct {
	services map[string][]string // by node; any node of largeProduction may occur
	dead     map[string][]string // the services that are critical, by node
	diskFull []string            // the nodes with a critical check of their own, which any command repairs
	down     []string

	pools  map[string][]string    // the nodes of web by tag, instead of their environment's tag
	broken map[string]problemKind // what is wrong with web, by node

	isRepaired bool // any command brings the dead services of its node back
}

// servers is the service of Consul's servers. A node that has it is one.
const servers = "consul"

var fleets = withRandomFleets(map[string]fleet{
	"intact":             {services: quorums},
	"dead member":        {services: quorums, dead: map[string][]string{"web-7": {"zk"}}},
	"member is repaired": {services: quorums, dead: map[string][]string{"web-7": {"zk"}}, isRepaired: true},
	"member is down":     {services: quorums, down: []string{"web-7"}},
	"server is down":     {services: quorums, down: []string{"web-9"}},
	"full disks":         {services: quorums, diskFull: []string{"web-5", "web-6", "web-7"}},
	"two servers":        {services: map[string][]string{"web-5": {servers}}},
	"four servers": {
		services: map[string][]string{"web-5": {servers}, "web-6": {servers}, "web-7": {servers}},
	},
	"web-2 is a member": {services: map[string][]string{"web-1": {"zk"}, "web-2": {"zk"}, "web-3": {"zk"}}},
	"web-2 is a dead member": {
		services: map[string][]string{
			"db": {"zk"}, "web-2": {"zk"}, "web-3": {"zk"}, "web-5": {"zk"}, "web-6": {"zk"},
		},
		dead: map[string][]string{"web-2": {"zk"}},
	},
	"partner of web-2 is repaired": {
		services:   map[string][]string{"web-2": {"sql"}, "web-5": {"sql"}},
		dead:       map[string][]string{"web-5": {"sql"}},
		isRepaired: true,
	},
	"dead partner": {
		services: map[string][]string{"web-1": {"sql"}, "web-5": {"sql"}},
		dead:     map[string][]string{"web-5": {"sql"}},
	},
	"half of a large service is dead": {
		services: map[string][]string{
			"web-5": {"web"}, "web-6": {"web"}, "web-7": {"web"}, "web-8": {"web"}, "web-9": {"web"},
		},
		dead: map[string][]string{
			"web-5": {"web"}, "web-6": {"web"}, "web-7": {"web"}, "web-8": {"web"}, "web-9": {"web"},
		},
	},
})

// quorums has a pair, and three each of zk and of Consul's servers, which include web-4.
var quorums = map[string][]string{
	"web-1": {"sql"},
	"web-2": {"sql"},
	"web-5": {"zk"},
	"web-6": {"zk"},
	"web-7": {"zk"},
	"web-8": {servers},
	"web-9": {servers},
}

// withRandomFleets adds random rows to a table. They are the same in each run of the tests.
func withRandomFleets(table map[string]fleet) map[string]fleet {
	for i := range uint64(30) {
		table[fmt.Sprint("random ", i)] = randomFleet(rand.New(rand.NewPCG(i, 0)))
	}
	return table
}

func randomFleet(random *rand.Rand) fleet {
	f := fleet{
		services:   make(map[string][]string),
		dead:       make(map[string][]string),
		isRepaired: random.IntN(2) == 0,
	}
	choose := func(nodes []string, n int) []string {
		var chosen []string
		for _, i := range random.Perm(len(nodes))[:n] {
			chosen = append(chosen, nodes[i])
		}
		return chosen
	}

	for _, service := range []string{"sql", "zk", "cache"} {
		for _, node := range choose(largeProduction, 1+random.IntN(7)) {
			f.services[node] = append(f.services[node], service)
			if random.IntN(10) == 0 {
				f.dead[node] = append(f.dead[node], service)
			}
		}
	}
	further := largeProduction[len(production):]
	for _, node := range choose(further, random.IntN(len(further)+1)) {
		f.services[node] = append(f.services[node], servers)
	}

	for _, node := range slices.Sorted(maps.Keys(f.services)) {
		switch random.IntN(16) {
		case 0:
			f.down = append(f.down, node)
		case 1, 2:
			f.diskFull = append(f.diskFull, node)
		}
	}
	return f
}

// pooledFleets divide the service web by the tags prod and test. A node may have both tags, or neither.
var pooledFleets = withRandomPools(map[string]fleet{
	"2+2": {pools: pairs},
	"3+3": {pools: triples},
	"1+3": {pools: map[string][]string{"prod": {"web-2"}, "test": {"web-1", "web-3", "web-4"}}},
	"6+2": {pools: map[string][]string{"prod": largeProduction[:6], "test": {"stage", "web-7"}}},
	"overlap": {
		pools: map[string][]string{"prod": {"web-1", "web-2"}, "test": {"web-2", "web-3", "web-4"}},
	},

	"partner is critical":      {pools: pairs, broken: map[string]problemKind{"web-3": critical}},
	"partner warns":            {pools: pairs, broken: map[string]problemKind{"web-3": warning}},
	"partner in maintenance":   {pools: pairs, broken: map[string]problemKind{"web-3": serviceInMaintenance}},
	"partner has deregistered": {pools: pairs, broken: map[string]problemKind{"web-3": serviceMissing}},
	"partner is down":          {pools: pairs, down: []string{"web-3"}},
	"one of three is down":     {pools: triples, down: []string{"web-3"}},
	"other pool is down":       {pools: pairs, down: []string{"web-1", "web-4"}},
})

// In both of these, web-2, which most faults and releases hit, has its turn before its partner web-3, which
// most exclusions leave out.
var (
	pairs   = map[string][]string{"prod": {"web-2", "web-3"}, "test": {"web-1", "web-4"}}
	triples = map[string][]string{"prod": {"web-1", "web-2", "web-3"}, "test": {"stage", "web-4", "web-5"}}
)

// withRandomPools is like withRandomFleets.
func withRandomPools(table map[string]fleet) map[string]fleet {
	for i := range uint64(12) {
		table[fmt.Sprint("random ", i)] = randomPools(rand.New(rand.NewPCG(i, 1)))
	}
	return table
}

func randomPools(random *rand.Rand) fleet {
	f := fleet{
		pools:  map[string][]string{"prod": {"web-2"}, "test": {"stage"}},
		broken: make(map[string]problemKind),
	}
	damages := []problemKind{critical, warning, warning, serviceInMaintenance, agentDown}

	for _, node := range largeProduction[:4+random.IntN(6)] {
		if node == "web-2" {
			continue
		}
		if random.IntN(2) == 0 {
			f.pools["prod"] = append(f.pools["prod"], node)
		}
		if random.IntN(2) == 0 {
			f.pools["test"] = append(f.pools["test"], node)
		}
		if random.IntN(4) == 0 && f.isInPool(node) {
			f.broken[node] = damages[random.IntN(len(damages))]
		}
	}
	return f
}

// tagsOf returns the tags of the pools that have a node.
func (f fleet) tagsOf(node string) []string {
	var tags []string
	for _, tag := range slices.Sorted(maps.Keys(f.pools)) {
		if slices.Contains(f.pools[tag], node) {
			tags = append(tags, tag)
		}
	}
	return tags
}

func (f fleet) isInPool(node string) bool { return f.pools != nil && f.tagsOf(node) != nil }
func (f fleet) isMixed() bool             { return f.services != nil }

// damage gives the nodes the problems that they have from the start.
func (f fleet) damage(c *cluster) {
	onNodes(agentDown, permanently, f.down...)(c)
	onNodes(diskFull, permanently, f.diskFull...)(c)
	for _, node := range slices.Sorted(maps.Keys(f.broken)) {
		onNodes(f.broken[node], permanently, node)(c)
	}
	for _, node := range slices.Sorted(maps.Keys(f.dead)) {
		for _, service := range f.dead[node] {
			c.beginProblem(problem{node: node, kind: deadService, service: service}, permanently)
		}
	}
}

// nodes returns all nodes of a trial, except for limits.extraNodes.
func (tr trial) nodes() []string {
	nodes := slices.Clone(commonNodes)
	for _, node := range largeProduction[len(production):] {
		if tr.fleet.services[node] != nil || tr.fleet.isInPool(node) {
			nodes = append(nodes, node)
		}
	}
	return nodes
}

// servicesOf returns the services that a node has if nothing is wrong with it.
func (tr trial) servicesOf(node string) []string {
	var services []string
	if slices.Contains(webNodes, node) || strings.HasPrefix(node, "stage-") || tr.fleet.isInPool(node) {
		services = append(services, "web")
	}
	if node == "web-4" {
		services = append(services, servers)
	}
	return append(services, tr.fleet.services[node]...)
}

// tagsOf returns the tags of a node's instances if nothing is wrong with it.
func (tr trial) tagsOf(node string) []string {
	if tr.fleet.pools == nil {
		return []string{environmentOf(node)}
	}
	return tr.fleet.tagsOf(node)
}

// taggedWith returns the nodes of web that have any of these tags if nothing is wrong with them.
func (tr trial) taggedWith(tags ...string) []string {
	isWanted := func(tag string) bool { return slices.Contains(tags, tag) }
	return where(tr.nodes(), func(node string) bool {
		return tr.provides(node, "web") && slices.ContainsFunc(tr.tagsOf(node), isWanted)
	})
}

func (tr trial) provides(node, service string) bool {
	return slices.Contains(tr.servicesOf(node), service)
}

// providersOf returns the nodes that have a service if nothing is wrong with them.
func (tr trial) providersOf(service string) []string {
	nodes := tr.nodes()
	for i := range tr.limits.extraNodes {
		nodes = append(nodes, extraNode(i))
	}
	return where(nodes, func(node string) bool { return tr.provides(node, service) })
}
