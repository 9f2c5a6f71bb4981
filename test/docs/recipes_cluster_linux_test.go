package docs

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec/internal/testsupport/devcluster"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

// A recipeCluster has real agents with the tokens of the production guide: ops-1, which is also the server,
// and web-01 to web-03. Only web-01 is in the zone b.
type recipeCluster struct {
	agents *devcluster.Cluster
	dir    string // the user's working directory, and that of the nodes' sudo
	token  string // the user's

	serviceToken string
}

// The nodes have these programs in their PATH. curl reaches only the node's agent. sudo notes the restart,
// and runs the file release.
const (
	nodeCurl = `#!/bin/sh
		case $* in *:8500/*) PATH=${PATH#*:} && exec curl --connect-to 127.0.0.1:8500:%s "$@" ;; esac`
	nodeConsul = "#!/bin/sh\nCONSUL_HTTP_ADDR=%s exec %s/consul \"$@\"\n"
	nodeSudo   = `#!/bin/sh -e
		[ "$3" = restart ] || exit 0
		cd "$DIR"
		echo "$NODE" >>restarts
		export CONSUL_HTTP_TOKEN_FILE=web.token
		. ./release`
)

func startRecipeCluster(t *testing.T) *recipeCluster {
	installPrograms(t)
	c := &recipeCluster{dir: t.TempDir()}

	nodes := []devcluster.Node{{Name: "ops-1", Server: true, ExecDisabled: true}}
	for name, zone := range map[string]string{"web-01": "b", "web-02": "a", "web-03": "a"} {
		path := filepath.Join(c.dir, name) + ":" + os.Getenv("PATH")
		nodes = append(nodes, devcluster.Node{
			Name:   name,
			Config: fmt.Sprintf("node_meta { zone = %q }", zone),
			Env:    []string{"PATH=" + path, "DIR=" + c.dir, "NODE=" + name},
		})
	}
	c.agents = devcluster.Start(t, devcluster.Config{Nodes: nodes})

	c.token = c.newToken(t, productionRules(t, "consulexec"))
	c.serviceToken = c.newToken(t, `service "web" { policy = "write" }`)
	c.write(t, "web.token", c.serviceToken)
	c.write(t, "restarts", "")
	for _, name := range webNodeNames(1, 3) {
		c.setUpWebNode(t, name)
	}
	c.waitForPassing(t, 3)
	return c
}

func (c *recipeCluster) setUpWebNode(t *testing.T, name string) {
	if err := os.Mkdir(filepath.Join(c.dir, name), 0o700); err != nil {
		t.Fatal(err)
	}
	c.write(t, name+"/consul", fmt.Sprintf(nodeConsul, c.agents.Address(name), binDir))
	c.write(t, name+"/curl", fmt.Sprintf(nodeCurl, strings.TrimPrefix(c.agents.Address(name), "http://")))
	c.write(t, name+"/sudo", nodeSudo)

	const nodeIdentity = `
		node %q { policy = "write" }
		service_prefix "" { policy = "read" }`
	agentToken := c.newToken(t, productionRules(t, "consulexec-agent")+fmt.Sprintf(nodeIdentity, name))
	if _, err := c.agents.Client(name).Agent().UpdateAgentACLToken(agentToken, nil); err != nil {
		t.Fatal(err)
	}
	c.registerWeb(t, name)
}

func (c *recipeCluster) registerWeb(t *testing.T, node string) {
	web := &api.AgentServiceRegistration{Name: "web"}
	web.Check = &api.AgentServiceCheck{TTL: "1h", Status: api.HealthPassing}
	if err := c.client(t, node, c.serviceToken).Agent().ServiceRegister(web); err != nil {
		t.Fatal(err)
	}
}

// productionRules returns the rules of a policy of the production guide.
func productionRules(t *testing.T, policy string) string {
	block := testutil.DocBlock(t, productionPage, "policy create -name="+policy+" ")
	return regexp.MustCompile(`-rules='([^']*)'`).FindStringSubmatch(block)[1] + "\n"
}

func (c *recipeCluster) newToken(t *testing.T, rules string) string {
	token, err := c.agents.Token(rules)
	if err != nil {
		t.Fatal(err)
	}
	return token
}

func (c *recipeCluster) client(t *testing.T, node, token string) *api.Client {
	config := &api.Config{Address: c.agents.Address(node), Token: token}
	client, err := api.NewClient(config)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(config.HttpClient.CloseIdleConnections)
	return client
}

func (c *recipeCluster) write(t *testing.T, file, content string) {
	if err := os.WriteFile(filepath.Join(c.dir, file), []byte(content), 0o700); err != nil {
		t.Fatal(err)
	}
}

// start starts a script in the user's shell, with short waits. The function waits for its end, checks its
// status, and returns all that it has printed.
func (c *recipeCluster) start(t *testing.T, script string) func(wantStatus int) string {
	localize := strings.NewReplacer(
		"-min-healthy-time=30s", "-min-healthy-time=1ms",
		"sleep 20", "sleep 0",
		"\nsync ", "\n", // it would wait for the files of all other tests
		"/opt/web", c.dir,
		"/etc/consul.d", c.dir)

	var output strings.Builder
	shell := exec.CommandContext(t.Context(), "sh", "-ec", localize.Replace(script))
	shell.Dir = c.dir
	shell.Env = append(shellEnv(c.agents.Address("ops-1")), "CONSUL_HTTP_TOKEN="+c.token)
	shell.Stdout = &output
	shell.Stderr = &output
	if err := shell.Start(); err != nil {
		t.Fatal(err)
	}

	return func(wantStatus int) string {
		t.Helper()

		err := shell.Wait()
		if shell.ProcessState.ExitCode() != wantStatus {
			t.Fatalf("%s\ngot the error %v, want status %d:\n%s", script, err, wantStatus, &output)
		}
		return output.String()
	}
}

func (c *recipeCluster) run(t *testing.T, script string, wantStatus int) string {
	t.Helper()
	wait := c.start(t, script)
	return wait(wantStatus)
}

// restarts returns the nodes that have called sudo since the last checkRestarts, in that order.
func (c *recipeCluster) restarts(t *testing.T) []string {
	content, err := os.ReadFile(filepath.Join(c.dir, "restarts"))
	if err != nil {
		t.Fatal(err)
	}
	return strings.Fields(string(content))
}

func (c *recipeCluster) checkRestarts(t *testing.T, want ...string) {
	t.Helper()

	if got := c.restarts(t); !slices.Equal(got, want) {
		t.Fatalf("the service was restarted on %v, want %v", got, want)
	}
	c.write(t, "restarts", "")
}

func (c *recipeCluster) waitForRestart(t *testing.T) {
	t.Helper()
	waitUntil(t, "a node restarts the service", func() bool { return len(c.restarts(t)) > 0 })
}

func (c *recipeCluster) waitForPassing(t *testing.T, want int) {
	t.Helper()
	waitUntil(t, fmt.Sprintf("web is passing on %d nodes", want), func() bool {
		passing, _, err := c.agents.Client("ops-1").Health().Service("web", "", true, nil)
		return err == nil && len(passing) == want
	})
}

func waitUntil(t *testing.T, what string, isTrue func() bool) {
	t.Helper()

	deadline := time.Now().Add(time.Minute)
	for !isTrue() {
		if time.Now().After(deadline) {
			t.Fatalf("timed out waiting until %s", what)
		}
		time.Sleep(50 * time.Millisecond)
	}
}
