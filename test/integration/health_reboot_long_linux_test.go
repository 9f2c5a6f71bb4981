//go:build long

package integration

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/internal/testsupport/devcluster"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

const (
	// serfHealth is the check that fails when gossip no longer reaches an agent.
	serfHealth = "serfHealth"

	// rebootHealthyTime is longer than the five seconds that an agent takes to leave.
	rebootHealthyTime = 6 * time.Second
)

// Machines go down after their command has succeeded. A rollout continues only when they are back.
func TestRolloutsWaitForTheHealthOfTheirMachines(t *testing.T) {
	needsConsul(t)

	// Unlike a check that was registered through the API, this one passes again after a restart.
	const web = `service { name = "web", check { ttl = "24h", status = "passing" } }`

	nodes := []devcluster.Node{{Name: "ops-1", Server: true}, {Name: "db-1"}}
	for _, name := range guideWebNodes {
		nodes = append(nodes, devcluster.Node{Name: name, Config: web})
	}
	for i := range nodes {
		nodes[i].Env = []string{"NODE=" + nodes[i].Name}
	}
	cluster := devcluster.Start(t, devcluster.Config{Nodes: nodes, Open: true})

	var recipe sync.WaitGroup
	defer recipe.Wait()
	recipe.Go(func() {
		t.Run("the guide reboots one batch at a time", func(t *testing.T) { testRebootRecipe(t, cluster) })
	})

	// Meanwhile these run one after another, because they have the same canary.
	run := func(name string, test func(*testing.T, *rollout)) {
		t.Run(name, func(t *testing.T) { test(t, newRollout(t, cluster, "ops-1", "db-1", "ops-1")) })
	}
	run("the canary stays in maintenance", testNodeMaintenance)
	run("the canary reboots and returns", testCanaryReturns)
	run("the canary never returns", testCanaryNeverReturns)
}

// testRebootRecipe follows "Reboot the machines" in the guide to rolling deploys. The test plays the
// part of shutdown: during the wait, it lets the agent leave as systemd would, and starts it again.
func testRebootRecipe(t *testing.T, cluster *devcluster.Cluster) {
	client := cluster.Client("ops-1")
	waitUntil(t, "the catalog has the service", func() bool {
		instances, _, _ := client.Health().Service("web", "", true, nil)
		return len(instances) == len(guideWebNodes)
	})

	starts := startLog(t.TempDir())
	wait := startRebootRecipe(t, cluster.Address("ops-1"), starts.command("true"))

	// Restart waits for all agents, which may take longer than the next batch.
	var restarts sync.WaitGroup
	defer restarts.Wait()

	var bootedAt time.Time
	checkWaitedAfterBoot := func() {
		if waited := time.Since(bootedAt); waited < rebootHealthyTime {
			t.Errorf("the rollout has continued %v after a boot, want at least %v", waited, rebootHealthyTime)
		}
	}

	for i, node := range guideWebNodes {
		starts.waitForStart(t, node)
		checkWaitedAfterBoot()
		waitUntil(t, "the rollout waits for "+node, func() bool {
			status, err := consulexec.Status(t.Context(), "reboot-12", consulexec.WithClient(client))
			if err != nil || status.State != consulexec.RunWaitingForHealth {
				return false
			}
			counts := status.Counts
			return counts[consulexec.StateSucceeded] == i && counts[consulexec.StateUnverified] == 1
		})

		if err := cluster.Stop(node); err != nil {
			t.Fatal(err)
		}
		starts.checkStartedOnceOn(t, guideWebNodes[:i+1]...)

		bootedAt = time.Now()
		restarts.Go(func() {
			if err := cluster.Restart(node); err != nil {
				t.Error(err)
			}
		})
	}

	wait()
	checkWaitedAfterBoot()
	starts.checkStartedOnceOn(t, guideWebNodes...)
}

// startRebootRecipe starts the guide's call of consul-exec, with a shorter minimum time and another
// command. The function that it returns waits for the call, and checks that it has succeeded.
func startRebootRecipe(t *testing.T, address, command string) (wait func()) {
	// The nodes are this machine, so they must never get the guide's own command.
	const reboot = "/usr/sbin/shutdown -r +1"
	flags, found := strings.CutSuffix(testutil.DocBlock(t, rollingPage, "-id=reboot-12"),
		"'sudo -n "+reboot+"'\n")
	if !found || strings.Contains(flags, "shutdown") {
		t.Fatalf("want a recipe whose only command is %q, got:\n%s", reboot, flags)
	}
	testutil.DocBlock(t, rollingPage, "NOPASSWD: "+reboot+"\n") // sudo allows exactly that

	flags = strings.Replace(flags, "-min-healthy-time=2m", "-min-healthy-time="+rebootHealthyTime.String(), 1)

	bin := t.TempDir()
	build := exec.CommandContext(t.Context(), "go", "build", "-trimpath", "-ldflags=-s", "-o", bin, ".")
	build.Dir = filepath.Join(testutil.RepositoryRoot, "cmd", "consul-exec")
	if output, err := build.CombinedOutput(); err != nil {
		t.Fatalf("go build: %v\n%s", err, output)
	}

	var output strings.Builder
	call := exec.CommandContext(t.Context(), "sh", "-c", "exec "+flags+`"$0"`, command)
	call.Env = append(os.Environ(), "PATH="+bin+":"+os.Getenv("PATH"), "CONSUL_HTTP_ADDR="+address)
	call.Stdout = &output
	call.Stderr = &output
	if err := call.Start(); err != nil {
		t.Fatal(err)
	}

	wait = sync.OnceFunc(func() {
		if err := call.Wait(); err != nil {
			t.Errorf("the recipe has failed: %v. Its output:\n%s", err, &output)
		}
	})
	t.Cleanup(wait)
	return wait
}

func testNodeMaintenance(t *testing.T, r *rollout) {
	agent := r.cluster.Client(r.canary()).Agent()
	drain := r.onCanaryStart(func() {
		if err := agent.EnableNodeMaintenance("new disk"); err != nil {
			t.Error(err)
		}
		r.waitForCanary(t, api.NodeMaint, api.HealthCritical)
	})

	result := r.run(t, shortHealthyTime, failsAtOnce, drain)

	r.checkHaltedAtCanary(t, result, api.NodeMaint, api.HealthCritical, "new disk")

	// Another run leaves that node alone.
	next := newRollout(t, r.cluster, r.agent, r.nodes...)
	checkStates(t, next.run(t, time.Millisecond), "db-1: down, ops-1: exit 0")
	next.starts.checkStartedOnceOn(t, "ops-1")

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

	r.checkHaltedAtCanary(t, call(), serfHealth, api.HealthCritical, "")
}
