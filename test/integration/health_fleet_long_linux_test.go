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
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		wait()
	}()
	for fleet.rebootBatch(t, ended) {
	}

	if status, _ := wait(); status != 0 {
		t.Errorf("the recipe has exited with %d, want 0", status)
	}
	fleet.starts.checkStartedOnceOn(t, fleet.cluster.Nodes()...)
	if fleet.mostDown < 2 {
		t.Errorf("at most %d nodes were down at once, want nodes of different services to share a batch",
			fleet.mostDown)
	}
}

// A mixedFleet plays the part of shutdown. A node is down from the start of its command until the
// rollout waits for its health. Its check fails meanwhile, but its agent keeps running.
type mixedFleet struct {
	cluster *devcluster.Cluster
	starts  startLog

	rebootedDir string // has a file for each node that went down, which lets the node's command exit
	pending     []string
	down        map[string]bool
	mostDown    int
}

func startMixedFleet(t *testing.T) *mixedFleet {
	// Unlike a check with an interval, this one cannot fail merely because the machine is busy.
	check := fmt.Sprintf(`check { id = %q, name = %[1]q, ttl = "24h", status = "passing" }`, fleetCheck)

	var nodes []devcluster.Node
	for _, service := range fleetServices {
		for _, name := range service.nodes {
			node := devcluster.Node{Name: name, Env: []string{"NODE=" + name}}
			if service.name == fleetServers {
				node.Server = true
				node.Config = check // of the node, because the leader registers this service
			} else {
				node.Config = fmt.Sprintf("service { name = %q, %s }", service.name, check)
			}
			nodes = append(nodes, node)
		}
	}

	cluster := devcluster.Start(t, devcluster.Config{Nodes: nodes, Open: true})
	f := &mixedFleet{
		cluster:     cluster,
		starts:      startLog(t.TempDir()),
		rebootedDir: t.TempDir(),
		pending:     slices.Clone(cluster.Nodes()),
		down:        make(map[string]bool),
	}
	for _, node := range f.pending {
		f.setCheck(t, node, api.HealthPassing)
	}
	return f
}

// command returns a command that exits once Consul reports that its node is down. So no wait for health
// can pass before the reboot, however late the test is.
func (f *mixedFleet) command() string {
	return f.starts.command(fmt.Sprintf(`until [ -e '%s'/"$NODE" ]; do sleep 0.2; done`, f.rebootedDir))
}

// rebootBatch takes each node down as it starts the command, and brings all of them back when the
// rollout waits for them. It returns false if the recipe ends instead.
func (f *mixedFleet) rebootBatch(t *testing.T, ended <-chan struct{}) bool {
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

	for node := range f.down {
		f.setCheck(t, node, api.HealthPassing)
	}
	clear(f.down)
	return !hasEnded
}

// takeDown takes a node down, and checks that its service survives.
func (f *mixedFleet) takeDown(t *testing.T, node string) {
	f.pending = slices.DeleteFunc(f.pending, func(name string) bool { return name == node })
	f.down[node] = true
	f.mostDown = max(f.mostDown, len(f.down))

	for _, service := range fleetServices {
		up := slices.DeleteFunc(slices.Clone(service.nodes), func(name string) bool { return f.down[name] })
		if slices.Contains(service.nodes, node) && len(up) < service.needs {
			t.Errorf("%v are down at once, which leaves %s with %d nodes, want at least %d",
				slices.Sorted(maps.Keys(f.down)), service.name, len(up), service.needs)
		}
	}

	f.setCheck(t, node, api.HealthCritical)
	if err := os.WriteFile(filepath.Join(f.rebootedDir, node), nil, 0o600); err != nil {
		t.Fatal(err)
	}
}

// isAwaited reports whether the rollout waits for the health of all nodes that are down.
func (f *mixedFleet) isAwaited(t *testing.T) bool {
	client := f.cluster.Client("web-1")
	status, err := consulexec.Status(t.Context(), "reboot-12", consulexec.WithClient(client))
	if err != nil || status.State != consulexec.RunWaitingForHealth {
		return false
	}

	return !slices.ContainsFunc(status.Nodes, func(n consulexec.NodeResult) bool {
		return f.down[n.Node] && n.State != consulexec.StateUnverified
	})
}

// setCheck sets the status of a node's check, and waits until the catalog has that status.
func (f *mixedFleet) setCheck(t *testing.T, node, status string) {
	client := f.cluster.Client(node)
	if err := client.Agent().UpdateTTL(fleetCheck, "", status); err != nil {
		t.Fatal(err)
	}

	waitUntil(t, fmt.Sprintf("the check of %s is %s", node, status), func() bool {
		checks, _, err := client.Health().Node(node, nil)
		return err == nil && slices.ContainsFunc(checks, func(c *api.HealthCheck) bool {
			return c.CheckID == fleetCheck && c.Status == status
		})
	})
}
