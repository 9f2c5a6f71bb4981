//go:build long

package traffic

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/consulexec/consulexec/internal/testsupport/devcluster"
	"github.com/consulexec/consulexec/internal/testsupport/procgroup"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

// ops is the node of the server, the load balancer and the CI jobs.
const ops = "ops-1"

// slowProbes keeps agents on a busy machine from declaring each other dead.
const slowProbes = `gossip_lan { probe_interval = "20s", probe_timeout = "10s" }`

// A cluster is set up as the guide says, and serves the release v1 at first.
type cluster struct {
	agents   *devcluster.Cluster
	nodes    []*webNode
	balancer *balancer

	bin      string // has consul and consul-exec
	dir      string // the user's working directory
	token    string // the user's
	pipeline int    // the number of the last one
}

// installPrograms returns a directory with consul and consul-exec.
func installPrograms(t *testing.T) string {
	bin := t.TempDir()

	consul, err := devcluster.Binary(t.Context())
	must(t, err)
	must(t, os.Symlink(consul, filepath.Join(bin, "consul")))

	// With -trimpath, Go's cache has what the rest of CI has compiled.
	build := exec.CommandContext(t.Context(),
		"go", "build", "-trimpath", "-buildvcs=false", "-ldflags=-s", "-o", bin, ".")
	build.Dir = filepath.Join(testutil.RepositoryRoot, "cmd", "consul-exec")
	if output, err := build.CombinedOutput(); err != nil {
		t.Fatalf("go build: %v\n%s", err, output)
	}
	return bin
}

func startCluster(t *testing.T, bin string, webNodes int) *cluster {
	c := &cluster{bin: bin, dir: t.TempDir()}
	dnsPort := devcluster.ReservePort(t)

	agents := []devcluster.Node{{
		Name:         ops,
		Server:       true,
		ExecDisabled: true,
		Config:       fmt.Sprintf("%s\nports { dns = %d }", slowProbes, dnsPort),
		Start:        withConfigDir(c.dir),
	}}
	for i := range webNodes {
		n := startWebNode(t, fmt.Sprintf("web-%02d", i+1))
		c.nodes = append(c.nodes, n)
		agents = append(agents, devcluster.Node{
			Name:   n.name,
			Config: slowProbes,
			Start:  withConfigDir(n.dir),
			Env:    []string{pathWith(n.dir), "NODE_DIR=" + n.dir, fmt.Sprint("WEB_PORT=", n.port)},
		})
	}
	c.agents = devcluster.Start(t, devcluster.Config{Nodes: agents})

	admin, _, err := c.agents.Client(ops).ACL().TokenReadSelf(nil)
	must(t, err)
	c.setUpTokens(t, admin.SecretID)
	c.registerService(t, admin.SecretID)
	c.run(t, c.token, guideBlock(t, "consul kv put releases/web v1"))
	c.balancer = startBalancer(t, dnsPort)
	return c
}

// withConfigDir returns a prefix for an agent's command line that makes dir its /etc/consul.d.
func withConfigDir(dir string) []string {
	return []string{"sh", "-c", `exec "$@" -config-dir="$0"`, dir}
}

// setUpTokens creates the user's token, and the default token for DNS.
func (c *cluster) setUpTokens(t *testing.T, adminToken string) {
	user := c.run(t, adminToken, testutil.DocBlock(t, "docs/production.md", "create -name=consulexec "))
	c.token = field(t, user, "SecretID")
	c.run(t, adminToken,
		replace(t, guideBlock(t, "-name=web-release"), "-id=ID", "-id="+field(t, user, "AccessorID")))

	dns := c.run(t, adminToken, guideBlock(t, "-name=web-dns"))
	write(t, c.dir, "dns-token.hcl",
		replace(t, guideBlock(t, "DNS_SECRET_ID"), "DNS_SECRET_ID", field(t, dns, "SecretID")))
	must(t, c.agents.Restart(ops))
}

// field returns a field of the token that consul has printed.
func field(t *testing.T, output, name string) string {
	match := regexp.MustCompile(name + `: +(\S+)`).FindStringSubmatch(output)
	if match == nil {
		t.Fatalf("want a %s in:\n%s", name, output)
	}
	return match[1]
}

func (c *cluster) registerService(t *testing.T, adminToken string) {
	token := field(t, c.run(t, adminToken, guideBlock(t, "-name=web-service")), "SecretID")

	const consul = "#!/bin/sh\nCONSUL_HTTP_ADDR=%s exec %s/consul \"$@\"\n"
	for _, n := range c.nodes {
		write(t, n.dir, "consul", fmt.Sprintf(consul, c.agents.Address(n.name), c.bin))
		write(t, n.dir, "web.token", token+"\n")
		write(t, n.dir, "web.hcl", serviceDefinition(t, n.port, token))
		must(t, c.agents.Client(n.name).Agent().Reload())
	}
}

// shell returns a command that runs script on ops. If ctx ends, all its processes get SIGTERM.
func (c *cluster) shell(ctx context.Context, t *testing.T, token, script string) *exec.Cmd {
	shell := exec.CommandContext(ctx, "sh", "-ec", script)
	shell.Dir = c.dir
	shell.Env = append(os.Environ(),
		pathWith(c.bin), "CONSUL_HTTP_ADDR="+c.agents.Address(ops), "CONSUL_HTTP_TOKEN="+token)
	procgroup.Isolate(t, shell)
	shell.Cancel = func() error { return syscall.Kill(-shell.SysProcAttr.Pgid, syscall.SIGTERM) }
	return shell
}

// run runs a script that has to succeed, and returns its output.
func (c *cluster) run(t *testing.T, token, script string) string {
	t.Helper()

	output, err := c.shell(t.Context(), t, token, script).CombinedOutput()
	if err != nil {
		t.Fatalf("%s\n%v:\n%s", script, err, output)
	}
	return string(output)
}

func (c *cluster) lastGoodRelease(t *testing.T) string {
	return strings.TrimSpace(c.run(t, c.token, "consul kv get releases/web"))
}

// isCritical reports whether the catalog has a failure of the service's own check on a node.
func (c *cluster) isCritical(n *webNode) bool {
	checks, _, _ := c.agents.Client(ops).Health().Node(n.name, nil) // the caller asks again
	for _, check := range checks {
		if check.CheckID == "service:web" {
			return check.Status == "critical"
		}
	}
	return false
}

// waitTimeout only ends a test that has failed. It allows for an agent's next full sync with the catalog.
const waitTimeout = 3 * time.Minute

func waitUntil(ctx context.Context, what string, isTrue func() bool) error {
	ctx, cancel := context.WithTimeout(ctx, waitTimeout)
	defer cancel()

	for !isTrue() {
		if ctx.Err() != nil {
			return fmt.Errorf("wait until %s: %w", what, ctx.Err())
		}
		time.Sleep(100 * time.Millisecond)
	}
	return nil
}

func mustWait(t *testing.T, what string, isTrue func() bool) {
	t.Helper()
	must(t, waitUntil(t.Context(), what, isTrue))
}

func must(t *testing.T, err error) {
	t.Helper()

	if err != nil {
		t.Fatal(err)
	}
}

func write(t *testing.T, dir, file, content string) {
	t.Helper()
	must(t, os.WriteFile(filepath.Join(dir, file), []byte(content), 0o700))
}

func pathWith(dir string) string {
	return "PATH=" + dir + ":" + os.Getenv("PATH")
}

func address(port int) string {
	return fmt.Sprint("127.0.0.1:", port)
}
