//go:build long

package integration

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec/internal/testsupport/devcluster"
)

const (
	// damagedHealthyTime can be short, because a command exits only once the catalog shows its effect.
	damagedHealthyTime = 500 * time.Millisecond

	// damagedRebootDeadline leaves a busy machine time to end a reboot. A halt takes that long too.
	damagedRebootDeadline = 20 * time.Second

	// patchDeadline can be short, because no test repairs a node during a wait of a patch.
	patchDeadline = 2 * time.Second
)

// The test follows "Reboot the machines", "Held nodes" and "Roll back" in the guide to rolling deploys,
// and the advice that consul-exec prints.
func TestRecipesAndAdviceProtectADamagedFleet(t *testing.T) {
	needsConsul(t)
	fleet := startDamagedFleet(t, 5)

	// These run one after another, because a rollout watches all services of its nodes.
	t.Run("deregistering a stale instance frees its partner", fleet.testStaleInstance)
	t.Run("excluding a failed node that serves frees its partner", fleet.testFailedNodeThatServes)
	t.Run("the advice takes only the held nodes", fleet.testTakingHeldNodes)
	t.Run("the advice takes no node of an unnamed service", fleet.testUnnamedHold)
	t.Run("the advice to exclude a node restores the floors", fleet.testExcludingWithoutFloors)
	t.Run("the advice starts the node that the command repairs", fleet.testNamingFirst)
	t.Run("the call after the held nodes needs a selector", fleet.testCallWithoutSelector)
	t.Run("the advice rolls back an excluded node", fleet.testRollbackOfExcludedNode)
	t.Run("a rollback continues without a node on which it halts", fleet.testRollbackPastBrokenNode)
	t.Run("services that die late halt a patch", fleet.testLateDeaths)
	t.Run("a rollback fails if it repairs nothing", fleet.testUselessRollback)
	t.Run("a rollback counts a node whose service deregistered", fleet.testRollbackAfterDeregistration)
	t.Run("a halt hides the secrets in a check's URL", fleet.testSecretsOfACheck)

	// These are last, because they can leave an agent dead.
	t.Run("a reboot spares the partner of a dead machine", fleet.testDeadMachine)
	t.Run("removing a dead machine frees its partner", fleet.testRemovedMachine)
}

// A damagedFleet has the server ops-1, and the nodes app-1, app-2 and so on, on which each test registers
// its own services.
type damagedFleet struct {
	cluster *devcluster.Cluster
	shell   recipeShell
}

func startDamagedFleet(t *testing.T, numApps int) damagedFleet {
	nodes := []devcluster.Node{{Name: "ops-1", Server: true}}
	for i := range numApps {
		nodes = append(nodes, devcluster.Node{Name: fmt.Sprintf("app-%d", i+1)})
	}
	for i := range nodes {
		nodes[i].Env = []string{"NODE=" + nodes[i].Name}
		nodes[i].Config = fleetCheckConfig
	}

	cluster := devcluster.Start(t, devcluster.Config{Nodes: nodes, Open: true})
	return damagedFleet{cluster: cluster, shell: newRecipeShell(t, cluster.Address("ops-1"))}
}

func (d damagedFleet) testDeadMachine(t *testing.T) {
	d.register(t, "web", "app-1", "app-2", "app-3")
	d.register(t, "db", "app-4", "app-5")
	web := fleetService{name: "web", nodes: []string{"app-1", "app-2", "app-3"}, needs: 2}
	db := fleetService{name: "db", nodes: []string{"app-4"}, needs: 1}
	fleet := newMixedFleet(t, d.cluster, "reboot-12", []fleetService{web, db})
	script := readRebootRecipe(t, fleet.id, "-node='^app-'", damagedHealthyTime, damagedRebootDeadline)

	d.kill(t, "app-5")

	const hold = "service db can't spare app-4, because it serves on only 1 of 2 nodes (down on app-5)"
	d.shell.start(t, withFlags(t, script, "-dry-run"), fleet.command()).check(t, 3, hold)
	wait := d.shell.start(t, script, fleet.command())
	fleet.rebootAll(t, wait)
	wait.check(t, 3, hold, "repair what is out")
	fleet.starts.checkStartedOnceOn(t, "app-1", "app-2", "app-3")

	d.restart(t, "app-5", "db")
	db.nodes = append(db.nodes, "app-5")
	fleet.services = []fleetService{web, db}

	wait = d.shell.start(t, script, fleet.command())
	fleet.rebootAll(t, wait)
	wait.check(t, 0)
	fleet.starts.checkStartedOnceOn(t, "app-1", "app-2", "app-3", "app-4", "app-5")
}

