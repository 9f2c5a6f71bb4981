//go:build long

package integration

import (
	"sync"
	"testing"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec/test/devcluster"
)

// serfHealth is the check that fails when gossip no longer reaches an agent.
const serfHealth = "serfHealth"

// Machines go down after their command has succeeded. A rollout continues only when they are back.
func TestRolloutsWaitForTheHealthOfTheirMachines(t *testing.T) {
	needsConsul(t)

	var nodes []devcluster.Node
	for _, name := range []string{"ops-1", "db-1"} {
		nodes = append(nodes, devcluster.Node{Name: name, Server: name == "ops-1", Env: []string{"NODE=" + name}})
	}
	cluster := devcluster.Start(t, devcluster.Config{Nodes: nodes})

	// These have the same canary, so they run one after another.
	run := func(name string, test func(*testing.T, *rollout)) {
		t.Run(name, func(t *testing.T) { test(t, newRollout(t, cluster, "ops-1", "db-1", "ops-1")) })
	}
	run("the canary is in maintenance", testNodeMaintenance)
	run("the canary reboots and returns", testCanaryReturns)
	run("the canary never returns", testCanaryNeverReturns)
}

func testNodeMaintenance(t *testing.T, r *rollout) {
	agent := r.cluster.Client(r.canary()).Agent()
	if err := agent.EnableNodeMaintenance("new disk"); err != nil {
		t.Fatal(err)
	}
	r.waitForCanary(t, api.NodeMaint, api.HealthCritical)

	result := r.run(t, shortHealthyTime, failsAtOnce)

	r.checkStoppedAtCanary(t, result, api.NodeMaint, api.HealthCritical, "new disk")

	if err := agent.DisableNodeMaintenance(); err != nil {
		t.Fatal(err)
	}
	waitUntil(t, "the maintenance has ended", func() bool {
		checks, _, err := r.client().Health().Node(r.canary(), nil)
		return err == nil && checks.AggregatedStatus() == api.HealthPassing
	})
}

func testCanaryReturns(t *testing.T, r *rollout) {
	crash := onFirstHealthWait(func() {
		if err := r.cluster.Kill(r.canary()); err != nil {
			t.Error(err)
		}
		r.waitForCanary(t, serfHealth, api.HealthCritical)
	})
	missed := make(chan struct{})
	announce := sync.OnceFunc(func() { close(missed) })
	call := r.start(t, shortHealthyTime, crash, onHealthWait(func(isPassing bool) {
		if !isPassing {
			announce()
		}
	}))

	waitUntilClosed(t, "the run has noticed that the canary is down", missed)
	r.starts.checkStartedOnceOn(t, r.canary())
	if err := r.cluster.Restart(r.canary()); err != nil {
		t.Fatal(err)
	}

	r.checkReachedAll(t, call())
}

func testCanaryNeverReturns(t *testing.T, r *rollout) {
	call := r.startAndAwaitWait(t, longHealthyTime, failsAtOnce)

	if err := r.cluster.Kill(r.canary()); err != nil {
		t.Fatal(err)
	}

	r.checkStoppedAtCanary(t, call(), serfHealth, api.HealthCritical, "")
}
