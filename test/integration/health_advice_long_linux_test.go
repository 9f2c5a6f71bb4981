//go:build long

package integration

// These parts of TestRecipesAndAdviceProtectADamagedFleet take their next step from what a halt at a
// floor, or a refusal, has printed.

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"testing"

	"github.com/consulexec/consulexec/internal/testsupport/devcluster"
)

// guideSizes is the flag for the sizes in the guide's reboots.
const guideSizes = "-batches=1,10%"

// heldNodesAdvice captures the flags that take the held nodes: their names, the sizes, and the floor.
var heldNodesAdvice = regexp.MustCompile(`take just the held nodes with (\S+)` +
	`(?: as the only list of nodes)?, (\S+) in place of the run's sizes, and (\S+)`)

// Neither the call that takes the held nodes nor a later one may lift the floors of other nodes. The held
// nodes are also two members of etcd, which is intact, and which the run's sizes would take together.
func (d damagedFleet) testTakingHeldNodes(t *testing.T) {
	d.register(t, "db", "app-1", "app-2", "app-5")
	d.register(t, "etcd", "app-1", "app-2", "app-3")
	d.register(t, "zk", "app-3", "app-4", "app-5")
	d.crash(t, "db", "app-5")
	d.crash(t, "zk", "app-5")
	etcd := fleetService{name: "etcd", nodes: []string{"app-1", "app-2", "app-3"}, needs: 2}
	fleet := newMixedFleet(t, d.cluster, "held", []fleetService{etcd})

	const sizes = "-batches=2"
	script := readPatchRecipe(t, fleet.id, "-node='^app-[1-2]$'", damagedRebootDeadline)
	script = replaceOnce(t, script, guideSizes, sizes)
	call := func(script string) recipeWait {
		wait := d.shell.start(t, script, fleet.command())
		fleet.rebootAll(t, wait)
		return wait
	}

	output := call(script).check(t, 3, "db can't spare app-1, app-2")
	fleet.starts.checkStartedOnceOn(t)
	advice := findAdvice(t, output, heldNodesAdvice)
	names, advisedSizes, noFloor := advice[0], advice[1], advice[2]

	// The wider selection shows that the advice itself confines the call.
	script = replaceOnce(t, script, "^app-[1-2]$", "^app-[1-4]$")
	withoutFloors := withFlags(t, script, names, noFloor)
	call(withFlags(t, withoutFloors, "-dry-run")).check(t, 0, "batch 1 (2): app-[1-2]")
	call(replaceOnce(t, withoutFloors, sizes, advisedSizes)).check(t, 0)
	fleet.starts.checkStartedOnceOn(t, "app-1", "app-2")

	call(script).check(t, 3, "zk can't spare app-3, app-4")
	fleet.starts.checkStartedOnceOn(t, "app-1", "app-2")
}

// A halt names five services, or all that hold its first node. Here, those are the six of app-1.
func (d damagedFleet) testUnnamedHold(t *testing.T) {
	for _, service := range []string{"a", "b", "c", "d", "e", "f"} {
		d.register(t, service, "app-1", "app-5")
		d.crash(t, service, "app-5")
	}
	d.register(t, "db", "app-2", "app-5")
	d.crash(t, "db", "app-5")
	p := d.newPatch(t, "unnamed", "^app-[1-2]$")

	output := p.call(t).check(t, 3, "service f can't spare app-1", "and 1 more")
	p.takeHeld(t, output).check(t, 0)
	p.starts.checkStartedOnceOn(t, "app-1")

	p.call(t).check(t, 3, "service db can't spare app-2")
	p.starts.checkStartedOnceOn(t, "app-1")
}

// originalCommandAdvice captures the flag that excludes an unhealthy node after a call without floors.
var originalCommandAdvice = regexp.MustCompile(
	`repeat the run's original command, without this call's -nodes and -min-available=0, and with (\S+)`)

// The call that takes the held nodes breaks the first. A repeat without that one would take the last copy.
func (d damagedFleet) testExcludingWithoutFloors(t *testing.T) {
	d.register(t, "db", "app-1", "app-2", "app-5")
	d.crash(t, "db", "app-5")
	p := d.newPatch(t, "last-copy", "^app-[1-3]$")
	p.effect = func(node string) {
		if node == "app-1" {
			d.crash(t, "db", node)
		}
	}

	output := p.call(t).check(t, 3, "db can't spare app-1, app-2")
	output = p.takeHeld(t, output).check(t, 2, "app-1: unhealthy")
	p.call(t, findAdvice(t, output, originalCommandAdvice)...).check(t, 3, "db can't spare app-2")
	p.starts.checkStartedOnceOn(t, "app-1", "app-3")
}

// takeHeld makes the call that the output advises for the held nodes. Later calls have the original flags.
func (p *fleetPatch) takeHeld(t *testing.T, output string) recipeWait {
	advice := findAdvice(t, output, heldNodesAdvice)
	names, advisedSizes, noFloor := advice[0], advice[1], advice[2]

	held := *p
	held.script = replaceOnce(t, p.script, guideSizes, advisedSizes)
	return held.call(t, names, noFloor)
}