// The stale instance is on a node that the patch does not select.
func (d damagedFleet) testStaleInstance(t *testing.T) {
	d.register(t, "db", "app-1", "app-5")
	d.crash(t, "db", "app-5")
	p := d.newPatch(t, "stale", "^app-[1-2]$")

	const advice = "if an instance is gone permanently (app-5), deregister it, " +
		"but first replace a member of a quorum or a pair, and wait until the service runs there"
	p.call(t).check(t, 3, "db can't spare app-1", "(critical on app-5)", advice)
	p.starts.checkStartedOnceOn(t, "app-2")

	d.deregister(t, "db", "app-5")
	p.call(t).check(t, 0)
	p.starts.checkStartedOnceOn(t, "app-1", "app-2")
}

func (d damagedFleet) testFailedNodeThatServes(t *testing.T) {
	d.register(t, "db", "app-1", "app-2")
	p := d.newPatch(t, "failed", "^app-[1-2]$")
	p.failsOn = "app-1"

	const advice = "if a failed node still serves, add it to -exclude"
	p.call(t, "-max-failures=2").check(t, 2, "db can't spare app-2", "(failed on app-1)", advice)
	p.starts.checkStartedOnceOn(t, "app-1")

	p.call(t, "-max-failures=2", "-exclude=app-1").check(t, 0)
	p.starts.checkStartedOnceOn(t, "app-1", "app-2")
}

// excludeAdvice captures the flag that excludes an unhealthy node.
var excludeAdvice = regexp.MustCompile(`(-exclude=[\w-]+)`)

func (d damagedFleet) testRollbackOfExcludedNode(t *testing.T) {
	d.register(t, "db", "app-1", "app-2")
	p := d.newPatch(t, "excluded", "^app-[1-2]$")
	p.effect = func(node string) { d.crash(t, "db", node) }

	output := p.call(t).check(t, 2, "app-1: unhealthy")
	p.script = withFlags(t, p.script, findAdvice(t, output, excludeAdvice)...)

	// The service stays out on the excluded node, and so holds its partner.
	output = p.call(t).check(t, 3, "db can't spare app-2", "remove the -exclude of app-1")
	p.starts.checkStartedOnceOn(t, "app-1")

	undo := p.rollback(t, output)
	undo.script = replaceOnce(t, undo.script, "-exclude=app-1", "")
	undo.effect = func(node string) { d.repair(t, "db", node) }
	undo.call(t).check(t, 0)
	undo.starts.checkStartedOnceOn(t, "app-1")
}

func (d damagedFleet) testRollbackPastBrokenNode(t *testing.T) {
	d.register(t, "mail", "app-2")
	p := d.newPatch(t, "broken", "^app-[1-2]$")
	p.effect = func(node string) {
		if node == "app-2" {
			d.crash(t, "mail", node)
		}
	}
	output := p.call(t).check(t, 2, "app-2: unhealthy")

	undo := p.rollback(t, output)
	output = undo.call(t).check(t, 2, "app-2: unhealthy")
	undo.starts.checkStartedOnceOn(t, "app-2")

	undo.call(t, findAdvice(t, output, excludeAdvice)...).check(t, 0, "this call leaves out app-2")
	undo.starts.checkStartedOnceOn(t, "app-1", "app-2")
}

