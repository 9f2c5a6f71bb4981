package docs

import (
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/internal/testsupport/testenv"
)

// releaseThatHangs runs until it is killed.
const releaseThatHangs = "sleep 4321"

func TestRollingDeployRecipesOnRealAgents(t *testing.T) {
	testenv.RequireLong(t)
	testenv.SkipIfShort(t)
	t.Parallel()
	c := startRecipeCluster(t)
	c.run(t, "mkdir -p releases/v1 releases/v2", 0)

	t.Run("roll back", c.checkRollback)
	t.Run("drain, stop and retry", c.checkDrainAndRetry)
	t.Run("roll back a drained node", c.checkRollbackOfDrainedNode)
	t.Run("zone by zone", c.checkZones)
	t.Run("invalid releases", c.checkInvalidReleases)
	t.Run("late registration", c.checkLateRegistration)
	t.Run("new service IDs", c.checkNewServiceIDs)
}

// registersWeb returns a script that registers an instance of web with a passing check. The shell expands id.
func registersWeb(id string) string {
	const check = `check { ttl = "1h", status = "passing" }`
	return `echo 'service { name = "web", id = "'` + id + `'", ` + check + ` }' >"$NODE.hcl"
		consul services register "$NODE.hcl"`
}

// checkRollback changes the script as the page advises for a service that registers itself.
func (c *recipeCluster) checkRollback(t *testing.T) {
	script := writeDeployScript(t)
	c.run(t, strings.Replace(script, "-reason=deploy", "-reason=deploy || true", 1), 0)
	c.write(t, "release", `[ "$NODE" != web-03 ] || { consul services deregister -id=web; exit 1; }`)
	c.run(t, rolloutBlock(t, "-id=deploy-57"), 2)
	c.checkRestarts(t, "web-01", "web-02", "web-03")
	c.waitForPassing(t, 2)

	c.write(t, "release", registersWeb("web"))
	output := c.run(t, rolloutBlock(t, "-id=undo-57"), 0)
	c.checkRestarts(t, "web-03", "web-01", "web-02")

	for line := range strings.Lines(rolloutBlock(t, "unhealthy already")) {
		if !strings.Contains(output, line) {
			t.Errorf("want the page's line %q, got:\n%s", line, output)
		}
	}
}

func (c *recipeCluster) checkDrainAndRetry(t *testing.T) {
	block := func(text string) string {
		return strings.ReplaceAll(rolloutBlock(t, text), "deploy-57", "deploy-58")
	}
	c.run(t, writeDeployScript(t), 0)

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
	c.run(t, retryOfRollout(t), 2)
	c.waitForPassing(t, 3)
	c.checkRestarts(t, "web-01", "web-02")
}

// checkRollbackOfDrainedNode follows checkDrainAndRetry, which has changed web-01 and failed on web-02.
func (c *recipeCluster) checkRollbackOfDrainedNode(t *testing.T) {
	block := func(text string) string { return strings.ReplaceAll(rolloutBlock(t, text), "-57", "-59") }

	c.write(t, "release", "kill -KILL $PPID") // so that the script's traps cannot run
	c.run(t, block("-id=deploy-57"), 2)
	c.checkRestarts(t, "web-02")
	c.waitForPassing(t, 2)

	c.write(t, "release", "")
	c.run(t, block("-id=undo-57"), 0)
	c.checkRestarts(t, "web-02", "web-01")
	c.waitForPassing(t, 3)
}

func (c *recipeCluster) checkZones(t *testing.T) {
	c.write(t, "release", "")
	c.run(t, rolloutBlock(t, "for zone in"), 0)
	c.checkRestarts(t, "web-02", "web-03", "web-01")

	c.run(t, strings.ReplaceAll(rolloutBlock(t, "-id=undo-57"), "-57", "-61"), 0)
	c.checkRestarts(t, "web-01", "web-02", "web-03")
}

func (c *recipeCluster) checkInvalidReleases(t *testing.T) {
	for _, release := range []string{"", "..", "v1/../..", "missing"} {
		c.run(t, "consul-exec -nodes=web-01 - '"+release+"' <deploy.sh", 2)
	}

	c.checkRestarts(t)
	c.run(t, `[ "$(readlink current)" = releases/v1 ]`, 0) // as checkZones has left it
}

// checkLateRegistration deploys a service that deregisters when it stops, and registers after the script.
func (c *recipeCluster) checkLateRegistration(t *testing.T) {
	c.run(t, writeDeployScript(t), 0)
	c.write(t, "release", "consul services deregister -id=web")
	client := consulexec.WithClient(c.agents.Client("ops-1"))

	waitForDeploy := c.start(t, strings.ReplaceAll(rolloutBlock(t, "-id=deploy-57"), "-57", "-62"))
	for _, node := range webNodeNames(1, 3) {
		waitUntil(t, "the script has succeeded on "+node, func() bool {
			status, err := consulexec.Status(t.Context(), "deploy-62", client)
			return err == nil && slices.ContainsFunc(status.Nodes, func(n consulexec.NodeResult) bool {
				return n.Node == node && n.State == consulexec.StateUnverified
			})
		})
		c.registerWeb(t, node)
	}

	waitForDeploy(0)
	c.checkRestarts(t, "web-01", "web-02", "web-03")
}

// checkNewServiceIDs changes the script as the page advises for a service that takes a new ID at each start.
func (c *recipeCluster) checkNewServiceIDs(t *testing.T) {
	testenv.RequireProgram(t, "curl")
	testenv.RequireProgram(t, "jq")
	draining := regexp.MustCompile(`(?m)^trap .* EXIT.*\nconsul maint -enable .*\n`)
	c.run(t, draining.ReplaceAllLiteralString(writeDeployScript(t), rolloutBlock(t, "ids=")), 0)
	block := func(text, number string) string {
		return strings.ReplaceAll(rolloutBlock(t, text), "-57", number)
	}

	// The service stops only if the script has drained it.
	const stop = `id=$(curl -fs "http://127.0.0.1:8500/v1/agent/checks?token=$(cat web.token)" |
		jq -r '.[] | select(.Status == "critical") | .ServiceID')
		consul services deregister -id="${id:?}"
		`
	start := registersWeb("web-$$")
	c.write(t, "release", stop+start)
	for _, number := range []string{"-63", "-64"} {
		c.run(t, block("-id=deploy-57", number), 0)
		c.checkRestarts(t, "web-01", "web-02", "web-03")
	}

	c.write(t, "release", stop+"exit 1")
	c.run(t, block("-id=deploy-57", "-65"), 2)
	c.waitForPassing(t, 2)
	c.write(t, "release", start)
	c.run(t, block("-id=undo-57", "-65"), 0)
	c.checkRestarts(t, "web-01", "web-01")
	c.waitForPassing(t, 3)
}
