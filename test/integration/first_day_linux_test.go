package integration

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"encoding/pem"
	"fmt"
	"math/big"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/consulexec/consulexec/test/devcluster"
)

// packaged starts an agent as HashiCorp's packages do, by the user consul. The node's
// systemctl only notes how root has called it.
const packaged = `command -v sudo; command -v curl
	u=64999; (echo "consul:*:$u:$u::/:/bin/false"; cat /etc/passwd) >passwd; mount --bind passwd /etc/passwd
	printf '#!/bin/sh\n[ "$(id -u)" = 0 ] && echo "$@" >>%s/%s\n' "$DIR" "$HOST" >systemctl
	chmod 755 systemctl; mount --bind systemctl /usr/bin/systemctl
	` + asUser

// TestFirstDay does what README says, on a cluster as HashiCorp's packages and hardening
// guide leave it: agents without rights, ACLs that deny by default, encrypted gossip,
// HTTPS with client certificates, and remote exec on client agents only.
func TestFirstDay(t *testing.T) {
	needsConsul(t)
	dir := worldWritableDir(t)
	client, config := certify(t, dir)
	start := "sudoers='" + readmeBlock(t, "NOPASSWD") + "'\n" + packaged
	var nodes []devcluster.Node
	var unlike error // why this machine can't have such agents
	for _, name := range []string{"srv-1", "ops-1", "web-1"} {
		node := host{name: name, setup: start}.node(dir, "")
		if unlike = trySetup(t, node); unlike != nil {
			node.Start = nil
		}
		node.Config, node.AgentPolicy = config, "# README adds what is missing"
		node.Server, node.ExecDisabled = name == "srv-1", name == "srv-1"
		if !node.Server {
			node.Services = []devcluster.Service{{Name: "web"}}
		}
		nodes = append(nodes, node)
	}
	cluster := startCluster(t, devcluster.Config{Nodes: nodes, ACL: true, TLS: client})

	// A user has Consul's variables, and the programs consul and consul-exec.
	consul, err := devcluster.Binary(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if err := os.Symlink(consul, filepath.Join(dir, "consul")); err != nil {
		t.Fatal(err)
	}
	pair := filepath.Join(dir, "pair.pem")
	env := append(os.Environ(), "PATH="+dir+":"+os.Getenv("PATH"), "GOBIN="+dir, "CONSUL_HTTP_ADDR=https://"+cluster.Address("ops-1"),
		"CONSUL_CACERT="+pair, "CONSUL_CLIENT_CERT="+pair, "CONSUL_CLIENT_KEY="+pair)
	shell := func(t *testing.T, token, command string) (output string, status int) {
		t.Helper()
		cmd := exec.CommandContext(t.Context(), "sh", "-ec", command)
		cmd.Dir, cmd.Env = "../..", append(slices.Clip(env), "CONSUL_HTTP_TOKEN="+token)
		out, err := cmd.CombinedOutput()
		t.Logf("%s\n%s(error %v)", command, out, err)
		return string(out), cmd.ProcessState.ExitCode()
	}

	token := grant(t, cluster, shell)

	t.Run("program", func(t *testing.T) {
		t.Parallel()
		program := filepath.Join(t.TempDir(), "main.go")
		if err := os.WriteFile(program, []byte(readmeBlock(t, "package main")), 0o600); err != nil {
			t.Fatal(err)
		}
		out, _ := shell(t, token, "go run "+program)
		if n := len(regexp.MustCompile(`(?m)^(ops|web)-1 .* up .*`).FindAllString(out, -1)); n != 2 || regexp.MustCompile(`(ops|web)-1: `).MatchString(out) {
			t.Error("want a line of ops-1 and web-1 each")
		}
		if _, status := shell(t, token, "go run ./examples/datacenters"); status != 0 {
			t.Errorf("status %d, although WithoutServers leaves out the silent node", status)
		}
	})
	t.Run("root", func(t *testing.T) {
		if unlike != nil {
			t.Skip("this machine can't have agents as HashiCorp's packages start them: ", unlike)
		}
		t.Parallel()
		health := http.NewServeMux()
		health.HandleFunc("/well", func(http.ResponseWriter, *http.Request) {})
		service := httptest.NewServer(health)
		defer service.Close()
		restarted := func(want string) {
			t.Helper()
			var got []string
			for _, node := range cluster.Nodes() {
				calls, _ := os.ReadFile(filepath.Join(dir, node)) // none without a call
				got = append(got, fmt.Sprint(bytes.Count(calls, []byte("restart web\n"))))
			}
			if got := strings.Join(got, " "); got != want {
				t.Errorf("srv-1, ops-1 and web-1 have restarted web %s times, want %s", got, want)
			}
		}
		if _, status := shell(t, token, "go -C cmd/consul-exec install . && "+readmeBlock(t, "-batches")); status != 0 {
			t.Errorf("status %d", status)
		}
		restarted("0 1 1")
		if _, status := shell(t, token, "consul-exec -without-servers 'sudo -n /usr/bin/systemctl restart db'"); status != 2 {
			t.Errorf("status %d for what sudoers does not have, want 2", status)
		}
		if out, status := shell(t, token, "yes | go run ./examples/rolling -health="+service.URL+"/ill web"); status == 0 || !strings.Contains(out, "-1 curl: ") {
			t.Error("the canary's service is ill, and the run succeeds or does not say why")
		}
		restarted("0 2 1")
		if _, status := shell(t, token, "yes | go run ./examples/rolling -health="+service.URL+"/well web"); status != 0 {
			t.Errorf("status %d", status)
		}
		restarted("0 3 2")
	})
}

// grant gives the permissions that README asks for, and returns the token of the user.
func grant(t *testing.T, cluster *devcluster.Cluster, shell func(t *testing.T, token, command string) (string, int)) string {
	operator, err := cluster.Token(`acl = "write"`)
	if err != nil {
		t.Fatal(err)
	}
	out, status := shell(t, operator, readmeBlock(t, "consul acl token create"))
	secret := regexp.MustCompile(`SecretID: +(\S+)`).FindStringSubmatch(out)
	if status != 0 || secret == nil {
		t.Fatal("no token")
	}
	if _, status := shell(t, operator, "consul acl token create -expires-ttl=8h -policy-name=consulexec"); status != 0 {
		t.Error("SECURITY.md wants a token that expires")
	}
	tokens, _, err := cluster.Client("srv-1").ACL().TokenList(nil)
	if err != nil {
		t.Fatal(err)
	}
	var agents []string
	for _, token := range tokens {
		if len(token.NodeIdentities) > 0 && token.NodeIdentities[0].NodeName != "srv-1" {
			agents = append(agents, token.AccessorID)
		}
	}
	if _, status := shell(t, operator, strings.Replace(readmeBlock(t, "consul acl token update"), "ID1 ID2", strings.Join(agents, " "), 1)); status != 0 {
		t.Fatal("the agents' tokens lack a permission")
	}
	for _, id := range agents {
		token, _, err := cluster.Client("srv-1").ACL().TokenRead(id, nil)
		if err != nil || len(token.NodeIdentities) != 1 || len(token.Policies) != 2 {
			t.Errorf("an agent's token is now %+v, error %v", token, err)
		}
	}
	return secret[1]
}

// readmeBlock returns the block of README that has a text.
func readmeBlock(t *testing.T, text string) string {
	t.Helper()
	readme, err := os.ReadFile("../../README.md")
	if err != nil {
		t.Fatal(err)
	}
	for _, block := range regexp.MustCompile("(?ms)^ *```\\w*\n(.*?)^ *```$").FindAllSubmatch(readme, -1) {
		if bytes.Contains(block[1], []byte(text)) {
			return string(block[1])
		}
	}
	t.Fatalf("README.md has no block with %q", text)
	return ""
}

// certify writes pair.pem, the certificate and key of all agents and clients. It returns
// the configuration of clients and agents that accept nothing else.
func certify(t *testing.T, dir string) (client *tls.Config, agent string) {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1),
		NotAfter:     time.Now().Add(time.Hour),
		DNSNames:     []string{"server.dc1.consul"},
		IPAddresses:  []net.IP{net.IPv4(127, 0, 0, 1)},
		IsCA:         true, BasicConstraintsValid: true,
	}
	cert, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		t.Fatal(err)
	}
	private, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		t.Fatal(err)
	}
	text := append(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert}), pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: private})...)
	file := filepath.Join(dir, "pair.pem")
	if err := os.WriteFile(file, text, 0o644); err != nil {
		t.Fatal(err)
	}
	pair, err := tls.X509KeyPair(text, text)
	if err != nil {
		t.Fatal(err)
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(text)
	gossip := make([]byte, 32)
	rand.Read(gossip)
	return &tls.Config{RootCAs: roots, Certificates: []tls.Certificate{pair}}, fmt.Sprintf(`
		encrypt = %q
		ca_file = %[2]q
		cert_file = %[2]q
		key_file = %[2]q
		verify_incoming = true
		verify_outgoing = true
		verify_server_hostname = true
	`, base64.StdEncoding.EncodeToString(gossip), file)
}
