//go:build long

package integration

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec/internal/testsupport/devcluster"
	"github.com/consulexec/consulexec/internal/testsupport/procgroup"
)

// TestGuideKeepsCommandsAwayFromTheServers attacks a server that has the settings of "Between the agents",
// with what a command can read on its node.
func TestGuideKeepsCommandsAwayFromTheServers(t *testing.T) {
	needsConsul(t)

	s := startVerifyingServer(t)
	serviceToken, err := s.agents.Token(`service "web" { policy = "write" }`)
	if err != nil {
		t.Fatal(err)
	}

	t.Run("a service's token cannot run a program", func(t *testing.T) {
		service := &api.AgentServiceRegistration{
			Name:  "web",
			Check: &api.AgentServiceCheck{Args: []string{"true"}, Interval: "1s"},
		}
		client := newClient(t, &api.Config{Address: s.agents.Address("srv-1"), Token: serviceToken})

		err := client.Agent().ServiceRegister(service)

		checkErrorText(t, err, "Scripts are disabled")
	})

	t.Run("an agent without a certificate is refused", func(t *testing.T) {
		s.startIntruder(t, `node_name = "no-certificate"`)

		waitUntil(t, "srv-1 refuses a connection without TLS", func() bool {
			return s.hasLogged(t, "Non-TLS connection attempted")
		})
	})

	t.Run("a server with a client's certificate gets no token", func(t *testing.T) {
		dataDir := s.startIntruder(t, s.certificateSettings("client")+`
			node_name = "false-server"
			server = true
		`)

		waitUntil(t, "srv-1 refuses the certificate", func() bool {
			raftLog, _ := os.ReadFile(filepath.Join(dataDir, "raft", "raft.db")) // it may not exist yet
			if strings.Contains(string(raftLog), serviceToken) {
				t.Fatal("the intruder has got a copy of the tokens")
			}
			return s.hasLogged(t, "not server.dc1.consul")
		})
	})
}

// A verifyingServer is srv-1 with certificates from "consul tls", ACLs, and the guide's settings. Those
// override an earlier file, which enables script checks.
type verifyingServer struct {
	agents *devcluster.Cluster
	consul string // the path of the program
	dir    string // has the certificates
}

func startVerifyingServer(t *testing.T) *verifyingServer {
	guideFile := filepath.Join(t.TempDir(), "verify.hcl")
	writeWorldReadable(t, guideFile, requiredSettings(t))

	consul, err := devcluster.Binary(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	s := &verifyingServer{consul: consul, dir: t.TempDir()}

	shell := guideShell{dir: s.dir, env: []string{"consul=" + consul}}
	shell.run(t, `
		"$consul" tls ca create
		"$consul" tls cert create -server
		"$consul" tls cert create -client
	`, 0)

	node := devcluster.Node{
		Name:         "srv-1",
		Server:       true,
		ExecDisabled: true,
		Config:       s.certificateSettings("server") + "enable_script_checks = true",
		Start:        []string{"sh", "-c", `exec "$@" -config-file="$0"`, guideFile},
	}

	// The cluster is open, so that only the guide's settings protect it.
	s.agents = startCluster(t, devcluster.Config{Nodes: []devcluster.Node{node}, Open: true, ACL: true})
	return s
}

// certificateSettings names the files that "consul tls" has created for the role "server" or "client".
func (s *verifyingServer) certificateSettings(role string) string {
	return fmt.Sprintf(`
		ca_file = "%[1]s/consul-agent-ca.pem"
		cert_file = "%[1]s/dc1-%[2]s-consul-0.pem"
		key_file = "%[1]s/dc1-%[2]s-consul-0-key.pem"
	`, s.dir, role)
}

func (s *verifyingServer) hasLogged(t *testing.T, text string) bool {
	log, err := s.agents.Log("srv-1")
	if err != nil {
		t.Fatal(err)
	}
	return strings.Contains(log, text)
}

// startIntruder starts an agent with these settings, which joins the server. It runs until the test ends.
func (s *verifyingServer) startIntruder(t *testing.T, settings string) (dataDir string) {
	self, err := s.agents.Client("srv-1").Agent().Self()
	if err != nil {
		t.Fatal(err)
	}
	settings += fmt.Sprintf(`
		bind_addr = "127.0.0.1"
		retry_join = ["127.0.0.1:%v"]
		disable_update_check = true
		ports { server = %d, serf_lan = %d, serf_wan = -1, http = -1, dns = -1 }
	`, self["Member"]["Port"], devcluster.ReservePort(t), devcluster.ReservePort(t))

	dataDir = t.TempDir()
	agent := exec.CommandContext(t.Context(), s.consul, "agent", "-data-dir", dataDir, "-hcl", settings)
	if devcluster.VersionAtLeast(t, 1, 14) { // older versions reject the name
		agent.Args = append(agent.Args, "-hcl", "ports { grpc_tls = -1 }")
	}

	var log strings.Builder
	agent.Stdout = &log
	agent.Stderr = &log
	procgroup.Isolate(t, agent)
	if err := agent.Start(); err != nil {
		t.Fatal(err)
	}

	t.Cleanup(func() {
		err := agent.Wait()
		if t.Failed() {
			t.Logf("the intruder (%v):\n%s", err, &log)
		}
	})
	return dataDir
}
