//go:build machines && linux

package machines

import (
	"fmt"
	"net"
	"testing"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

const (
	serverAddress = "10.15.0.1"
	opsAddress    = "10.15.0.2"
	opsAPI        = opsAddress + ":8500"

	// adminToken need not be secret, because nothing outside the network namespace can reach the cluster.
	adminToken = "00000000-1111-2222-3333-444444444444"
)

// A cluster has the nodes of the production guide. The agents of srv-1 and ops-1 run on the host.
type cluster struct {
	guests []*guest    // web-01 and web-02
	user   shell       // has the token of the section "Your token"
	client *api.Client // has adminToken
	ledger *ledger
}

// startCluster starts all nodes, and follows the production guide, apart from TLS.
func startCluster(t *testing.T) *cluster {
	admin := shell{dir: t.TempDir(), token: adminToken}
	createNetwork(t, admin)

	c := &cluster{ledger: startLedger(t)}
	c.guests = []*guest{startGuest(t, admin, 1), startGuest(t, admin, 2)}
	c.client = startHostAgents(t)

	userToken := admin.createToken(t, testutil.DocBlock(t, productionPage, "-name=consulexec -rules"))
	c.user = shell{dir: t.TempDir(), token: userToken}
	c.allowStoringReleases(t, admin)

	admin.run(t, testutil.DocBlock(t, productionPage, "-name=consulexec-agent -rules"), 0)
	for _, g := range c.guests {
		setUpGuest(t, admin, g)
	}
	return c
}

// allowStoringReleases follows "Remember the last good release".
func (c *cluster) allowStoringReleases(t *testing.T, admin shell) {
	token, _, err := c.client.ACL().TokenReadSelf(&api.QueryOptions{Token: c.user.token})
	if err != nil {
		t.Fatal(err)
	}
	block := testutil.DocBlock(t, rollingPage, "-name=web-release")
	admin.run(t, replace(t, block, "-id=ID", "-id="+token.AccessorID), 0)
}

// createNetwork creates the bridge that connects all nodes. It refuses a network namespace that is in use,
// because the guests give a root shell to whoever can reach them.
func createNetwork(t *testing.T, host shell) {
	addresses, err := net.InterfaceAddrs()
	if err != nil || len(addresses) > 0 {
		t.Fatalf("want a new network namespace, got the addresses %v and the error %v", addresses, err)
	}

	host.run(t, "ip link set lo up", 0)
	host.run(t, "ip link add br0 up address 52:54:00:00:00:01 type bridge", 0)
	host.run(t, "ip address add "+serverAddress+"/24 dev br0", 0)
	host.run(t, "ip address add "+opsAddress+"/24 dev br0", 0)
}

// agentConfig returns the configuration of an agent to which the guide has not been applied yet. Its probes
// are three times as slow as the default, so that a busy guest does not count as failed.
func agentConfig(node, address, dataDir string) string {
	return fmt.Sprintf(`
		node_name = %q
		bind_addr = %q
		data_dir = %q
		retry_join = [%q]
		retry_interval = "3s"
		disable_update_check = true
		gossip_lan { probe_interval = "3s", probe_timeout = "1500ms" }
		ports { dns = -1, grpc_tls = -1 }
		acl { enabled = true, default_policy = "deny" }
	`, node, address, dataDir, serverAddress)
}

// startHostAgents starts srv-1 and ops-1, and returns a client of ops-1 once that works.
func startHostAgents(t *testing.T) *api.Client {
	tokens := fmt.Sprintf("acl { tokens { initial_management = %q, agent = %q } }", adminToken, adminToken)

	server := startDaemon(t, "srv-1", "consul", "agent", "-server", "-bootstrap",
		"-hcl", agentConfig("srv-1", serverAddress, t.TempDir()), "-hcl", tokens)
	t.Cleanup(func() { killDaemon(server) })

	ops := startDaemon(t, "ops-1", "consul", "agent", "-client", opsAddress,
		"-hcl", agentConfig("ops-1", opsAddress, t.TempDir()), "-hcl", tokens)
	t.Cleanup(func() { killDaemon(ops) })

	client, err := api.NewClient(&api.Config{Address: opsAPI, Token: adminToken})
	if err != nil {
		t.Fatal(err)
	}
	waitUntil(t, "ops-1 accepts the token", func() bool {
		_, _, err := client.ACL().TokenReadSelf(nil)
		return err == nil
	})
	return client
}

// setUpGuest configures the agent, its service and sudo with the guides' blocks, and starts the agent.
func setUpGuest(t *testing.T, admin shell, g *guest) {
	block := func(text string) string { return testutil.DocBlock(t, productionPage, text) }

	agentToken := admin.createToken(t, replace(t, block("-node-identity="), "web-02", g.name))
	tokenConfig := replace(t, block("AGENT_SECRET_ID"), "AGENT_SECRET_ID", agentToken)

	webToken := admin.createToken(t, "consul acl token create -service-identity=web")
	service := testutil.DocBlock(t, rollingPage, "service {")
	service = replace(t, service, "service {", fmt.Sprintf("service {\n  token = %q", webToken))

	g.waitFor(t, "systemctl is-active multi-user.target")
	g.writeFile(t, "/etc/consul.d/consul.hcl", agentConfig(g.name, g.address, "/opt/consul"))
	g.writeFile(t, "/etc/consul.d/remote-exec.hcl", block("disable_remote_exec"))
	g.writeFile(t, "/etc/consul.d/agent-token.hcl", tokenConfig)
	g.writeFile(t, "/etc/consul.d/web.hcl", service)
	g.writeFile(t, "/etc/consul.d/web.token", webToken)
	g.writeFile(t, "/etc/sudoers.d/consul", block("NOPASSWD"))
	g.writeFile(t, "/etc/systemd/system/consul.service.d/override.conf", block("[Service]"))

	g.run(t, "systemctl daemon-reload")
	g.run(t, block("consul validate"))
}

// reset undoes what a case may have left, even one that has failed. Afterwards the guests are healthy under
// HashiCorp's unit, and have written everything to their disks. The ledger is empty.
func (c *cluster) reset(t *testing.T) {
	for _, g := range c.guests {
		g.waitFor(t, "systemctl is-active multi-user.target")
		g.useUnit(t, hashicorpUnit)
		g.run(t, "ln -sfn releases/v1 /opt/web/current; systemctl start web consul")
		g.waitFor(t, "consul maint -disable -service=web -token="+adminToken)
		g.run(t, "sync")
	}
	c.waitUntilHealthy(t)
	c.ledger.clear()
}

// waitUntilHealthy waits until the service is passing on all guests.
func (c *cluster) waitUntilHealthy(t *testing.T) {
	t.Helper()

	// Ask the agents first, because the catalog may not have noticed a restart yet.
	const localHealth = "http://localhost:8500/v1/agent/health/service/name/web?token=" + adminToken
	for _, g := range c.guests {
		g.waitFor(t, "busybox wget -q -O /dev/null '"+localHealth+"'")
	}

	waitUntil(t, "the catalog shows web as passing on all guests", func() bool {
		passing, _, err := c.client.Health().Service("web", "", true, nil)
		return err == nil && len(passing) == len(c.guests)
	})
}
