package integration

import (
	"bytes"
	"crypto/tls"
	"fmt"
	"log/slog"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/internal/testsupport/credentials"
	"github.com/consulexec/consulexec/internal/testsupport/devcluster"
	"github.com/consulexec/consulexec/internal/testsupport/faults"
	"github.com/consulexec/consulexec/internal/testsupport/testenv"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

// newConsulClient is the code of "Connect" in docs/library.md.
func newConsulClient(address, secretsDir string) (*api.Client, error) {
	return consulexec.NewClient(&api.Config{
		Address:   address, // such as "https://127.0.0.1:8501"
		TokenFile: filepath.Join(secretsDir, "token"),
		TLSConfig: api.TLSConfig{
			CAFile:   filepath.Join(secretsDir, "ca.pem"),
			CertFile: filepath.Join(secretsDir, "cert.pem"),
			KeyFile:  filepath.Join(secretsDir, "key.pem"),
		},
	})
}

// A mutualTLSCluster has a server and the node web-1, with ACLs and HTTPS. A service reaches the agent of
// web-1 through a proxy, with the files that newConsulClient reads.
type mutualTLSCluster struct {
	agents *devcluster.Cluster
	proxy  *faults.Proxy
	dir    string // has the files of the service and of the agents

	admin    credentials.Certificate   // of the cluster's own clients
	ofServer credentials.Certificate   // srv-1 is never reloaded, so it keeps the first of ofAgents
	ofAgents []credentials.Certificate // the current one, and then those for later rotations
	tokenID  string                    // the accessor of the service's token, or empty
}

func startMutualTLSCluster(t *testing.T) *mutualTLSCluster {
	c := &mutualTLSCluster{dir: t.TempDir(), admin: credentials.NewCertificate(t, "admin")}
	for i := range 10 {
		c.ofAgents = append(c.ofAgents, credentials.NewCertificate(t, fmt.Sprint("agent ", i)))
	}
	c.ofServer = c.ofAgents[0]
	c.writeAgentFiles(t, c.admin)

	config := fmt.Sprintf(`
		ca_file = %q
		cert_file = %q
		key_file = %q
		verify_incoming_https = true
	`, c.path("agent-ca.pem"), c.path("agent-cert.pem"), c.path("agent-key.pem"))
	c.agents = startCluster(t, devcluster.Config{
		Nodes: []devcluster.Node{
			{Name: "srv-1", Server: true, Config: config},
			{Name: "web-1", Config: config},
		},
		TLS: &tls.Config{
			RootCAs:      credentials.Pool(c.ofAgents...),
			Certificates: []tls.Certificate{c.admin.TLS},
		},
	})
	c.proxy, _ = startProxy(t, c.agents.Address("web-1"))

	c.rotate(t)
	return c
}

func (c *mutualTLSCluster) path(file string) string {
	return filepath.Join(c.dir, file)
}

func (c *mutualTLSCluster) writeAgentFiles(t *testing.T, trusted credentials.Certificate) {
	authorities := c.admin.CertPEM + trusted.CertPEM + c.ofServer.CertPEM
	for _, certificate := range c.ofAgents { // the agents verify each other
		authorities += certificate.CertPEM
	}
	credentials.WriteFile(t, c.path("agent-ca.pem"), authorities)
	credentials.WriteFile(t, c.path("agent-cert.pem"), c.ofAgents[0].CertPEM)
	credentials.WriteFile(t, c.path("agent-key.pem"), c.ofAgents[0].KeyPEM)
}

// rotate replaces the service's token, its certificate and the agent's CA. Afterwards, none of the old ones
// works, and no connection is left.
func (c *mutualTLSCluster) rotate(t *testing.T) {
	c.rotateToken(t)

	credentials.WriteFile(t, c.path("ca.pem"), c.ofAgents[0].CertPEM+c.ofAgents[1].CertPEM)
	certificate := credentials.NewCertificate(t, "service")
	credentials.WriteFile(t, c.path("cert.pem"), certificate.CertPEM)
	credentials.WriteFile(t, c.path("key.pem"), certificate.KeyPEM)

	c.ofAgents = c.ofAgents[1:]
	c.writeAgentFiles(t, certificate)
	if err := c.agents.Client("web-1").Agent().Reload(); err != nil {
		t.Error(err)
	}

	credentials.WriteFile(t, c.path("ca.pem"), c.ofAgents[0].CertPEM)
	c.proxy.DropConnections()
}

func (c *mutualTLSCluster) rotateToken(t *testing.T) {
	acl := c.agents.Client("srv-1").ACL()
	policies := []*api.ACLLink{{Name: "global-management"}}
	token, _, err := acl.TokenCreate(&api.ACLToken{Policies: policies}, nil)
	if err != nil {
		t.Error(err)
		return
	}
	credentials.WriteFile(t, c.path("token"), token.SecretID)

	if c.tokenID != "" {
		if _, err := acl.TokenDelete(c.tokenID, nil); err != nil {
			t.Error(err)
		}
	}
	c.tokenID = token.AccessorID
}

func (c *mutualTLSCluster) newClient(t *testing.T) *api.Client {
	client, err := newConsulClient("https://"+c.proxy.Address(), c.dir)
	if err != nil {
		t.Fatal(err)
	}
	return client
}

// newHTTP2Client returns a client from api.NewClient.
func (c *mutualTLSCluster) newHTTP2Client(t *testing.T) *api.Client {
	return newClient(t, &api.Config{
		Address:   "https://" + c.proxy.Address(),
		TokenFile: c.path("token"),
		TLSConfig: api.TLSConfig{
			CAFile:   c.path("ca.pem"),
			CertFile: c.path("cert.pem"),
			KeyFile:  c.path("key.pem"),
		},
	})
}

// heldCommand returns a command that prints "done" once release has been called. It fails if it runs twice.
func heldCommand(t *testing.T) (command string, release func()) {
	dir := t.TempDir()
	command = "cd '" + dir + "' && mkdir started && " + shellWait("[ -e released ]") + " && echo done"
	return command, func() { credentials.WriteFile(t, filepath.Join(dir, "released"), "") }
}

// checkRunSurvives checks that a run on web-1 succeeds although disturb is called during its command.
func checkRunSurvives(t *testing.T, client *api.Client, disturb func()) {
	t.Helper()

	command, release := heldCommand(t)
	result, err := consulexec.Run(t.Context(), command,
		consulexec.WithClient(client), consulexec.WithNodes("web-1"), longAckTimeout,
		consulexec.OnAck(func(string) {
			disturb()
			release()
		}))
	if err != nil || string(result.Nodes[0].Output) != "done\n" {
		t.Errorf("got %v and the error %v, want the output of a success", result.Nodes, err)
	}
}

func TestClientSurvivesRotatedCredentials(t *testing.T) {
	needsConsul(t)
	c := startMutualTLSCluster(t)
	client := c.newClient(t)
	withClient := consulexec.WithClient(client)
	onWeb := consulexec.WithNodes("web-1")

	t.Run("without lending the token", func(t *testing.T) {
		_, _, err := client.KV().Get("secret", &api.QueryOptions{Token: "from the file"})

		checkErrorText(t, err, "403")
	})

	t.Run("during a command", func(t *testing.T) {
		checkRunSurvives(t, client, func() { c.rotate(t) })
	})

	t.Run("during a wait for health", func(t *testing.T) {
		_, err := consulexec.Run(t.Context(), "true", withClient, onWeb, longAckTimeout,
			consulexec.WithID("wait", time.Hour),
			consulexec.WithBatches("1"),
			consulexec.WithMinHealthyTime(time.Second),
			testutil.AtFirstWait(func() { c.rotate(t) }))

		checkErrorText(t, err, "")
	})

	t.Run("during Follow", func(t *testing.T) {
		command, release := heldCommand(t)
		run, err := consulexec.New(command, withClient, onWeb, longAckTimeout,
			consulexec.WithID("follow", time.Hour))
		if err != nil {
			t.Fatal(err)
		}
		if err := run.Start(t.Context()); err != nil {
			t.Fatal(err)
		}
		defer func() {
			release()
			_, err := run.Wait()
			checkErrorText(t, err, "")
		}()

		// Follow waits only seconds for an unknown ID, and a busy machine can take longer.
		if err := run.WaitAccepted(t.Context()); err != nil {
			t.Fatal(err)
		}

		var last consulexec.RunState
		for status, err := range consulexec.Follow(t.Context(), "follow", withClient) {
			if status == nil {
				t.Fatal(err)
			}
			if last == "" {
				c.rotate(t)
				release()
			}
			last = status.State
		}
		if last != consulexec.RunSucceeded {
			t.Errorf("the last state is %v, want a success", last)
		}
	})

	t.Run("to a certificate that the agent refuses", func(t *testing.T) {
		wrong := credentials.NewCertificate(t, "wrong")
		credentials.WriteFile(t, c.path("cert.pem"), wrong.CertPEM)
		credentials.WriteFile(t, c.path("key.pem"), wrong.KeyPEM)

		_, err := consulexec.Run(t.Context(), "true", withClient, onWeb)

		if !errorContains(err, "the TLS handshake fails with the renewed files") {
			t.Errorf("got the error %v, want one that blames the renewed files", err)
		}
	})
}

func TestClientLeavesAForgottenConnection(t *testing.T) {
	testenv.RequireLong(t)
	needsConsul(t)

	constructors := map[string]func(*mutualTLSCluster, *testing.T) *api.Client{
		"consulexec.NewClient": (*mutualTLSCluster).newClient,
		"api.NewClient":        (*mutualTLSCluster).newHTTP2Client,
	}
	for name, construct := range constructors {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := startMutualTLSCluster(t)
			client := construct(c, t)

			checkRunSurvives(t, client, c.proxy.ForgetConnections)
			checkRunSurvives(t, client, func() {})
		})
	}
}

