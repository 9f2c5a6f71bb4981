//go:build long

package integration

import (
	"strings"
	"testing"

	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

const everydayPage = "docs/everyday.md"

// The calls of this test name their service, and give no tag.
func TestAdviceKeepsAQuorumOfThree(t *testing.T) {
	needsConsul(t)
	fleet := startDamagedFleet(t, 4)

	t.Run("the majority as a number outlasts a member that has left", fleet.testMajorityAsANumber)

	// This is last, because it leaves an agent dead.
	t.Run("a dead member is replaced before it is removed", fleet.testReplacedMember)
}

// readQuorumCall returns the call with this ID from "Restart a few nodes at a time" in the everyday guide,
// with the flags that the section advises for a quorum of three.
func readQuorumCall(t *testing.T, id, service, command string) string {
	const batches, floor = "-batches=1", "-min-available=2"
	for _, flag := range []string{batches, floor} {
		if !strings.Contains(testutil.ReadDoc(t, everydayPage), "`"+flag+"`") {
			t.Fatalf("%s does not advise %s", everydayPage, flag)
		}
	}

	script := testutil.DocBlock(t, everydayPage, "-id="+id)
	script = replaceOnce(t, script, "-service-name=web", "-service-name="+service)
	script = replaceOnce(t, script, "-batches=1,50%", batches+" "+floor)
	script = replaceOnce(t, script, "-min-healthy-time=30s", "-min-healthy-time="+damagedHealthyTime.String())
	return replaceOnce(t, script, command, recipeCommand)
}

// Once app-3 has left, the catalog shows etcd as an intact pair, of which a floor of 50% would spare one.
func (d damagedFleet) testMajorityAsANumber(t *testing.T) {
	etcd := fleetService{name: "etcd", nodes: []string{"app-1", "app-2", "app-3"}, needs: 2}
	d.register(t, etcd.name, etcd.nodes...)
	restart := readQuorumCall(t, "restart-7", etcd.name, "'/opt/web/restart v2'")
	rollback := readQuorumCall(t, "undo-7", etcd.name, "'/opt/web/restart v1'")

	checkWaitsForMember := func(id, script string) {
		fleet := newMixedFleet(t, d.cluster, id, []fleetService{etcd})
		call := func() recipeWait {
			wait := d.shell.start(t, script, fleet.command())
			fleet.rebootAll(t, wait)
			return wait
		}

		d.leave(t, "app-3")
		call().check(t, 3, "halted")
		fleet.starts.checkStartedOnceOn(t)

		d.restart(t, "app-3", etcd.name)
		call().check(t, 0)
		fleet.starts.checkStartedOnceOn(t, etcd.nodes...)
	}
	checkWaitsForMember("restart-7", restart)
	checkWaitsForMember("undo-7", rollback)
}

// The test follows the advice of a halt, and "Remove a machine" in the guide to rolling deploys.
func (d damagedFleet) testReplacedMember(t *testing.T) {
	d.register(t, "zk", "app-1", "app-2", "app-3")

	zk := pooledService{damagedFleet: d, name: "zk"}
	script := zk.readCall(t, "-id=deploy-57", "-id=zk", "v2", damagedRebootDeadline)
	members := []string{"app-1", "app-2", "app-4"}
	restarts := newMixedFleet(t, d.cluster, "zk", []fleetService{{name: "zk", nodes: members, needs: 2}})

	d.kill(t, "app-3")
	const advice = "but first replace a member of a quorum or a pair, under another name, " +
		"and wait until the service runs there"
	output := zk.restartAll(t, restarts, script).check(t, 3, "2 of 3 nodes of zk healthy", advice)
	restarts.starts.checkStartedOnceOn(t)

	d.register(t, "zk", "app-4")
	d.removeAsAdvised(t, output, "app-3")

	zk.restartAll(t, restarts, script).check(t, 0)
	restarts.starts.checkStartedOnceOn(t, members...)
}