func (d damagedFleet) testLateDeaths(t *testing.T) {
	d.register(t, "web", "app-1", "app-2", "app-3", "app-4", "app-5")
	p := d.newPatch(t, "late", "^app-")

	// The service dies when the next node starts, and thus after its own node has passed the wait.
	previous := ""
	p.effect = func(node string) {
		if previous != "" {
			d.crash(t, "web", previous)
		}
		previous = node
	}
	output := p.call(t).check(t, 2, "2 failed: app-[1-2] (unhealthy)")
	p.starts.checkStartedOnceOn(t, "app-1", "app-2", "app-3")

	p.call(t).check(t, 2, "2 failed: app-[1-2] (unhealthy)")
	p.starts.checkStartedOnceOn(t, "app-1", "app-2", "app-3")

	undo := p.rollback(t, output)
	undo.effect = func(node string) { d.repair(t, "web", node) }
	undo.call(t).check(t, 0)
	undo.starts.checkStartedOnceOn(t, "app-1", "app-2", "app-3")
}

// The service dies after the patch has succeeded, so only the patch's baselines know that it should serve.
func (d damagedFleet) testUselessRollback(t *testing.T) {
	d.register(t, "web", "app-1", "app-2")
	p := d.newPatch(t, "useless", "^app-[1-2]$")
	p.call(t).check(t, 0)
	d.crash(t, "web", "app-1")
	d.crash(t, "web", "app-2")

	undo := d.newPatchOf(t, replaceOnce(t, p.script, "-id=useless", "-id=undo -rollback-of=useless"))
	undo.call(t).check(t, 2, "2 failed: app-[1-2] (unhealthy)")
	undo.starts.checkStartedOnceOn(t, "app-1", "app-2")
}

// register registers a passing service on the nodes, until the test ends.
func (d damagedFleet) register(t *testing.T, service string, nodes ...string) {
	d.registerWithTags(t, service, nil, nodes...)
}

func (d damagedFleet) registerWithTags(t *testing.T, service string, tags []string, nodes ...string) {
	for _, node := range nodes {
		instance := &api.AgentServiceRegistration{Name: service, Tags: tags, Check: ttlCheck(node)}
		if err := d.cluster.Client(node).Agent().ServiceRegister(instance); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { d.deregister(t, service, node) })
		d.repair(t, service, node)
	}
}

// deregister removes a service from a node, unless the service or the node is gone already.
func (d damagedFleet) deregister(t *testing.T, service, node string) {
	isGone := func() bool {
		entry, _, err := d.cluster.Client("ops-1").Catalog().Node(node, nil)
		return err == nil && (entry == nil || entry.Services[service] == nil)
	}
	if isGone() {
		return
	}

	if err := d.cluster.Client(node).Agent().ServiceDeregister(service); err != nil {
		t.Fatal(err)
	}
	waitUntil(t, service+" is gone from "+node, isGone)
}

func (d damagedFleet) crash(t *testing.T, service, node string) {
	setTTLCheck(t, d.cluster, node, "service:"+service, api.HealthCritical)
}

func (d damagedFleet) repair(t *testing.T, service, node string) {
	setTTLCheck(t, d.cluster, node, "service:"+service, api.HealthPassing)
}

// kill kills a node's agent, and waits until the catalog shows that.
func (d damagedFleet) kill(t *testing.T, node string) {
	if err := d.cluster.Kill(node); err != nil {
		t.Fatal(err)
	}
	waitForCheckStatus(t, d.cluster.Client("ops-1"), node, serfHealth, api.HealthCritical)
}

// leave lets a node's agent leave the cluster, as in a shutdown, and waits until the catalog lacks the node.
func (d damagedFleet) leave(t *testing.T, node string) {
	if err := d.cluster.Stop(node); err != nil {
		t.Fatal(err)
	}
}

// restart starts a node's agent again, and waits until the node and its service are healthy.
func (d damagedFleet) restart(t *testing.T, node, service string) {
	if err := d.cluster.Restart(node); err != nil {
		t.Fatal(err)
	}
	waitForCheckStatus(t, d.cluster.Client("ops-1"), node, serfHealth, api.HealthPassing)
	setTTLCheck(t, d.cluster, node, fleetCheck, api.HealthPassing)
	d.repair(t, service, node)
}

