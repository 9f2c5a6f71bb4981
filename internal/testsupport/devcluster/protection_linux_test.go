package devcluster

import (
	"context"
	"crypto/tls"
	"encoding/base64"
	"errors"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/internal/testsupport/testenv"
)

// openingSettings would undo each protection, if Node.Config could.
const openingSettings = `
acl { enabled = false, default_policy = "allow" }
encrypt                 = ""
encrypt_verify_incoming = false
verify_incoming_rpc     = false
enable_script_checks    = true
`

func TestAgentsServeNobodyWithoutTheSecrets(t *testing.T) {
	needsConsul(t)

	// A name with a capital or a dot is valid for a node, but not for a node identity.
	nodes := []Node{{Name: "server-1", Server: true}, {Name: "Client.1"}}
	for i := range nodes {
		nodes[i].Config = openingSettings
	}
	c := Start(t, Config{Nodes: nodes})

	for _, node := range c.Nodes() {
		t.Run("the API of "+node, func(t *testing.T) { checkAPINeedsToken(t, c, node) })
		t.Run("the gossip of "+node, func(t *testing.T) { checkGossipNeedsKey(t, c, node) })
	}
	t.Run("the RPC port", func(t *testing.T) { checkRPCNeedsCertificate(t, c, "server-1") })
	t.Run("the secrets", func(t *testing.T) { checkSecretsAreHidden(t, c) })
	t.Run("the port of a dead agent", func(t *testing.T) { checkTokenGoesOnlyToAgent(t, c, "Client.1") })
}

func TestOpenClusterNeedsTheTagLong(t *testing.T) {
	t.Setenv("CONSUL_BINARY", "/no/consul") // so that no agent starts in either case

	_, err := New(t.Context(), Config{Nodes: Nodes(1, 0), Open: true})

	if refused := errors.Is(err, errOpenNeedsLong); refused == testenv.IsLong() {
		t.Errorf("got the error %v, want %q exactly if the tag is missing", err, errOpenNeedsLong)
	}
}

func checkAPINeedsToken(t *testing.T, c *Cluster, node string) {
	anonymous, err := api.NewClient(&api.Config{Address: c.Address(node), HttpClient: c.httpClient})
	if err != nil {
		t.Fatal(err)
	}
	marker := filepath.Join(t.TempDir(), "marker")
	touchMarker := func(client *api.Client) error {
		_, err := consulexec.Run(t.Context(), "touch", consulexec.WithArgs(marker),
			consulexec.WithClient(client), consulexec.WithNodes(node), consulexec.WithAckTimeout(time.Minute))
		return err
	}

	if err := touchMarker(anonymous); err == nil {
		t.Error("a run without a token has succeeded, want an error")
	}
	checkNoFiles(t, marker)
	if err := touchMarker(c.Client(node)); err != nil {
		t.Errorf("the same run with the token has the error %v, want none", err)
	}

	_, _, err = anonymous.Session().Create(nil, nil)
	checkRefusal(t, "create a session", err, "Permission denied")
	_, err = anonymous.KV().Put(&api.KVPair{Key: "_rexec/session/job"}, nil)
	checkRefusal(t, "write a job", err, "Permission denied")
	_, _, err = anonymous.Event().Fire(&api.UserEvent{Name: "_rexec"}, nil)
	checkRefusal(t, "fire an event", err, "Permission denied")
	_, _, err = anonymous.ACL().Bootstrap()
	checkRefusal(t, "get the first token", err, "Endpoint is blocked")

	err = c.Client(node).Agent().CheckRegister(&api.AgentCheckRegistration{
		Name:              "script",
		AgentServiceCheck: api.AgentServiceCheck{Args: []string{"true"}, Interval: "1h"},
	})
	checkRefusal(t, "register a script check, even with the token", err, "Scripts are disabled")
}

func checkRefusal(t *testing.T, action string, err error, want string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("%s: got the error %v, want %q", action, err, want)
	}
}

func checkGossipNeedsKey(t *testing.T, c *Cluster, node string) {
	const ping = 0 // a type of message in package memberlist

	sendByte(t, c.agent(node).clusterAddr(portSerfLAN), ping)

	waitForLog(t, c, node, "remote state is not encrypted")
}

func checkRPCNeedsCertificate(t *testing.T, c *Cluster, server string) {
	// The first byte of a connection selects its protocol.
	const (
		protocolRaft = 1
		protocolTLS  = 3
	)
	address := c.agent(server).clusterAddr(portServer)

	sendByte(t, address, protocolRaft)
	waitForLog(t, c, server, "Non-TLS connection attempted")

	// With TLS 1.3, a client learns of the refusal only when it reads.
	conn := tls.Client(sendByte(t, address, protocolTLS), &tls.Config{InsecureSkipVerify: true})
	_, err := conn.Read(make([]byte, 1))
	checkRefusal(t, "connect without a certificate", err, "certificate")
}

// sendByte opens a connection, which lasts at most a minute, and sends its first byte.
func sendByte(t *testing.T, address string, first byte) net.Conn {
	t.Helper()

	conn, err := net.Dial("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	conn.SetDeadline(time.Now().Add(time.Minute))

	if _, err := conn.Write([]byte{first}); err != nil {
		t.Fatal(err)
	}
	return conn
}

func waitForLog(t *testing.T, c *Cluster, node, text string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()

	err := poll(ctx, func() error {
		log, err := c.Log(node)
		if err == nil && !strings.Contains(log, text) {
			return errors.New("not in the log")
		}
		return err
	})
	if err != nil {
		t.Errorf("%s should log %q: %v", node, text, err)
	}
}

func checkSecretsAreHidden(t *testing.T, c *Cluster) {
	info, err := os.Stat(c.dir)
	if err != nil {
		t.Fatal(err)
	}
	if mode := info.Mode().Perm(); mode != 0o700 {
		t.Errorf("the directory with the agents' files has the mode %o, want 700", mode)
	}

	secrets := []string{c.ManagementToken(), base64.StdEncoding.EncodeToString(c.protection.gossipKey)}
	for _, a := range c.agents {
		secrets = append(secrets, a.token)
	}
	for _, secret := range secrets {
		showsSecret := func(p Process) bool { return strings.Contains(strings.Join(p.Args, " "), secret) }
		if hasProcess(t, c, showsSecret) {
			t.Errorf("a command line has the secret %q, want it only in files", secret)
		}
	}
}

// checkTokenGoesOnlyToAgent kills a node's agent, and listens in its place.
func checkTokenGoesOnlyToAgent(t *testing.T, c *Cluster, node string) {
	if err := c.Kill(node); err != nil {
		t.Fatal(err)
	}
	listener, err := net.Listen("tcp", c.Address(node))
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	go http.Serve(listener, http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		t.Errorf("another listener got a request for %s, want none", r.URL)
	}))

	_, err = c.Client(node).Status().Leader()
	checkRefusal(t, "ask a dead agent", err, "connection refused")

	// Restart polls the address while the new process is starting.
	if err := c.Restart(node); !errors.Is(err, errPortInUse) {
		t.Errorf("Restart returned %v, want %q", err, errPortInUse)
	}
}
