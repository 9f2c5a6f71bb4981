package main

import (
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/consulexec/consulexec/cmd/consul-exec/internal/fixture"
	"github.com/consulexec/consulexec/internal/testsupport/devcluster"
	"github.com/consulexec/consulexec/internal/testsupport/testenv"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

// A comparison is a command line for both consul-exec and `consul exec`. Its output must fit into one
// chunk, because `consul exec` ends a line after each chunk.
type comparison struct {
	name      string
	args      []string
	stdin     string
	ourStatus int // if not 0, the status of consul-exec, which differs on purpose
}

// enabledNodes selects the nodes that run commands.
const enabledNodes = "-node=client|server"

var comparisons = []comparison{
	{name: "heartbeats", args: []string{enabledNodes, "-verbose", "-wait=1s", "sleep 3; echo ho"}},
	{name: "silent node", args: []string{enabledNodes + "|off", "-verbose", "echo hi"}, ourStatus: 3},
	{
		name: "odd bytes",
		args: []string{enabledNodes, `printf 'a\n\n  b\r\n\n \t\n\303\244 \377\nno end'; exit 3`},
	},
	{name: "signal", args: []string{enabledNodes, "kill -9 $$"}},
	{name: "words", args: []string{enabledNodes, "echo", "a", "b"}},
	{name: "operators", args: []string{enabledNodes, "echo", "a", "|", "tr", "a", "b", "&&", "echo", "c"}},
	{name: "no shell", args: []string{enabledNodes, "-shell=false", "echo", "a", "b  c", ";"}},
	{name: "all nodes, without a shell", args: []string{"-shell=false", "echo", "hi"}, ourStatus: 3},
	{name: "nologin", args: []string{"-node=nologin", "echo", "hi"}},
	{name: "script", args: []string{enabledNodes, "-"}, stdin: "echo one\necho two\nexit 5\n"},
	{
		name:  "script is hidden, in the same shell",
		args:  []string{enabledNodes, "-"},
		stdin: `echo "${BASH_VERSION:+bash}"; grep -c hunter2 /proc/$$/cmdline; true`,
	},
	{
		name: "all flags",
		args: []string{
			"-service=web", "-tag=blue", "-wait=2s", "-wait-repl=300ms", "-prefix=elsewhere", "-stale",
			"-datacenter=dc1", "echo hi",
		},
	},
	{name: "double dashes", args: []string{"--node", "client-2", "--", "echo", "-n"}},
	{name: "no match", args: []string{"-node=nobody", "true"}, ourStatus: 1},
	{name: "empty command", args: []string{""}},
	{name: "bad pattern", args: []string{"-node=(", "true"}},
	{name: "missing token file", args: []string{"-token-file=/nowhere/at/all", "true"}},
	{name: "unknown datacenter", args: []string{"-datacenter=nowhere", "true"}},
}

func TestOutputMatchesConsulExecOnARealCluster(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()

	consul, err := devcluster.Binary(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	nodes := append(devcluster.Nodes(1, 2), devcluster.Node{Name: "off-1", ExecDisabled: true})
	nodes[1].Services = []devcluster.Service{{ID: "web-1", Name: "web", Tags: []string{"blue"}}}
	nodes[2].Services = []devcluster.Service{{ID: "web-2", Name: "web", Tags: []string{"green"}}}
	nodes = append(nodes, devcluster.Node{Name: "nologin-1", Env: []string{"SHELL=" + writeNologin(t)}})
	for i := range nodes {
		nodes[i].AgentPolicy = `key_prefix "" { policy = "write" }` // a comparison has its own prefix
	}
	cluster := devcluster.Start(t, devcluster.Config{Nodes: nodes})

	var retries testutil.RetryBudget

	// Unlike parallel subtests, these all run at once, and end before the last check.
	var subtests sync.WaitGroup
	for _, c := range comparisons {
		subtests.Go(func() {
			t.Run(c.name, func(t *testing.T) { c.check(t, consul, cluster, &retries) })
		})
	}
	subtests.Wait()

	client := cluster.Client("client-1")
	keys, _, err := client.KV().Keys("", "", nil)
	if err != nil {
		t.Fatal(err)
	}
	sessions, _, err := client.Session().List(nil)
	if err != nil {
		t.Fatal(err)
	}
	if len(keys)+len(sessions) > 0 {
		t.Errorf("left in Consul: keys %q and sessions %v, want none", keys, sessions)
	}

	// This comes last, because -id leaves its record.
	t.Run("flags without a shell", func(t *testing.T) { checkWithoutShell(t, cluster) })
}

// newClusterCommand returns a command that runs consul-exec through the agent of client-1.
func newClusterCommand(t *testing.T, cluster *devcluster.Cluster, args ...string) *exec.Cmd {
	cmd := newCommand(t, cluster.Address("client-1"), args...)
	cmd.Env = append(cmd.Env, "CONSUL_HTTP_TOKEN="+cluster.ManagementToken())
	return cmd
}

// writeNologin returns the path of a program that acts as nologin, which not every system has.
func writeNologin(t *testing.T) string {
	const script = "#!/bin/sh\necho This account is currently not available.\nexit 1\n"

	path := filepath.Join(t.TempDir(), "nologin")
	if err := os.WriteFile(path, []byte(script), 0o755); err != nil {
		t.Fatal(err)
	}
	return path
}

// checkWithoutShell checks that -shell=false needs no $SHELL, whichever flags shape the job.
func checkWithoutShell(t *testing.T, cluster *devcluster.Cluster) {
	testenv.RequireLinux(t)
	const text = "……nologin-1: hi\n……"

	outputs := map[string]string{ // by arguments
		"echo hi":                     text,
		"-format=raw echo hi":         "hi\n",
		"-format=json echo hi":        `……"hi\n"……`,
		"-id=a echo hi":               text,
		"-command-timeout=1m echo hi": text,
		"-env=A=hi printenv A":        text,
		"-stdin-file=- cat":           text,
		"-live echo hi":               text,
	}
	for args, want := range outputs {
		cmd := newClusterCommand(t, cluster, strings.Fields("-nodes=nologin-1 -shell=false "+args)...)
		if slices.Contains(cmd.Args, "-stdin-file=-") {
			cmd.Stdin = strings.NewReader("hi\n")
		}
		checkOutcome(t, cmd, outcome{stdout: want, stderr: fixture.AnyText})
	}
}

// check compares the programs. It may try again, because a busy machine can change how the agents divide the
// output into chunks.
func (c comparison) check(
	t *testing.T, consul string, cluster *devcluster.Cluster, retries *testutil.RetryBudget,
) {
	if c.stdin != "" { // a script
		testenv.RequireLinux(t)
	}

	for {
		difference := c.compare(t, consul, cluster)
		if difference == "" {
			return
		}
		retries.Take(t, difference)
	}
}

// compare runs consul-exec once, and describes how `consul exec` differs, if it does. That gives up on nodes
// that are merely slow, so it gets several attempts, which can hide no fault of consul-exec.
func (c comparison) compare(t *testing.T, consul string, cluster *devcluster.Cluster) string {
	const attempts = 3

	ourCmd := newClusterCommand(t, cluster, c.args...)
	ourCmd.Stdin = strings.NewReader(c.stdin)
	ours := runToEnd(t, ourCmd)

	var difference string
	for range attempts {
		theirCmd := exec.CommandContext(t.Context(), consul, append([]string{"exec"}, c.args...)...)
		theirCmd.Stdin = strings.NewReader(c.stdin)
		theirCmd.Env = ourCmd.Env

		difference = c.difference(ours, runToEnd(t, theirCmd))
		if difference == "" {
			break
		}
	}
	return difference
}

// difference describes how the outcomes of the programs differ, if they do.
func (c comparison) difference(ours, theirs outcome) string {
	wantStatus := theirs.status
	if c.ourStatus != 0 {
		wantStatus = c.ourStatus
	}
	explainsStatus := (ours.stderr != "") == (ours.status != 0)
	if ours.status != wantStatus || !explainsStatus {
		return fmt.Sprintf("status %d, want %d, and an error exactly if it is not 0\n"+
			"stderr of consul-exec:\n%sof consul exec:\n%s",
			ours.status, wantStatus, ours.stderr, theirs.stderr)
	}

	if !maps.EqualFunc(linesByNode(ours.stdout), linesByNode(theirs.stdout), slices.Equal) {
		return fmt.Sprintf("consul-exec prints\n%sand consul exec\n%s", ours.stdout, theirs.stdout)
	}
	return ""
}

var (
	uuidPattern       = regexp.MustCompile(`[0-9a-f]{8}-[0-9a-f-]{27}`)
	durationPattern   = regexp.MustCompile(`[0-9.]+ s(econds)?\b`)
	nodePrefixPattern = regexp.MustCompile(`^(?:==> |    )([a-z0-9-]+):`)

	// silentNodePattern matches our last line if it names off-1, which `consul exec`
	// does not notice.
	silentNodePattern = regexp.MustCompile(`(?m)^(\d+) of \d+ completed; no response: off-1$`)
)

// linesByNode groups the lines of standard output by node, and removes what may differ:
// IDs, durations, heartbeats and the position of the exit. Other lines have the key "".
func linesByNode(stdout string) map[string][]string {
	stdout = silentNodePattern.ReplaceAllString(stdout, "$1 / $1 node(s) completed / acknowledged")
	stdout = durationPattern.ReplaceAllString(stdout, "SOME seconds")
	stdout = uuidPattern.ReplaceAllString(stdout, "UUID")

	lines := make(map[string][]string)
	exitLines := make(map[string]string)
	for line := range strings.Lines(stdout) {
		node := ""
		if match := nodePrefixPattern.FindStringSubmatch(line); match != nil {
			node = match[1]
		}

		if strings.Contains(line, ": finished with exit code ") {
			exitLines[node] = line
		} else if !strings.Contains(line, ": heartbeat received\n") {
			lines[node] = append(lines[node], line)
		}
	}

	// `consul exec` may print the exit before the last output.
	for node, line := range exitLines {
		lines[node] = append(lines[node], line)
	}
	return lines
}