// nameFirstAdvice captures the flag that starts a broken node ahead of the held ones.
var nameFirstAdvice = regexp.MustCompile(`name \S+ first, with (\S+) before the other lists of nodes`)

func (d damagedFleet) testNamingFirst(t *testing.T) {
	d.register(t, "zk", "app-1", "app-2", "app-3")
	d.crash(t, "zk", "app-3")

	file := filepath.Join(t.TempDir(), "retry.txt")
	if err := os.WriteFile(file, []byte("app-1\napp-2\napp-3\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	list := "-nodes-file='" + file + "'"
	p := d.newPatchOf(t, readPatchRecipe(t, "ordered", list, patchDeadline))

	var order []string
	p.effect = func(node string) {
		order = append(order, node)
		d.repair(t, "zk", node)
	}

	output := p.call(t).check(t, 3, "zk can't spare app-1")
	first := findAdvice(t, output, nameFirstAdvice)[0]

	// After the file, the flag does not change the order.
	p.call(t, first).check(t, 3, "zk can't spare app-1")
	p.starts.checkStartedOnceOn(t)

	p.script = replaceOnce(t, p.script, list, first+" "+list)
	p.call(t).check(t, 0)
	p.starts.checkStartedOnceOn(t, "app-1", "app-2", "app-3")
	if want := []string{"app-3", "app-1", "app-2"}; !slices.Equal(order, want) {
		t.Errorf("the nodes have started in the order %q, want %q", order, want)
	}
}

// everyNodeAdvice captures the flag that selects all nodes.
var everyNodeAdvice = regexp.MustCompile(`give the original selection, or (\S+) for every node`)

// The first call halts before it starts a node, so the record does not keep its selection.
func (d damagedFleet) testCallWithoutSelector(t *testing.T) {
	d.register(t, "db", "app-1", "app-5")
	d.crash(t, "db", "app-5")

	const selection = "-nodes=app-1,app-2"
	withoutSelector := readPatchRecipe(t, "unselected", "", patchDeadline)
	p := d.newPatchOf(t, withoutSelector)

	output := p.call(t, selection).check(t, 3, "db can't spare app-1")
	p.starts.checkStartedOnceOn(t)
	advice := findAdvice(t, output, heldNodesAdvice)
	names, advisedSizes, noFloor := advice[0], advice[1], advice[2]

	p.script = replaceOnce(t, withoutSelector, guideSizes, advisedSizes)
	p.call(t, names, noFloor).check(t, 0)
	p.starts.checkStartedOnceOn(t, "app-1")

	p.script = withoutSelector
	p.call(t, noFloor).check(t, 1, "remove -min-available too")
	output = p.call(t).check(t, 1)
	p.starts.checkStartedOnceOn(t, "app-1")

	// The refusal offers two ways on.
	everyNode := findAdvice(t, output, everyNodeAdvice)[0]
	p.call(t, everyNode, "-dry-run").check(t, 0, "app-5", "ops-1")
	p.call(t, selection).check(t, 0)
	p.starts.checkStartedOnceOn(t, "app-1", "app-2")
}

// removalAdvice captures the arguments of the consul command that removes a node.
var removalAdvice = regexp.MustCompile(`remove it with "consul ([^"]+)"`)

// removeAsAdvised removes a dead machine with the command in the output of a call.
func (d damagedFleet) removeAsAdvised(t *testing.T, output, machine string) {
	consul, err := devcluster.Binary(t.Context())
	if err != nil {
		t.Fatal(err)
	}

	arguments := findAdvice(t, output, removalAdvice)[0]
	removal := recipeCommand + " " + replaceOnce(t, arguments, "NODE", machine) + "\n"
	d.shell.start(t, removal, consul).check(t, 0)
	waitUntil(t, machine+" is gone from the catalog", func() bool {
		entry, _, err := d.cluster.Client("ops-1").Catalog().Node(machine, nil)
		return err == nil && entry == nil
	})
}

func (d damagedFleet) testRemovedMachine(t *testing.T) {
	const machine = "app-5"
	d.register(t, "db", "app-4", machine)
	d.kill(t, machine)
	p := d.newPatch(t, "removed", "^app-[3-5]$")

	output := p.call(t).check(t, 3, "db can't spare app-4", "if a machine is gone permanently ("+machine+")")
	p.starts.checkStartedOnceOn(t, "app-3")

	d.removeAsAdvised(t, output, machine)
	p.call(t).check(t, 3, machine)
	p.starts.checkStartedOnceOn(t, "app-3", "app-4")

	// "Held nodes" says to exclude the machine too, because the run selected it.
	p.call(t, "-exclude="+machine).check(t, 0)
	p.starts.checkStartedOnceOn(t, "app-3", "app-4")
}
