//go:build long

package integration

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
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

	// rebootDeadline leaves a busy machine time for a reboot, and for a service that starts late.
	rebootDeadline = 45 * time.Second
)

// Machines go down after their command has succeeded. A rollout continues only when they are back.
func TestRolloutsWaitForTheHealthOfTheirMachines(t *testing.T) {
	needsConsul(t)

	// Unlike a check that was registered through the API, this one passes again after a restart.
	const service = `service { name = %q, check { ttl = "24h", status = "passing" } }`

	nodes := []devcluster.Node{
		{Name: "ops-1", Server: true},
		{Name: "db-1"},
		{Name: "app-1", Config: fmt.Sprintf(service, "web")},
		{Name: "app-2", Config: fmt.Sprintf(service, "api")},
		{Name: "app-3", Config: fmt.Sprintf(service, "web")},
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
// part of shutdown: during the wait, it lets the agent leave as systemd would, and starts it again. It
// also plays the service mail, which registers itself when it starts, and deregisters when it stops.
func testRebootRecipe(t *testing.T, cluster *devcluster.Cluster) {
	client := cluster.Client("ops-1")
	isPassing := func(service, node string) bool {
		onNode := &api.QueryOptions{Filter: fmt.Sprintf("Node.Node == %q", node)}
		instances, _, _ := client.Health().Service(service, "", true, onNode)
		return len(instances) > 0
	}
	startMail := func(node string) {
		mail := &api.AgentServiceRegistration{Name: "mail", Check: ttlCheck(node)}
		if err := cluster.Client(node).Agent().ServiceRegister(mail); err != nil {
			t.Fatal(err)
		}
		waitUntil(t, "mail is passing on "+node, func() bool { return isPassing("mail", node) })
	}
	startMail("app-1")
	startMail("app-2")
	waitUntil(t, "the catalog has the services", func() bool {
		return isPassing("web", "app-1") && isPassing("api", "app-2") && isPassing("web", "app-3")
	})

	starts := startLog(t.TempDir())
	startRecipe := prepareRebootRecipe(t, cluster.Address("ops-1"), "-node='^app-'", starts.command("true"))
	awaitStatus := func(what string, matches func(*consulexec.RunStatus) bool) {
		waitUntil(t, what, func() bool {
			status, err := consulexec.Status(t.Context(), "reboot-12", consulexec.WithClient(client))
			return err == nil && status.State == consulexec.RunWaitingForHealth && matches(status)
		})
	}

	// Restart waits for all agents, which may take longer than the next batch.
	var restarts sync.WaitGroup
	defer restarts.Wait()

	rebootWithoutMail := func(node string) {
		awaitStatus("the rollout waits for "+node, func(status *consulexec.RunStatus) bool {
			return slices.ContainsFunc(status.Nodes, func(n consulexec.NodeResult) bool {
				return n.Node == node && n.State == consulexec.StateUnverified
			})
		})
		if err := cluster.Client(node).Agent().ServiceDeregister("mail"); err != nil {
			t.Fatal(err)
		}
		if err := cluster.Stop(node); err != nil {
			t.Fatal(err)
		}
		restarts.Go(func() {
			if err := cluster.Restart(node); err != nil {
				t.Error(err)
			}
		})
	}

	// On app-1, mail comes back later than a node without it would have passed the wait.
	wait := startRecipe()
	rebootWithoutMail("app-1")
	waitUntil(t, "app-1 is back", func() bool { return isPassing("web", "app-1") })
	sleep(t.Context(), rebootHealthyTime+2*time.Second)
	starts.checkStartedOnceOn(t, "app-1")
	mailStartedAt := time.Now()
	startMail("app-1")
	starts.waitForStart(t, "app-2")
	if waited := time.Since(mailStartedAt); waited < rebootHealthyTime {
		t.Errorf("the rollout has continued %v after mail, want at least %v", waited, rebootHealthyTime)
	}

	// On app-2, it does not come back.
	rebootWithoutMail("app-2")
	wait.check(t, 2, "app-2: unhealthy: service mail was passing before the command")
	starts.checkStartedOnceOn(t, "app-1", "app-2")

	// The guide says to repair the service, and to repeat the command.
	startMail("app-2")
	var wantWarnings []string
	if devcluster.VersionAtLeast(t, 1, 14) { // 1.8 reports no intervals, so TTL checks do not stand out
		wantWarnings = []string{"relies on TTL"}
	}
	output := startRecipe().check(t, 0, wantWarnings...)
	if got := strings.Count(output, "warning"); got != len(wantWarnings) {
		t.Errorf("the repeated recipe has printed %d warnings, want only %q", got, wantWarnings)
	}
	starts.checkStartedOnceOn(t, "app-1", "app-2", "app-3")
}

// A recipeWait waits for a call of consul-exec, and returns its exit status and output.
type recipeWait func() (status int, output string)

// ended returns a channel that is closed when the call has ended.
func (wait recipeWait) ended() <-chan struct{} {
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		wait()
	}()
	return ended
}

// check waits for the call, and returns its output. It ends the test unless the call exits with
// wantStatus, and prints each of wantTexts.
func (wait recipeWait) check(t *testing.T, wantStatus int, wantTexts ...string) string {
	t.Helper()

	status, output := wait()
	isMissing := func(text string) bool { return !strings.Contains(output, text) }
	if status != wantStatus || slices.ContainsFunc(wantTexts, isMissing) {
		t.Fatalf("the recipe has exited with %d, want %d and the texts %q", status, wantStatus, wantTexts)
	}
	return output
}

// prepareRebootRecipe returns a function that starts the guide's call of consul-exec, with shorter times
// and another command. selector replaces the guide's -node. If empty, it selects all nodes.
func prepareRebootRecipe(t *testing.T, address, selector, command string) (start func() recipeWait) {
	script := readRebootRecipe(t, "reboot-12", selector, rebootHealthyTime, rebootDeadline)
	shell := newRecipeShell(t, address)
	return func() recipeWait { return shell.start(t, script, command) }
}

// readRebootRecipe returns the guide's block of code with this ID, as a script for a [recipeShell].
// The other arguments replace the guide's -node, -min-healthy-time and -healthy-deadline.
func readRebootRecipe(t *testing.T, id, selector string, healthyTime, deadline time.Duration) string {
	script := readRecipe(t, id, "", healthyTime, deadline)
	return replaceOnce(t, script, "-node='^app-'", selector)
}

// readRecipe is like readRebootRecipe, but keeps the selection. firstStep is what precedes the reboot in
// the block's command, and is replaced with it.
func readRecipe(t *testing.T, id, firstStep string, healthyTime, deadline time.Duration) string {
	const reboot = "/usr/sbin/shutdown -r +1"
	testutil.DocBlock(t, rollingPage, "NOPASSWD: "+reboot+"\n") // sudo allows exactly that

	script := testutil.DocBlock(t, rollingPage, "-id="+id)
	script = replaceOnce(t, script, "-min-healthy-time=2m", "-min-healthy-time="+healthyTime.String())
	script = replaceOnce(t, script, "-healthy-deadline=15m", "-healthy-deadline="+deadline.String())

	// The nodes are this machine, so they must never get the guide's own command.
	script = replaceOnce(t, script, "'"+firstStep+"sudo -n "+reboot+"'", recipeCommand)
	if strings.Contains(script, "shutdown") || strings.Contains(script, "sudo") {
		t.Fatalf("want a recipe whose only command is %q, got another in:\n%s", reboot, script)
	}
	return script
}

// replaceOnce replaces a part of a script, and fails the test unless that part occurs exactly once.
func replaceOnce(t *testing.T, script, part, replacement string) string {
	t.Helper()
	if n := strings.Count(script, part); n != 1 {
		t.Fatalf("got %q %d times, want it once in:\n%s", part, n, script)
	}
	return strings.Replace(script, part, replacement, 1)
}

// recipeCommand stands for the nodes' command in the script of a [recipeShell].
const recipeCommand = `"$0"`

// A recipeShell runs scripts that call consul-exec.
type recipeShell struct {
	env []string
}

// newRecipeShell builds consul-exec, and points it at the agent with this address.
func newRecipeShell(t *testing.T, address string) recipeShell {
	bin := t.TempDir()
	build := exec.CommandContext(t.Context(), "go", "build", "-trimpath", "-ldflags=-s", "-o", bin, ".")
	build.Dir = filepath.Join(testutil.RepositoryRoot, "cmd", "consul-exec")
	if output, err := build.CombinedOutput(); err != nil {
		t.Fatalf("go build: %v\n%s", err, output)
	}

	env := append(os.Environ(), "PATH="+bin+":"+os.Getenv("PATH"), "CONSUL_HTTP_ADDR="+address)
	return recipeShell{env: env}
}

// start starts a script, which is killed when the test ends.
func (s recipeShell) start(t *testing.T, script, command string) recipeWait {
	var output strings.Builder
	call := exec.CommandContext(t.Context(), "sh", "-c", script, command)
	call.Env = s.env
	call.Stdout = &output
	call.Stderr = &output

	// Killing only the shell would leave consul-exec running.
	call.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	call.Cancel = func() error { return syscall.Kill(-call.Process.Pid, syscall.SIGKILL) }
	if err := call.Start(); err != nil {
		t.Fatal(err)
	}

	wait := sync.OnceValues(func() (int, string) {
		_ = call.Wait() // the exit status says enough
		t.Logf("the recipe\n%shas printed:\n%s", script, &output)
		return call.ProcessState.ExitCode(), output.String()
	})
	t.Cleanup(func() { wait() })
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
