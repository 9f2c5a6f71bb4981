//go:build long

package integration

import "testing"

// The test follows the advice of a halt, and "Remove a machine" in the guide to rolling deploys. The deploy
// names its service and gives no tag.
func TestAdviceToRemoveAMachineKeepsAQuorumOfThree(t *testing.T) {
	needsConsul(t)
	fleet := startDamagedFleet(t, 4)
	fleet.register(t, "zk", "app-1", "app-2", "app-3")

	zk := pooledService{damagedFleet: fleet, name: "zk"}
	script := zk.readCall(t, "-id=deploy-57", "-id=zk", "v2", damagedRebootDeadline)
	members := []string{"app-1", "app-2", "app-4"}
	restarts := newMixedFleet(t, fleet.cluster, "zk", []fleetService{{name: "zk", nodes: members, needs: 2}})

	fleet.kill(t, "app-3")
	const advice = "but first replace a member of a quorum or a pair, under another name, " +
		"and wait until the service runs there"
	output := zk.restartAll(t, restarts, script).check(t, 3, "2 of 3 nodes of zk healthy", advice)
	restarts.starts.checkStartedOnceOn(t)

	fleet.register(t, "zk", "app-4")
	fleet.removeAsAdvised(t, output, "app-3")

	zk.restartAll(t, restarts, script).check(t, 0)
	restarts.starts.checkStartedOnceOn(t, members...)
}
