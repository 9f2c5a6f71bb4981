//go:build machines && linux

package machines

import "testing"

// These are the settings in which a unit differs from guest/consul.service.
const (
	hashicorpUnit = ""

	debianUnit = `
		Type=simple
		KillMode=control-group
		KillSignal=SIGINT
		NoNewPrivileges=yes
		PrivateTmp=yes`

	hardenedUnit = `
		ProtectSystem=strict
		ReadWritePaths=/opt/consul
		PrivateTmp=yes`
)

// checkSweeperEndsWithAgent checks that the sweeper does not delay the stop of Debian's unit, and that the
// output which it was to remove later is still there after the restart.
func checkSweeperEndsWithAgent(t *testing.T, c *cluster) {
	g := c.guests[0]
	g.useUnit(t, debianUnit)
	c.waitUntilHealthy(t)
	c.user.run(t, "consul-exec -id=sweeper -nodes=web-01 'echo kept'", 0)
	g.waitFor(t, "pgrep -u consul -f consulexec-sweeper")

	g.run(t, "systemctl stop consul")

	// The result is "timeout" if systemd has had to kill a process.
	g.checkOutput(t, "systemctl show -P Result consul", "success")

	g.run(t, "systemctl start consul")
	c.waitUntilHealthy(t)
	c.user.call(t, "consul-exec -output-of=sweeper", 0).checkOutputs(t, "^kept\n$")
}

// checkRestartInMidCommand restarts Debian's unit, which kills the command and its runner.
func checkRestartInMidCommand(t *testing.T, c *cluster) {
	g := c.guests[0]
	g.useUnit(t, debianUnit)
	c.waitUntilHealthy(t)

	loseCommand(t, c, "restart", func() { g.run(t, "systemctl restart consul") })
	c.user.run(t, "consul-exec -stop=restart", 0)
	checkRollbackOfLostCommand(t, c, "restart")
}

// loseCommand starts a command on web-01, which fault has to kill together with its runner. Once the agent
// is back, a repeated call must report the node as lost.
func loseCommand(t *testing.T, c *cluster, id string, fault func()) {
	deploy := "consul-exec -id=" + id + " -nodes=web-01 'ledger run-deploy; sleep 3600'"
	first := c.user.start(t, deploy)
	c.ledger.waitFor(t, "web-01/run-deploy")

	fault()

	c.waitUntilHealthy(t)
	c.guests[0].run(t, "! pgrep -x -f 'sleep 3600'")
	first.wait(t, 3)
	c.user.call(t, deploy, 3).checkStates(t, "web-01 lost")
}

// checkRollbackOfLostCommand follows loseCommand. The rollback must succeed at its first call, and the
// command must not have run again.
func checkRollbackOfLostCommand(t *testing.T, c *cluster, id string) {
	c.user.run(t, "consul-exec -id=undo-"+id+" -rollback-of="+id+" 'ledger run-rollback'", 0)
	c.ledger.check(t, "*/run-*", "web-01/run-deploy", "web-01/run-rollback")
}

// checkHardenedUnit checks that the guide's drop-in is enough for scripts and sudo, under a unit that makes
// the file system read-only.
func checkHardenedUnit(t *testing.T, c *cluster) {
	c.guests[0].useUnit(t, hardenedUnit)
	c.waitUntilHealthy(t)
	writers := c.user.call(t, "consul-exec -service-name=web 'touch /opt/web/file'", 2)
	writers.checkStates(t, "web-01 failed, web-02 succeeded")

	checkScriptsUsePrivateTMPDIR(t, c)

	c.user.run(t, "consul-exec -id=hardened -nodes=web-01 'sudo -n /usr/bin/systemctl restart web'", 0)
	c.ledger.check(t, "*/web-*", "web-01/web-down", "web-01/web-up")
}

// checkOOMKillSparesAgent checks that the agent keeps running if the kernel kills a command for lack of
// memory. It calls the OOM killer directly, because filling the memory takes minutes in an emulator.
func checkOOMKillSparesAgent(t *testing.T, c *cluster) {
	g := c.guests[0]
	before := g.agentInvocation(t)
	victim := c.user.start(t, "consul-exec -format=json -id=oom -nodes=web-01 'choom -n 1000 sleep 600'")
	g.waitFor(t, "pgrep -x -f 'sleep 600'")

	g.run(t, "echo f >/proc/sysrq-trigger")

	result := parseSummary(t, victim.wait(t, 2))
	if got := result.Nodes[0].ExitCode; got != 137 {
		t.Errorf("the command has the exit status %d, want 137 for SIGKILL", got)
	}

	// systemd logs the message with this ID when it applies the unit's OOMPolicy.
	g.waitFor(t, "journalctl -q -b UNIT=consul.service MESSAGE_ID=fe6faa94e7774663a0da52717891d8ef | grep .")
	g.checkOutput(t, "systemctl show -P ActiveState consul", "active")
	if g.agentInvocation(t) != before {
		t.Error("systemd has restarted the agent, want it left alone")
	}
}
