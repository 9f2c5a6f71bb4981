//go:build long

package integration

import (
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

const (
	prodTag    = "-tag='^prod$'"
	stagingTag = "-tag='^staging$'"

	// prodHalt is the halt at the last node of the pool prod, up to its advice.
	prodHalt = `can't spare app-2, because no other node with the tag "^prod$" counts as healthy: `
)

// The test follows "Deploy by hand" and "Roll back" in the guide to rolling deploys, with a tag, and the
// advice that consul-exec prints. The pool staging alone meets the service's floor.
func TestDeploysByTagKeepTheirPools(t *testing.T) {
	needsConsul(t)
	fleet := startDamagedFleet(t, 5)

	// Each has a service, and thus a deploy group, of its own. They take the same nodes down, though.
	run := func(name, service string, test func(pooledService, *testing.T)) {
		t.Run(name, func(t *testing.T) { test(fleet.newPooledService(t, service), t) })
	}
	run("a rollback without a tag drains no pool", "stages", pooledService.testRollback)
	run("a rollback repairs a short pool first", "broken", pooledService.testRepairComesFirst)
	run("an excluded partner counts once it is repaired and included", "excluded", pooledService.testExcluded)
	run("a failed partner needs a retry", "failed", pooledService.testFailedPartner)
	run("the hints after a call without floors restore them", "lifted", pooledService.testLiftedFloors)
	run("a new node replaces a dead partner", "dead", pooledService.testDeadPartner)
	run("a rollback counts a partner that has left", "left", pooledService.testPartnerThatLeft)
}

// A pooledService has the tag prod on app-1 and app-2, and the tag staging on app-3 and app-4.
type pooledService struct {
	damagedFleet
	name string // is also the ID of its deploy
}

func (d damagedFleet) newPooledService(t *testing.T, name string) pooledService {
	d.registerWithTags(t, name, []string{"prod"}, "app-1", "app-2")
	d.registerWithTags(t, name, []string{"staging"}, "app-3", "app-4")
	return pooledService{damagedFleet: d, name: name}
}

// readCall returns the guide's call that has the flags guideIDs, as a script for a [recipeShell]. ids
// replaces those flags, and release is the argument that the guide gives to its script.
func (s pooledService) readCall(t *testing.T, guideIDs, ids, release string, deadline time.Duration) string {
	script := testutil.DocBlock(t, rollingPage, guideIDs+" -service-name=web")
	script = replaceOnce(t, script, guideIDs+" -service-name=web", ids+" -service-name="+s.name)
	script = replaceOnce(t, script, "-min-healthy-time=30s", "-min-healthy-time="+damagedHealthyTime.String())
	script = replaceOnce(t, script, "-healthy-deadline=30s", "-healthy-deadline="+deadline.String())
	return replaceOnce(t, script, "- "+release+" <deploy.sh", recipeCommand)
}

func (s pooledService) readDeploy(t *testing.T, tag string, deadline time.Duration) string {
	return withFlags(t, s.readCall(t, "-id=deploy-57", "-id="+s.name, "v2", deadline), tag)
}

func (s pooledService) readRollback(t *testing.T, deadline time.Duration) string {
	return s.readCall(t, "-id=undo-57 -rollback-of=deploy-57", "-id=undo-"+s.name+" -rollback-of="+s.name,
		"v1", deadline)
}

// newDeploy returns the guide's deploy, to the pool prod.
func (s pooledService) newDeploy(t *testing.T) *fleetPatch {
	return s.newPatchOf(t, s.readDeploy(t, prodTag, patchDeadline))
}

// newRestarts returns a fleet for the run with this ID, which fails the test if a batch drains a pool.
func (s pooledService) newRestarts(t *testing.T, id string) *mixedFleet {
	return newMixedFleet(t, s.cluster, id, []fleetService{
		{name: "prod", nodes: []string{"app-1", "app-2"}, needs: 1},
		{name: "staging", nodes: []string{"app-3", "app-4"}, needs: 1},
	})
}

// restartAll makes a call during which each node is down until the run waits for its batch.
func (s pooledService) restartAll(t *testing.T, fleet *mixedFleet, script string) recipeWait {
	wait := s.shell.start(t, script, fleet.command())
	fleet.rebootAll(t, wait)
	return wait
}

// The service's floor alone would let the rollback take one pool after the other.
func (s pooledService) testRollback(t *testing.T) {
	deploy := s.newDeploy(t)
	deploy.call(t).check(t, 0)
	deploy.starts.checkStartedOnceOn(t, "app-1", "app-2")
	deploy.script = s.readDeploy(t, stagingTag, patchDeadline)
	deploy.call(t).check(t, 0)

	undo := s.newRestarts(t, "undo-"+s.name)
	s.restartAll(t, undo, s.readRollback(t, damagedRebootDeadline)).check(t, 0)
	undo.starts.checkStartedOnceOn(t, "app-1", "app-2", "app-3", "app-4")
	if undo.mostDown != 2 {
		t.Errorf("at most %d nodes were down at once, want one of each pool", undo.mostDown)
	}
}

// app-5 is a third node of prod. The release passes the canary, and breaks the second node.
func (s pooledService) testRepairComesFirst(t *testing.T) {
	s.registerWithTags(t, s.name, []string{"prod"}, "app-5")
	prod := fleetService{name: "prod", nodes: []string{"app-1", "app-2", "app-5"}, needs: 2}
	undo := newMixedFleet(t, s.cluster, "undo-"+s.name, []fleetService{prod})

	deploy := s.newDeploy(t)
	deploy.effect = func(node string) {
		if node == "app-2" {
			setTTLCheck(t, s.cluster, node, fleetCheck, api.HealthCritical) // until its next restart
		}
	}
	deploy.call(t).check(t, 2, "app-2: unhealthy")

	s.restartAll(t, undo, s.readRollback(t, damagedRebootDeadline)).check(t, 0, "batch 1 of 2: app-2\n")
	undo.starts.checkStartedOnceOn(t, "app-1", "app-2")
}

func (s pooledService) testExcluded(t *testing.T) {
	p := s.newDeploy(t)
	p.effect = func(node string) {
		if node == "app-1" {
			s.crash(t, s.name, node)
		}
	}
	p.call(t).check(t, 2, "app-1: unhealthy")

	const advice = prodHalt + "repair and stop excluding app-1, or add a node with that tag"
	p.call(t, "-exclude=app-1").check(t, 3, advice)
	p.starts.checkStartedOnceOn(t, "app-1")

	s.repair(t, s.name, "app-1")
	p.call(t).check(t, 0)
	p.starts.checkStartedOnceOn(t, "app-1", "app-2")
}

// The command fails on app-1, whose checks keep passing.
func (s pooledService) testFailedPartner(t *testing.T) {
	p := s.newDeploy(t)
	p.script = withFlags(t, p.script, "-max-failures=2")
	p.failsOn = "app-1"

	const advice = "add a node with that tag, or retry under a new ID, because the command failed on app-1"
	output := p.call(t).check(t, 2, prodHalt+advice)
	p.starts.checkStartedOnceOn(t, "app-1")

	retry := s.newPatchOf(t, replaceOnce(t, p.script, "-id="+s.name, findAdvice(t, output, retryAdvice)[0]))
	retry.call(t).check(t, 0)
	retry.starts.checkStartedOnceOn(t, "app-1", "app-2")
}

// noFloorAdvice captures the flag that lets the last node of a pool start.
var noFloorAdvice = regexp.MustCompile(`if nothing needs that tag, give (\S+) for this call only`)

// restoreFloorAdvice matches the hints to retry and to roll back, if both say to restore the floor.
var restoreFloorAdvice = regexp.MustCompile(
	`To retry .*; restore the floor's value.*\n.*To roll back.*; restore the floor's value`)

func (s pooledService) testLiftedFloors(t *testing.T) {
	const floor = "-min-available=50%"
	p := s.newDeploy(t)
	p.script = withFlags(t, p.script, "-max-failures=2")
	p.failsOn = "app-1"

	// There is no offer while the service cannot spare the node either.
	p.effect = func(node string) {
		if node == "app-1" {
			s.crash(t, s.name, "app-3")
		}
	}
	if output := p.call(t).check(t, 2, prodHalt); noFloorAdvice.MatchString(output) {
		t.Error("the halt offers to lift the floors, want no such offer while both hold the node")
	}
	s.repair(t, s.name, "app-3")
	noFloor := findAdvice(t, p.call(t).check(t, 2, prodHalt), noFloorAdvice)[0]
	p.starts.checkStartedOnceOn(t, "app-1")

	p.script = replaceOnce(t, p.script, floor, noFloor)
	output := p.call(t).check(t, 2)
	p.starts.checkStartedOnceOn(t, "app-1", "app-2")
	findAdvice(t, output, restoreFloorAdvice)

	// The guide's sizes for a rollback show why.
	undo := p.rollback(t, output)
	undo.script = replaceOnce(t, undo.script, "-batches=1,10%,50%", "-batches=100%")
	undo.call(t, "-dry-run").check(t, 0, "batch 1 (2): app-[1-2]")
	undo.script = replaceOnce(t, undo.script, noFloor, floor)
	undo.call(t).check(t, 0, "batch 2")
	undo.starts.checkStartedOnceOn(t, "app-1", "app-2")
}

func (s pooledService) testDeadPartner(t *testing.T) {
	s.kill(t, "app-1")
	p := s.newDeploy(t)

	output := p.call(t).check(t, 3, prodHalt+"repair app-1, or add a node with that tag")
	p.starts.checkStartedOnceOn(t)
	if strings.Contains(output, "force-leave") {
		t.Error("the halt advises force-leave, want no advice that leaves a pool of one")
	}

	s.registerWithTags(t, s.name, []string{"prod"}, "app-5")
	p.call(t).check(t, 3, "app-1")
	p.starts.checkStartedOnceOn(t, "app-2", "app-5")

	s.restart(t, "app-1", s.name)
	p.call(t).check(t, 0)
	p.starts.checkStartedOnceOn(t, "app-1", "app-2", "app-5")
}

// app-1 leaves the cluster after the deploy. Without it, the catalog shows prod as a pool of one.
func (s pooledService) testPartnerThatLeft(t *testing.T) {
	s.newDeploy(t).call(t).check(t, 0)
	s.leave(t, "app-1")

	undo := s.newPatchOf(t, s.readRollback(t, patchDeadline))
	undo.call(t).check(t, 3, prodHalt)
	undo.call(t, "-exclude=app-1").check(t, 3, prodHalt)
	undo.starts.checkStartedOnceOn(t)

	s.restart(t, "app-1", s.name)
	undo.call(t).check(t, 0)
	undo.starts.checkStartedOnceOn(t, "app-1", "app-2")
}
