package docs

import (
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec/internal/testsupport/testenv"
)

// releaseThatHangs runs until it is killed.
const releaseThatHangs = "sleep 4321"

func TestRollingDeployRecipesOnRealAgents(t *testing.T) {
	testenv.RequireLong(t)
	testenv.SkipIfShort(t)
	t.Parallel()
	c := startRecipeCluster(t)

	t.Run("roll back", c.checkRollback)
	t.Run("drain, stop and retry", c.checkDrainAndRetry)
}

// This has a cluster of its own only to run at the same time as the other recipes.
func TestRollingDeployZonesAndLocksOnRealAgents(t *testing.T) {
	testenv.RequireLong(t)
	testenv.SkipIfShort(t)
	t.Parallel()
	c := startRecipeCluster(t)
	c.run(t, rollingDeployBlock(t, "cat >deploy.sh"), 0)

	t.Run("zone by zone", c.checkZones)

	c.token = c.newToken(t, productionRules(t, "consulexec")+rollingDeployBlock(t, `key_prefix "deploy/"`))
	t.Run("consul lock", c.checkConsulLock)
	t.Run("api.Lock", c.checkLockInGo)
}

func (c *recipeCluster) checkRollback(t *testing.T) {
	c.run(t, rollingDeployBlock(t, "cat >deploy.sh")+"cp deploy.sh rollback.sh", 0)
	c.write(t, "release", `[ "$NODE" != web-03 ] || { consul services deregister -id=web; exit 1; }`)
	c.run(t, rollingDeployBlock(t, "-id=deploy-57"), 2)
	c.checkRestarts(t, "web-01", "web-02", "web-03")
	c.waitForPassing(t, 2)

	c.write(t, "release", "consul services register -name=web")
	output := c.run(t, rollingDeployBlock(t, "-rollback-of"), 0)
	c.checkRestarts(t, "web-03", "web-01", "web-02")

	for line := range strings.Lines(rollingDeployBlock(t, "unhealthy already")) {
		if !strings.Contains(output, line) {
			t.Errorf("want the page's line %q, got:\n%s", line, output)
		}
	}
}

func (c *recipeCluster) checkDrainAndRetry(t *testing.T) {
	block := func(text string) string {
		return strings.ReplaceAll(rollingDeployBlock(t, text), "deploy-57", "deploy-58")
	}
	c.run(t, block("consul maint"), 0)

	c.write(t, "release", releaseThatHangs)
	waitForDeploy := c.start(t, block("-id=deploy-57"))
	c.waitForRestart(t)
	c.waitForPassing(t, 2)
	c.run(t, block("-stop=deploy-57\n"), 0)
	waitForDeploy(1)
	c.waitForPassing(t, 3)
	c.checkRestarts(t, "web-01")

	// The maintenance also ends after a success, and after a failure.
	c.write(t, "release", `[ "$NODE" = web-01 ]`)
	c.run(t, block("-retry-of"), 2)
	c.waitForPassing(t, 3)
	c.checkRestarts(t, "web-01", "web-02")
}

func (c *recipeCluster) checkZones(t *testing.T) {
	c.write(t, "release", "")
	c.run(t, rollingDeployBlock(t, "for zone in"), 0)
	c.checkRestarts(t, "web-02", "web-03", "web-01")
}

func (c *recipeCluster) checkConsulLock(t *testing.T) {
	testenv.RequireProgram(t, "jq")
	c.run(t, rollingDeployBlock(t, "cat >supersede.sh"), 0)
	deploy := func(id, flags string) string {
		script := strings.ReplaceAll(rollingDeployBlock(t, "consul lock"), "deploy-58", id)
		return strings.Replace(script, " - <", " "+flags+" - <", 1)
	}

	// The first deploy finds no last ID, and leaves no record because it halts at the floor.
	c.run(t, deploy("deploy-1", "-min-available=3"), 2)
	c.run(t, "consul kv get deploy/web/last | grep -x deploy-1", 0)
	c.run(t, "consul-exec -status=deploy-1", 1)

	// The second is paused by the loss of its lock.
	c.write(t, "release", releaseThatHangs)
	waitForDeploy := c.start(t, deploy("deploy-2", ""))
	c.waitForRestart(t)
	c.breakLock(t)
	waitForDeploy(3)
	c.checkRestarts(t, "web-01")

	c.write(t, "release", "")
	c.checkSupersedeEndsIfConsulFails(t)

	// The third keeps it from being resumed.
	c.run(t, deploy("deploy-3", "-nodes=web-03"), 0)
	c.checkRestarts(t, "web-03")
	if output := c.run(t, deploy("deploy-2", ""), 2); !strings.Contains(output, "stopped by") {
		t.Errorf("want deploy-2 to be stopped, got:\n%s", output)
	}
	c.checkRestarts(t)
	c.run(t, "consul-exec -status=deploy-3", 0)
}

// checkSupersedeEndsIfConsulFails lets Consul refuse one step of the page's script at a time. The last ID
// must be unfinished.
func (c *recipeCluster) checkSupersedeEndsIfConsulFails(t *testing.T) {
	script := strings.ReplaceAll(rollingDeployBlock(t, "cat >supersede.sh"), "supersede.sh", "refused.sh")
	for _, step := range []string{"consul kv get", "consul-exec -stop"} {
		c.run(t, strings.Replace(script, step, "CONSUL_HTTP_TOKEN=unknown "+step, 1), 0)

		output := c.run(t, "sh refused.sh deploy-9 -service-name=web - <deploy.sh", 1)
		if !strings.Contains(output, "403") {
			t.Errorf("want the error of %s, got:\n%s", step, output)
		}
		c.checkRestarts(t)
	}
}

func withDeployLock(ctx context.Context, client *api.Client, deploy func(context.Context) error) error {
	lock, err := client.LockOpts(&api.LockOptions{Key: "deploy/web/.lock", MonitorRetries: 3})
	if err != nil {
		return err
	}
	lost, err := lock.Lock(ctx.Done())
	if lost == nil {
		return errors.Join(err, ctx.Err())
	}
	defer lock.Unlock()

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() {
		<-lost
		cancel()
	}()
	return deploy(ctx)
}

func (c *recipeCluster) checkLockInGo(t *testing.T) {
	client := c.client(t, "ops-1", c.token)

	err := withDeployLock(t.Context(), client, func(ctx context.Context) error {
		impatient := strings.Replace(rollingDeployBlock(t, "consul lock"), " lock ", " lock -timeout=1ms ", 1)
		c.run(t, impatient, 1)

		c.breakLock(t)
		waitUntil(t, "the deploy is cancelled", func() bool { return ctx.Err() != nil })
		return ctx.Err()
	})

	if !errors.Is(err, context.Canceled) {
		t.Errorf("got the error %v, want that of the deploy", err)
	}
	c.checkRestarts(t)
}
