package docs

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec/internal/testsupport/devcluster"
	"github.com/consulexec/consulexec/internal/testsupport/procgroup"
	"github.com/consulexec/consulexec/internal/testsupport/testenv"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

// agentStartTimeout is how long a development agent may take to start on a busy machine.
const agentStartTimeout = time.Minute

func TestQuickstartWorksOnDevelopmentAgent(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()

	installPrograms(t)
	address := startDevelopmentAgent(t, testutil.DocBlock(t, "README.md", "consul agent -dev"))

	dryRun := testutil.DocBlock(t, "README.md", "-dry-run")
	steps := []struct {
		name       string
		script     string
		wantOutput string
	}{
		{
			name:       "first command",
			script:     testutil.DocBlock(t, "README.md", "consul services register"),
			wantOutput: "web-1: hello\n",
		},
		{
			name:       "dry run",
			script:     dryRun,
			wantOutput: "batch 1 (1): web-1\nwait until",
		},
		{
			name:       "rollout",
			script:     strings.Replace(dryRun, "-dry-run", "", 1),
			wantOutput: "web-1: deploying",
		},
		{
			name:       "same ID",
			script:     strings.Replace(dryRun, "-dry-run", "", 1),
			wantOutput: "web-1 already ran the command",
		},
		{
			name:       "new ID",
			script:     strings.Replace(dryRun, "-dry-run -id=", "-id=next-", 1),
			wantOutput: "service web has no health check",
		},
	}
	for _, step := range steps {
		shell := exec.CommandContext(t.Context(), "sh", "-ec", step.script)
		shell.Env = shellEnv(address)
		output, err := shell.CombinedOutput()
		if err != nil || !strings.Contains(string(output), step.wantOutput) {
			t.Fatalf("%s: got the error %v and the output %q, want success and %q in the output",
				step.name, err, output, step.wantOutput)
		}
	}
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

// startDevelopmentAgent runs the command line of an agent until the test ends. It returns
// the agent's HTTP address once the agent is in the catalog.
func startDevelopmentAgent(t *testing.T, commandLine string) string {
	t.Helper()

	// A loopback address of its own keeps the agent apart from those of other tests. The
	// default ports would not do, because the developer's real agent may listen on them at
	// every address. This test would then register its service there, and run its commands.
	ip := fmt.Sprintf("127.%d.%d.2", 1+rand.IntN(250), rand.IntN(250))
	address := ip + ":19500"
	script := strings.Join([]string{
		"exec", strings.TrimSpace(commandLine),
		"-bind=" + ip, "-client=" + ip,
		"-http-port=19500", "-server-port=19501", "-serf-lan-port=19502", "-serf-wan-port=19503",
		"-dns-port=-1", "-grpc-port=-1",
	}, " ")

	var log strings.Builder
	agent := exec.Command("sh", "-c", script)
	agent.Env = append(shellEnv(address), devcluster.AgentEnv(t)...)
	agent.Stdout = &log
	agent.Stderr = &log
	procgroup.Isolate(t, agent)
	if err := agent.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		agent.Process.Kill()
		agent.Wait()
		if t.Failed() {
			t.Logf("the agent's log:\n%s", log.String())
		}
	})

	waitUntilAgentIsHealthy(t, address)
	return address
}

func waitUntilAgentIsHealthy(t *testing.T, address string) {
	t.Helper()

	client, err := api.NewClient(&api.Config{Address: "http://" + address})
	if err != nil {
		t.Fatal(err)
	}

	deadline := time.Now().Add(agentStartTimeout)
	for {
		checks, _, err := client.Health().State(api.HealthPassing, nil)
		if len(checks) > 0 {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("the agent has no passing check after %v; the last error is %v", agentStartTimeout, err)
		}
		time.Sleep(50 * time.Millisecond)
	}
}
