//go:build long

package integration

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"
)

// The test follows "Roles", and the rollback in "Reboot the machines", in the guide to rolling deploys.
func TestRebootsAndTheirRollbacksSparePrimariesAndQuorums(t *testing.T) {
	needsConsul(t)
	fleet := startDamagedFleet(t, 6)

	// These run one after another, because a rollout watches all services of its nodes.
	t.Run("the recipe for roles never takes the primary", fleet.testRoles)
	t.Run("a rollback spares the partners of a node that stays away", fleet.testRollbackWithoutNode)
	t.Run("the advice to retry says to get a node back", fleet.testRetryWithoutNode)
}

// readRollbackRecipe returns the guide's rollback of a reboot, as a script for a [recipeShell].
func readRollbackRecipe(t *testing.T, deadline time.Duration) string {
	return readRecipe(t, "undo-12", "/opt/patch/undo && ", damagedHealthyTime, deadline)
}

func (d damagedFleet) testRoles(t *testing.T) {
	d.register(t, "web", "app-1", "app-2", "app-3")
	db := d.newDatabase(t, "app-4", "app-5", "app-6")
	services := []fleetService{
		{name: "web", nodes: []string{"app-1", "app-2", "app-3"}, needs: 2},
		{name: "db", nodes: db.nodes, needs: 2},
	}
	all := []string{"app-1", "app-2", "app-3", "app-4", "app-5", "app-6"}

	plain := readRecipe(t, "reboot-12", "", damagedHealthyTime, patchDeadline)
	const seeRoles = `: if a check shows a role, see "Roles"`
	d.newPatchOf(t, plain).call(t, "-dry-run").check(t, 3, "service db-primary can't spare app-4", seeRoles)

	reboot := newMixedFleet(t, d.cluster, "reboot-13", services)
	script := readRecipe(t, reboot.id, "", damagedHealthyTime, damagedRebootDeadline)
	db.followRecipe(t, reboot, script, "app-5")
	reboot.starts.checkStartedOnceOn(t, all...)

	// The reboot did not watch db-primary on app-5, which was a replica at its turn.
	plain = replaceOnce(t, readRollbackRecipe(t, patchDeadline),
		"-id=undo-12 -rollback-of=reboot-12", "-id=plain-undo-13 -rollback-of=reboot-13")
	held := d.newPatchOf(t, plain)
	held.call(t).check(t, 3, "service db-primary can't spare app-5")
	held.starts.checkStartedOnceOn(t, "app-1", "app-2", "app-3")

	// "A rollback goes likewise, with the roles as they are then."
	undo := newMixedFleet(t, d.cluster, "undo-13", services)
	script = replaceOnce(t, script, "-id=reboot-13", "-id=undo-13 -rollback-of=reboot-13")
	script = replaceOnce(t, script, " -node='^app-'", "")
	script = replaceOnce(t, script, "-nodes=app-4 ", "-nodes=app-5 ")
	script = replaceOnce(t, script, "-nodes=app-5,app-6 ", "-nodes=app-4,app-6 ")
	db.followRecipe(t, undo, script, "app-4")
	undo.starts.checkStartedOnceOn(t, all...)
}

// A database has one primary. Each of its nodes has the services db-primary and db-replica, of which only
// the one for the node's role passes.
type database struct {
	fleet damagedFleet
	nodes []string

	primaryFile string // has the name of the primary, for the commands on the nodes
}

// newDatabase registers a database, whose first node is the primary.
func (d damagedFleet) newDatabase(t *testing.T, nodes ...string) database {
	d.register(t, "db-primary", nodes...)
	d.register(t, "db-replica", nodes...)

	db := database{fleet: d, nodes: nodes, primaryFile: filepath.Join(t.TempDir(), "primary")}
	db.promote(t, nodes[0])
	return db
}

// promote makes a node the primary, and waits until Consul's checks show the new roles.
func (db database) promote(t *testing.T, primary string) {
	if err := os.WriteFile(db.primaryFile, []byte(primary), 0o600); err != nil {
		t.Fatal(err)
	}

	for _, node := range db.nodes {
		role, otherRole := "db-replica", "db-primary"
		if node == primary {
			role, otherRole = otherRole, role
		}
		db.fleet.crash(t, otherRole, node)
		db.fleet.repair(t, role, node)
	}
}

