package docs

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec/internal/testsupport/devcluster"
	"github.com/consulexec/consulexec/internal/testsupport/testenv"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

func TestQuickstartWorksInTheDemo(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	if err := installConsulExec(); err != nil {
		t.Fatal(err)
	}

	// A block without -demo would fail here, instead of reaching the developer's own agent.
	env := shellEnv("unix://" + filepath.Join(t.TempDir(), "no-agent"))

	for _, step := range quickstartSteps(t) {
		step.check(t, env)
	}
}

func TestQuickstartWorksOnRealAgents(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	installPrograms(t)

	agents := startQuickstartCluster(t)
	env := append(shellEnv(agents.Address("web-1")), "CONSUL_HTTP_TOKEN="+agents.ManagementToken())

	steps := append(quickstartSteps(t),
		quickstartStep{
			name:       "same ID",
			script:     quickstartDeploy(t),
			wantOutput: "already ran the command",
		},
		quickstartStep{
			name:       "new ID",
			script:     strings.Replace(quickstartDeploy(t), "-id=", "-id=next-", 1),
			wantOutput: "web-1: deploying",
		},
	)
	for _, step := range steps {
		step.script = strings.Replace(step.script, "-demo", "", 1)
		step.check(t, env)
	}
}

// A quickstartStep is a command of the README's tour of the program.
type quickstartStep struct {
	name       string
	script     string
	wantOutput string
}

func quickstartSteps(t *testing.T) []quickstartStep {
	return []quickstartStep{
		{
			name:       "first command",
			script:     testutil.DocBlock(t, "README.md", "echo hello"),
			wantOutput: "web-1: hello\n",
		},
		{
			name:       "dry run",
			script:     testutil.DocBlock(t, "README.md", "-dry-run"),
			wantOutput: "batch 1 (1): web-1\nwait until",
		},
		{
			name:       "rollout",
			script:     quickstartDeploy(t),
			wantOutput: "web-2: deploying",
		},
	}
}

func quickstartDeploy(t *testing.T) string {
	return strings.Replace(testutil.DocBlock(t, "README.md", "-dry-run"), "-dry-run", "", 1)
}

func (s quickstartStep) check(t *testing.T, env []string) {
	t.Helper()

	shell := exec.CommandContext(t.Context(), "sh", "-ec", s.script)
	shell.Env = env
	output, err := shell.CombinedOutput()
	if err != nil || !strings.Contains(string(output), s.wantOutput) {
		t.Fatalf("%s: got the error %v and the output %q, want success and %q in the output",
			s.name, err, output, s.wantOutput)
	}
}

// startQuickstartCluster starts web-1 and web-2, on which the service web has a passing check.
func startQuickstartCluster(t *testing.T) *devcluster.Cluster {
	agents := devcluster.Start(t, devcluster.Config{Nodes: []devcluster.Node{
		{Name: "web-1", Server: true},
		{Name: "web-2"},
	}})

	web := &api.AgentServiceRegistration{
		Name:  "web",
		Check: &api.AgentServiceCheck{TTL: "1h", Status: api.HealthPassing},
	}
	for _, node := range agents.Nodes() {
		if err := agents.Client(node).Agent().ServiceRegister(web); err != nil {
			t.Fatal(err)
		}
	}

	waitUntil(t, "web is passing on both nodes", func() bool {
		checks, _, _ := agents.Client("web-1").Health().Checks("web", nil)
		return len(checks) == 2
	})
	return agents
}

// installPrograms puts consul and consul-exec into binDir.
func installPrograms(t *testing.T) {
	t.Helper()

	consul, err := devcluster.Binary(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if err := installConsulExec(); err != nil {
		t.Fatal(err)
	}
	err = os.Symlink(consul, filepath.Join(binDir, "consul"))
	if err != nil && !errors.Is(err, os.ErrExist) { // another test may have been first
		t.Fatal(err)
	}
}