func TestStalledServerDoesNotCostAServiceItsOwnLock(t *testing.T) {
	testenv.RequireLong(t)
	needsConsul(t)
	c := startMutualTLSCluster(t)
	client := c.newHTTP2Client(t)

	lock, err := client.LockKey("service/leader")
	if err != nil {
		t.Fatal(err)
	}
	lost, err := lock.Lock(nil)
	if err != nil {
		t.Fatal(err)
	}
	defer lock.Unlock()

	// The stall meets the clean-up, whose requests have the shortest timeout.
	stall := consulexec.OnExit(func(string, int) {
		pauseAgent(t, c.agents, "srv-1")
		time.AfterFunc(3*time.Second, func() { checkErrorText(t, c.agents.Resume("srv-1"), "") })
	})
	var log bytes.Buffer
	_, err = consulexec.Run(t.Context(), "true", consulexec.WithClient(client), consulexec.WithNodes("web-1"),
		longAckTimeout, stall, consulexec.WithLogger(slog.New(slog.NewTextHandler(&log, nil))))

	checkErrorText(t, err, "")
	if !strings.Contains(log.String(), "no answer in time") {
		t.Errorf("want that a request has timed out, got the log:\n%s", &log)
	}
	if n := c.proxy.PeakConnections(); n != 1 {
		t.Errorf("the client had %d connections, want that the lock and the run share one", n)
	}
	select {
	case <-lost:
		t.Error("the service has lost its lock")
	default:
	}
}
