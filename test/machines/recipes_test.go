//go:build machines && linux

package machines

import (
	"strings"
	"testing"

	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

const allSucceeded = "web-01 succeeded, web-02 succeeded"

// checkSetup follows "Check the setup" and "Commands that need root".
func checkSetup(t *testing.T, c *cluster) {
	block := func(text string) string { return testutil.DocBlock(t, productionPage, text) }

	nodes := c.user.run(t, block(" -list"), 0)
	if want := block("web-01\nweb-02\n"); nodes != want {
		t.Errorf("got the nodes %q, want %q", nodes, want)
	}

	users := c.user.call(t, block("-exclude=ops-1 'id -un'"), 0)
	users.checkStates(t, allSucceeded)
	users.checkOutputs(t, "^consul\n$")
	checkScriptsUsePrivateTMPDIR(t, c)

	c.user.call(t, block("-service-name=consul"), 3).checkStates(t, "srv-1 no_response")
	c.user.call(t, block("-nodes=ops-1"), 3).checkStates(t, "ops-1 no_response")

	allowed := block("sudo -n -l")
	c.user.call(t, allowed, 0).checkStates(t, allSucceeded)
	forbidden := replace(t, allowed, "restart web", "restart consul")
	c.user.call(t, forbidden, 2).checkStates(t, "web-01 failed, web-02 failed")
}

// checkScriptsUsePrivateTMPDIR makes the guide's check of the TMPDIR, and looks at that directory.
func checkScriptsUsePrivateTMPDIR(t *testing.T, c *cluster) {
	paths := c.user.call(t, testutil.DocBlock(t, productionPage, `echo "$0"`), 0)
	paths.checkStates(t, allSucceeded)
	paths.checkOutputs(t, "^/var/cache/consul/")

	for _, g := range c.guests {
		g.checkOutput(t, "stat -c '%U %a' /var/cache/consul", "consul 700")
	}
}

// checkDeployAndRollback checks that a release which crashes gets no further than the canary, that the
// CI step repairs that node, and that a good release then reaches all nodes, one at a time.
func checkDeployAndRollback(t *testing.T, c *cluster) {
	c.user.run(t, ciJob(t, "RUN=1 NEW=bad"), 1)
	c.ledger.check(t, "*/start-*", "web-01/start-bad", "web-01/start-v1")
	c.waitUntilHealthy(t)

	c.ledger.clear()
	c.user.run(t, ciJob(t, "RUN=2 NEW=v2"), 0)
	c.ledger.check(t, "*/start-*", "web-01/start-v2", "web-02/start-v2")
	checkRestartedInTurn(t, c)
}

// checkRollbackAfterCrashLoop deploys a release whose crashes use up the starts that systemd allows. The
// rollback has to start the canary anyway.
func checkRollbackAfterCrashLoop(t *testing.T, c *cluster) {
	const dropIn = "/etc/systemd/system/web.service.d/start-limit.conf"
	const reload = "systemctl daemon-reload; systemctl reset-failed web"
	canary := c.guests[0]
	canary.writeFile(t, dropIn, "[Unit]\nStartLimitIntervalSec=500\n[Service]\nRestart=always")
	defer canary.run(t, "rm "+dropIn+"; "+reload)
	canary.run(t, reload)

	log := c.user.run(t, ciJob(t, "RUN=5 NEW=crashes"), 1)

	if !strings.HasSuffix(log, "was rolled back to v1\n") {
		t.Fatalf("want a rollback that succeeds, got:\n%s", log)
	}
	canary.run(t, "journalctl -u web | grep 'Start request repeated too quickly'")
	c.ledger.check(t, "*/start-v*", "web-01/start-v1")
	c.waitUntilHealthy(t)
}

// ciJob returns commands that store v1 as the last good release, and run the guide's script and step as they
// stand. variables sets RUN and NEW.
func ciJob(t *testing.T, variables string) string {
	files := testutil.WriteDeployFile(t, "deploy.sh") + testutil.WriteDeployFile(t, "step.sh")
	return files + testutil.DocBlock(t, rollingPage, "releases/web v1") + variables + " ATTEMPT=1 sh step.sh"
}

// checkRestartedInTurn checks that the service has been down once on each guest, but never on both.
func checkRestartedInTurn(t *testing.T, c *cluster) {
	t.Helper()
	c.ledger.check(t, "*/web-*", "web-01/web-down", "web-01/web-up", "web-02/web-down", "web-02/web-up")
}

// checkUpgradeRecipe follows "Upgrade the agents" under HashiCorp's unit.
func checkUpgradeRecipe(t *testing.T, c *cluster) {
	const path = "/usr/local/sbin/upgrade-consul"
	script := testutil.DocBlock(t, rollingPage, "apt-get install")
	script += "/usr/local/bin/ledger upgraded\necho last line" // the script's PATH lacks that directory

	before := make(map[*guest]string)
	for _, g := range c.guests {
		g.writeFile(t, path, script)
		g.run(t, "chmod 755 "+path)
		g.writeFile(t, "/etc/sudoers.d/upgrade", testutil.DocBlock(t, rollingPage, "NOPASSWD: "+path))
		before[g] = g.agentInvocation(t)
	}

	withArgument := c.user.call(t, "consul-exec -service-name=web 'sudo -n -l "+path+" argument'", 2)
	withArgument.checkStates(t, "web-01 failed, web-02 failed")

	upgrade := c.user.call(t, testutil.DocBlock(t, rollingPage, "-id=upgrade-"), 0)

	upgrade.checkOutputs(t, "last line\n$")
	c.ledger.check(t, "*/upgraded", "web-01/upgraded", "web-02/upgraded")
	for _, g := range c.guests {
		g.checkOutput(t, "dpkg-query -W -f '${Version} ${db:Status-Status}' consul", "2 installed")
		if g.agentInvocation(t) == before[g] {
			t.Errorf("%s still has its old agent, want a restart", g.name)
		}
	}
}

// checkRebootRecipe follows "Reboot the machines". It also checks that a reboot keeps the output of a run.
func checkRebootRecipe(t *testing.T, c *cluster) {
	rule := testutil.DocBlock(t, rollingPage, "NOPASSWD: /usr/sbin/shutdown")
	before := make(map[*guest]string)
	for _, g := range c.guests {
		g.writeFile(t, "/etc/sudoers.d/reboot", rule)
		before[g] = g.bootID(t)
	}
	c.user.run(t, "consul-exec -id=before-reboot -service-name=web 'echo kept'", 0)

	c.user.run(t, replace(t, testutil.DocBlock(t, rollingPage, "-id=reboot-"), "^app-", "^web-"), 0)

	checkRestartedInTurn(t, c)
	for _, g := range c.guests {
		if g.bootID(t) == before[g] {
			t.Errorf("%s still has its old boot ID, want a reboot", g.name)
		}
	}
	c.user.call(t, "consul-exec -output-of=before-reboot", 0).checkOutputs(t, "^kept\n$")
}
