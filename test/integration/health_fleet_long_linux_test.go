//go:build long

package integration

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/internal/testsupport/devcluster"
)

const (
	// fleetServers is the service of Consul's servers.
	fleetServers = "consul"

	// fleetCheck is the ID of the check that fails while a node reboots.
	fleetCheck = "running"

	// fleetCheckConfig defines that check. Unlike a check with an interval, it cannot fail merely because
	// the machine is busy.
	fleetCheckConfig = `check { id = "` + fleetCheck + `", name = "up", ttl = "24h", status = "passing" }`
)

// A fleetService is a service of the mixed fleet.
type fleetService struct {
	name  string
	nodes []string
	needs int // how many of its nodes must be up
}

// In the order of their names, and in pairs after the canary, these nodes would lose the servers' quorum,
// the database, and the quorum of zk.
var fleetServices = []fleetService{
	{name: fleetServers, nodes: []string{"consul-1", "consul-2", "consul-3"}, needs: 2},
	{name: "db", nodes: []string{"db-1", "db-2"}, needs: 1},
	{name: "web", nodes: []string{"web-1", "web-2", "web-3"}, needs: 1},
	{name: "zk", nodes: []string{"zk-1", "zk-2", "zk-3"}, needs: 2},
}

// The test follows "Reboot the machines" in the guide to rolling deploys, on all nodes of a datacenter.
func TestRebootRecipeSparesEveryServiceOfAMixedFleet(t *testing.T) {
	needsConsul(t)
	fleet := startMixedFleet(t)
	startRecipe := prepareRebootRecipe(t, fleet.cluster.Address("web-1"), "", fleet.command())

	wait := startRecipe()
	fleet.rebootAll(t, wait)

	wait.check(t, 0)
	fleet.starts.checkStartedOnceOn(t, fleet.cluster.Nodes()...)
	if fleet.mostDown < 2 {
		t.Errorf("at most %d nodes were down at once, want nodes of different services to share a batch",
			fleet.mostDown)
	}
}

// A mixedFleet plays the part of shutdown. A node is down from the start of its command until the
// rollout waits for its health. Its check fails meanwhile, but its agent keeps running.
type mixedFleet struct {
	cluster  *devcluster.Cluster
	id       string // of the rollout
	services []fleetService
	starts   startLog

	rebootedDir string // has a file for each node that went down, which lets the node's command exit
	pending     []string
	down        map[string]bool
	mostDown    int
}

func startMixedFleet(t *testing.T) *mixedFleet {
	var nodes []devcluster.Node
	for _, service := range fleetServices {
		for _, name := range service.nodes {
			node := devcluster.Node{Name: name, Env: []string{"NODE=" + name}}
			if service.name == fleetServers {
				node.Server = true
				node.Config = fleetCheckConfig // of the node, because the leader registers this service
			} else {
				node.Config = fmt.Sprintf("service { name = %q, %s }", service.name, fleetCheckConfig)
			}
			nodes = append(nodes, node)
		}
	}

	cluster := devcluster.Start(t, devcluster.Config{Nodes: nodes, Open: true})
	return newMixedFleet(t, cluster, "reboot-12", fleetServices)
}

// newMixedFleet returns a fleet for one rollout. Each node of the cluster must have fleetCheck, and the
// first node must keep running.
func newMixedFleet(
	t *testing.T, cluster *devcluster.Cluster, id string, services []fleetService,
) *mixedFleet {
	f := &mixedFleet{
		cluster:     cluster,
		id:          id,
		services:    services,
		starts:      startLog(t.TempDir()),
		rebootedDir: t.TempDir(),
		pending:     slices.Clone(cluster.Nodes()),
		down:        make(map[string]bool),
	}
	for _, node := range f.pending {
		setTTLCheck(t, f.cluster, node, fleetCheck, api.HealthPassing)
	}
	return f
}

// command returns a command that exits once Consul reports that its node is down. So no wait for health
// can pass before the reboot, however late the test is.
func (f *mixedFleet) command() string {
	return f.starts.command(fmt.Sprintf(`until [ -e '%s'/"$NODE" ]; do sleep 0.2; done`, f.rebootedDir))
}

// rebootAll reboots one batch after another, until the recipe ends.
func (f *mixedFleet) rebootAll(t *testing.T, wait recipeWait) {
	ended := wait.ended()
	for f.takeBatchDown(t, ended) {
		f.bringBack(t)
	}
}

// takeBatchDown takes each node down as it starts the command, until the rollout waits for all of them.
// It returns false if the recipe ends instead.
func (f *mixedFleet) takeBatchDown(t *testing.T, ended <-chan struct{}) bool {
	hasEnded := false
	waitUntil(t, "the rollout waits for a batch, or has ended", func() bool {
		select {
		case <-ended:
			hasEnded = true
			return true
		default:
		}

		for _, node := range slices.Clone(f.pending) {
			if countStarts(t, f.starts.file(node)) > 0 {
				f.takeDown(t, node)
			}
		}
		return len(f.down) > 0 && f.isAwaited(t)
	})
	return !hasEnded
}

// bringBack ends the reboot of the nodes that are down.
func (f *mixedFleet) bringBack(t *testing.T) {
	for node := range f.down {
		setTTLCheck(t, f.cluster, node, fleetCheck, api.HealthPassing)
	}
	clear(f.down)
}

// takeDown takes a node down, and checks that its service survives.
func (f *mixedFleet) takeDown(t *testing.T, node string) {
	f.pending = slices.DeleteFunc(f.pending, func(name string) bool { return name == node })
	f.down[node] = true
	f.mostDown = max(f.mostDown, len(f.down))

	for _, service := range f.services {
		up := slices.DeleteFunc(slices.Clone(service.nodes), func(name string) bool { return f.down[name] })
		if slices.Contains(service.nodes, node) && len(up) < service.needs {
			t.Errorf("%v are down at once, which leaves %s with %d nodes, want at least %d",
				slices.Sorted(maps.Keys(f.down)), service.name, len(up), service.needs)
		}
	}

	setTTLCheck(t, f.cluster, node, fleetCheck, api.HealthCritical)
	if err := os.WriteFile(filepath.Join(f.rebootedDir, node), nil, 0o600); err != nil {
		t.Fatal(err)
	}
}

// isAwaited reports whether the rollout waits for the health of all nodes that are down.
func (f *mixedFleet) isAwaited(t *testing.T) bool {
	client := f.cluster.Client(f.cluster.Nodes()[0])
	status, err := consulexec.Status(t.Context(), f.id, consulexec.WithClient(client))
	if err != nil || status.State != consulexec.RunWaitingForHealth {
		return false
	}

	return !slices.ContainsFunc(status.Nodes, func(n consulexec.NodeResult) bool {
		return f.down[n.Node] && n.State != consulexec.StateUnverified
	})
}

// setTTLCheck sets the status of a node's check, and waits until the catalog has that status.
func setTTLCheck(t *testing.T, cluster *devcluster.Cluster, node, id, status string) {
	client := cluster.Client(node)
	if err := client.Agent().UpdateTTL(id, "", status); err != nil {
		t.Fatal(err)
	}
	waitForCheckStatus(t, client, node, id, status)
}

// waitForCheckStatus waits until the catalog has a node's check with this status.
func waitForCheckStatus(t *testing.T, client *api.Client, node, id, status string) {
	waitUntil(t, fmt.Sprintf("the check %s of %s is %s", id, node, status), func() bool {
		checks, _, err := client.Health().Node(node, nil)
		return err == nil && slices.ContainsFunc(checks, func(c *api.HealthCheck) bool {
			return c.CheckID == id && c.Status == status
		})
	})
}