// A fleetPatch is a run with the flags of the guide's reboot, whose command takes no node down.
type fleetPatch struct {
	fleet  damagedFleet
	script string

	effect  func(node string) // is called once for each node, while its command runs
	failsOn string            // the node on which the command fails, or empty

	starts  startLog
	doneDir string // has a file for each node on which the effect is complete, which lets the command exit
}

// newPatch returns a patch of the nodes that match a pattern.
func (d damagedFleet) newPatch(t *testing.T, id, pattern string) *fleetPatch {
	return d.newPatchOf(t, readPatchRecipe(t, id, "-node='"+pattern+"'", patchDeadline))
}

// readPatchRecipe returns the guide's reboot with another ID. id also names its deploy group, so that
// the run does not begin with the nodes that other tests left unhealthy.
func readPatchRecipe(t *testing.T, id, selector string, deadline time.Duration) string {
	script := readRebootRecipe(t, "reboot-12", selector, damagedHealthyTime, deadline)
	script = replaceOnce(t, script, "-id=reboot-12", "-id="+id)
	return replaceOnce(t, script, "-deploy-group=reboot", "-deploy-group="+id)
}

func (d damagedFleet) newPatchOf(t *testing.T, script string) *fleetPatch {
	return &fleetPatch{
		fleet:   d,
		script:  script,
		effect:  func(string) {},
		starts:  startLog(t.TempDir()),
		doneDir: t.TempDir(),
	}
}

// rollbackAdvice captures the flags that a rollback drops, and those that it adds.
var rollbackAdvice = regexp.MustCompile(`and replace (.+?) with (-id=\S+ -rollback-of=[\w-]+)`)

// rollback returns the rollback that the output of a call advises.
func (p *fleetPatch) rollback(t *testing.T, output string) *fleetPatch {
	advice := findAdvice(t, output, rollbackAdvice)

	script := p.script
	for flag := range strings.SplitSeq(advice[0], ", ") {
		script = regexp.MustCompile(" "+flag+`=\S+`).ReplaceAllString(script, "")
	}
	return p.fleet.newPatchOf(t, withFlags(t, script, advice[1]))
}

// call makes one call with further flags, and returns when that call has ended.
func (p *fleetPatch) call(t *testing.T, flags ...string) recipeWait {
	const format = `until [ -e '%s'/"$NODE" ]; do sleep 0.1; done; [ "$NODE" != '%s' ]`
	command := p.starts.command(fmt.Sprintf(format, p.doneDir, p.failsOn))
	wait := p.fleet.shell.start(t, withFlags(t, p.script, flags...), command)

	ended := wait.ended()
	waitUntil(t, "the call has ended", func() bool {
		for _, node := range p.fleet.cluster.Nodes() {
			p.applyIfStarted(t, node)
		}

		select {
		case <-ended:
			return true
		default:
			return false
		}
	})
	return wait
}

func (p *fleetPatch) applyIfStarted(t *testing.T, node string) {
	done := filepath.Join(p.doneDir, node)
	if _, err := os.Stat(done); err == nil || countStarts(t, p.starts.file(node)) == 0 {
		return
	}

	p.effect(node)
	if err := os.WriteFile(done, nil, 0o600); err != nil {
		t.Fatal(err)
	}
}

// withFlags adds flags to the call in a recipe.
func withFlags(t *testing.T, script string, flags ...string) string {
	return replaceOnce(t, script, recipeCommand, strings.Join(flags, " ")+" "+recipeCommand)
}

// findAdvice returns what the groups of a pattern capture in the output of a call.
func findAdvice(t *testing.T, output string, pattern *regexp.Regexp) []string {
	t.Helper()

	match := pattern.FindStringSubmatch(output)
	if match == nil {
		t.Fatalf("the call has printed no advice that matches %q", pattern)
	}
	return match[1:]
}