// followRecipe runs a script like the one in "Roles", which must succeed. Its switch_over promotes the
// successor. The command fails on a node that is the primary when the command starts there.
func (db database) followRecipe(t *testing.T, fleet *mixedFleet, script, successor string) {
	// switch_over creates this file, and returns when the test has moved the role and removed the file.
	request := filepath.Join(t.TempDir(), "switch-over")
	const switchOver = "switch_over() { : >'%[1]s'; while [ -e '%[1]s' ]; do sleep 0.1; done; }\n"
	script = fmt.Sprintf(switchOver, request) + script

	const command = `primary=$(cat '%s') || exit; %s; [ "$NODE" != "$primary" ]`
	wait := db.fleet.shell.start(t, script, fmt.Sprintf(command, db.primaryFile, fleet.command()))
	ended := wait.ended()

	// The replicas go first, one at a time.
	for range len(db.nodes) - 1 {
		fleet.takeBatchDown(t, ended)
		fleet.bringBack(t)
	}
	waitUntil(t, "the recipe calls switch_over", func() bool {
		select {
		case <-ended:
			t.Fatal("the recipe has ended before the switchover")
		default:
		}
		_, err := os.Stat(request)
		return err == nil
	})
	if slices.Contains(fleet.pending, successor) {
		t.Errorf("%s becomes the primary before its reboot, want that afterwards", successor)
	}

	db.promote(t, successor)
	if err := os.Remove(request); err != nil {
		t.Fatal(err)
	}
	fleet.rebootAll(t, wait)
	wait.check(t, 0)
}

// app-2 leaves the cluster as it reboots. Without it, the catalog shows zk as an intact pair.
func (d damagedFleet) testRollbackWithoutNode(t *testing.T) {
	zk := fleetService{name: "zk", nodes: []string{"app-1", "app-2", "app-3"}, needs: 2}
	d.register(t, zk.name, zk.nodes...)

	reboot := newMixedFleet(t, d.cluster, "reboot-12", []fleetService{zk})
	undo := newMixedFleet(t, d.cluster, "undo-12", []fleetService{zk}) // while all agents are running

	script := readRecipe(t, reboot.id, "", damagedHealthyTime, damagedRebootDeadline)
	wait := d.shell.start(t, script, reboot.command())
	reboot.takeBatchDown(t, wait.ended())
	reboot.bringBack(t)
	reboot.takeBatchDown(t, wait.ended())
	d.leave(t, "app-2")
	wait.check(t, 2, "app-2: unhealthy", "Before you use a new ID, get app-2 back")
	reboot.starts.checkStartedOnceOn(t, "app-1", "app-2")

	rollBack := func(flags ...string) recipeWait {
		script := withFlags(t, readRollbackRecipe(t, damagedRebootDeadline), flags...)
		wait := d.shell.start(t, script, undo.command())
		undo.rebootAll(t, wait)
		return wait
	}
	output := rollBack().check(t, 3, "zk can't spare app-1", "get app-2 back")
	if strings.Contains(output, "force-leave") {
		t.Error("the halt advises force-leave, want no such advice for a node that has left")
	}
	rollBack("-exclude=app-2").check(t, 3, "zk can't spare app-1")
	undo.starts.checkStartedOnceOn(t)

	d.restart(t, "app-2", zk.name)
	rollBack().check(t, 0)
	undo.starts.checkStartedOnceOn(t, "app-1", "app-2")
}

// retryAdvice captures the flag for the ID of a retry, and the condition that follows it, if any.
var retryAdvice = regexp.MustCompile(`To retry .*repeat the command with (-id=[\w-]+)(.*)`)

// The command fails on app-1, and the node then leaves the cluster.
func (d damagedFleet) testRetryWithoutNode(t *testing.T) {
	d.register(t, "db", "app-1", "app-2")
	p := d.newPatch(t, "gone", "^app-[1-2]$")
	p.failsOn = "app-1"

	output := p.call(t).check(t, 2)
	if condition := findAdvice(t, output, retryAdvice)[1]; condition != "" {
		t.Errorf("the advice to retry ends with %q, want no condition while app-1 is there", condition)
	}

	d.leave(t, "app-1")
	advice := findAdvice(t, p.call(t).check(t, 2), retryAdvice)
	newID, condition := advice[0], advice[1]
	if want := "but first get app-1 back"; !strings.Contains(condition, want) {
		t.Errorf("the advice to retry ends with %q, want %q", condition, want)
	}
	p.starts.checkStartedOnceOn(t, "app-1")

	d.restart(t, "app-1", "db")
	retry := d.newPatchOf(t, replaceOnce(t, p.script, "-id=gone", newID))
	retry.call(t).check(t, 0)
	retry.starts.checkStartedOnceOn(t, "app-1", "app-2")
}
