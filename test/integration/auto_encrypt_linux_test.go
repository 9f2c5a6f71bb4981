package integration

import (
	"fmt"
	"net"
	"os"
	"strings"
	"testing"

	"github.com/consulexec/consulexec/internal/testsupport/devcluster"
	"github.com/consulexec/consulexec/internal/testsupport/testenv"
)

func TestGuideLeadsToAnAgentWithAutoEncrypt(t *testing.T) {
	testenv.RequireLong(t)
	needsConsul(t)
	testenv.RequireProgram(t, "curl")
	testenv.RequireProgram(t, "jq")
	c := startAutoEncryptCluster(t)
	const listNodes = "consul-exec -list"

	onOps := c.newShell(t)
	if output := onOps.run(t, listNodes, 1); !strings.Contains(output, "unknown authority") {
		t.Errorf("with the CA of the servers, got:\n%s\nwant the error that the guide quotes", output)
	}

	// Both machines have the same home directory, so nothing has to be copied.
	localize := strings.NewReplacer("$HOME", c.dir)
	onServer := onOps
	onServer.profile = c.tlsVariables(t, "srv-1")
	onServer.run(t, localize.Replace(productionBlock(t, "/v1/connect/ca/roots")), 0)
	onOps.profile += localize.Replace(productionBlock(t, "export CONSUL_CACERT=$HOME/consul-ca-bundle.pem"))

	token, err := c.agents.Token(`node_prefix "" { policy = "read" }`)
	if err != nil {
		t.Fatal(err)
	}
	onOps.withToken(t, token).checkOutput(t, listNodes, "ops-1\nsrv-1\n")
}

// startAutoEncryptCluster starts srv-1, and ops-1 with a certificate from auto_encrypt.
func startAutoEncryptCluster(t *testing.T) *hardenedCluster {
	c := &hardenedCluster{dir: t.TempDir()}
	clientTLS, agentConfig := setUpEncryption(t, c.dir)
	clientTLS.InsecureSkipVerify = true // the cluster's own clients do not follow the guide
	if err := os.Mkdir(c.configDir("ops-1"), 0o755); err != nil {
		t.Fatal(err)
	}

	nodes := []devcluster.Node{
		{
			Name:   "srv-1",
			Server: true,
			Config: agentConfig + "connect { enabled = true }\nauto_encrypt { allow_tls = true }",
		},
		{Name: "ops-1", Config: agentConfig, Start: c.withConfigDir("ops-1")},
	}
	c.agents = startCluster(t, devcluster.Config{Nodes: nodes, TLS: clientTLS})

	// An agent asks for its certificate at its own ports.server, so it has to learn that of srv-1 first.
	leader, err := c.agents.Client("srv-1").Status().Leader()
	if err != nil {
		t.Fatal(err)
	}
	_, port, _ := net.SplitHostPort(leader)
	c.reconfigure(t, "auto-encrypt.hcl", fmt.Sprintf(`
		auto_encrypt { tls = true }
		cert_file = ""
		key_file = ""
		ports { server = %s }
	`, port), "ops-1")
	return c
}
