package integration

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/internal/testsupport/devcluster"
	"github.com/consulexec/consulexec/internal/testsupport/testenv"
)

// A programCase is a program with arguments and a directory, for both os/exec and the library.
type programCase struct {
	name    string
	program string
	args    []string
	dir     string // or empty
}

// shellCluster has a node for each shell that can be /bin/sh.
type shellCluster struct {
	client   *api.Client
	numNodes int
	dir      string // $DIR on the nodes
}

func TestProgramsRunAsWithOsExec(t *testing.T) {
	needsConsul(t)
	c := startShellCluster(t)

	t.Run("programs", c.testPrograms)
	t.Run("missing directory", c.testMissingDirectory)
	t.Run("missing program", c.testMissingProgram)
	t.Run("background process", c.testBackgroundProcess)
}

func startShellCluster(t *testing.T) shellCluster {
	dir := t.TempDir()
	candidates := []host{
		{name: "gnu"},
		{name: "bash", setup: withBashAsSh},
		{name: "busybox", setup: withBusybox},
	}

	var nodes []devcluster.Node
	for _, h := range candidates {
		node := h.node(dir, "")
		node.Server = len(nodes) == 0
		node.Env = append(node.Env, "SHELL=/bin/sh", "INJECTED="+filepath.Join(dir, "injected"))
		if err := trySetup(t, node); err != nil {
			t.Run("the host "+h.name, func(t *testing.T) {
				testenv.Unavailable(t, "this machine cannot imitate it: %v", err)
			})
			continue
		}
		nodes = append(nodes, node)
	}

	cluster := startCluster(t, devcluster.Config{Nodes: nodes})
	return shellCluster{client: cluster.Client("gnu"), numNodes: len(nodes), dir: dir}
}

// programCases creates the files that its cases need in root.
func programCases(t *testing.T, root string) []programCase {
	const script = `#!/bin/sh
		printf '<%s>' "$(pwd -P)" "$PWD" "$@"
		exit $#`

	release := filepath.Join(root, "releases", "57")
	hostile := filepath.Join(root, "-ä\xff '\"$(touch $INJECTED)`touch $INJECTED`\\%s*\n")
	current := filepath.Join(root, "current")
	report := filepath.Join(release, "bin", "rapport-é@1,2")
	err := errors.Join(
		os.MkdirAll(filepath.Dir(report), 0o700),
		os.Mkdir(hostile, 0o700),
		os.Symlink(release, current),
		os.WriteFile(report, []byte(script), 0o700))
	if err != nil {
		t.Fatal(err)
	}

	printEach := func(args ...string) []string { return append([]string{"<%s>"}, args...) }
	return []programCase{
		{name: "hostile arguments", program: "printf", args: printEach(hostileArguments...)},
		{name: "empty arguments", program: "printf", args: printEach("", " ", "")},
		{name: "arguments that are not UTF-8", program: "printf", args: printEach("\xff\x01", "\xe4'")},
		{name: "long argument", program: "printf", args: printEach(strings.Repeat("'", 60_000))},
		{name: "exit status", program: "test", args: []string{"a", "=", "b"}},
		{name: "no built-in", program: "echo", args: []string{`a\nb`, "A=1"}},

		{name: "absolute path", program: report, args: hostileArguments, dir: root},
		{name: "relative path", program: "bin/rapport-é@1,2", args: []string{"-x", "A=1"}, dir: release},
		{name: "relative argument", program: "ls", args: []string{"bin"}, dir: release},
		{name: "no arguments", program: report, dir: release},
		{name: "hostile directory", program: report, args: []string{"a"}, dir: hostile},
		{name: "link", program: report, args: []string{"a"}, dir: current},
		{name: "slash at the end", program: "printenv", args: []string{"PWD"}, dir: current + "/"},
		{name: "parent of a link", program: "ls", args: []string{"."}, dir: current + "/.."},
	}
}

func (c shellCluster) testPrograms(t *testing.T) {
	for _, test := range programCases(t, c.dir) {
		t.Run(test.name, func(t *testing.T) {
			cmd := exec.CommandContext(t.Context(), test.program, test.args...)
			cmd.Dir = test.dir
			output, err := cmd.CombinedOutput()
			if cmd.ProcessState == nil {
				t.Fatal(err)
			}
			want := execOutcome{output: string(output), exitCode: cmd.ProcessState.ExitCode()}

			asCmd := options{consulexec.WithArgs(test.args...)}
			if test.dir != "" {
				asCmd = append(asCmd, consulexec.WithDir(test.dir))
			}
			c.checkOutcome(t, want, test.program, asCmd...)
			c.checkOutcome(t, want, test.program, append(asCmd, consulexec.WithKillOnCancel())...)
		})
	}
	c.checkNotCreated(t, "injected")
}

func (c shellCluster) testMissingDirectory(t *testing.T) {
	const command = `true && true; : >"$DIR/ran"`
	missing := filepath.Join(c.dir, "missing")

	// No limit on the output may hide the reason.
	limits := options{consulexec.WithStderr(), consulexec.WithoutOutput(), consulexec.WithMaxOutput(1)}
	for _, limit := range limits {
		result, _ := runRecorded(t, c.client, command, consulexec.WithDir(missing), limit)

		checkNodeCount(t, result, c.numNodes)
		for _, n := range result.Nodes {
			checkErrorIs(t, n.Err, consulexec.ErrNodeRefused)
			want := fmt.Sprintf("exit status 126 (not run: cannot enter the directory %q)", missing)
			if got := fmt.Sprint(n.Err); got != want {
				t.Errorf("%s has the error %s, want %s", n.Node, got, want)
			}
		}
	}
	c.checkNotCreated(t, "ran")
}

// os/exec does not start such a command. A shell has the status 127 for it.
func (c shellCluster) testMissingProgram(t *testing.T) {
	result, _ := runRecorded(t, c.client, "no-such-program", consulexec.WithArgs("touch", c.dir+"/ran"))

	checkNodeCount(t, result, c.numNodes)
	for _, n := range result.Nodes {
		if n.ExitCode != 127 || !strings.Contains(string(n.Output), "no-such-program") {
			t.Errorf("got %s, want the status 127 and the program's name", describeNode(n))
		}
	}
	c.checkNotCreated(t, "ran")
}

// This follows the advice of OnExit. The app keeps running until the test has removed it, or for a minute.
func (c shellCluster) testBackgroundProcess(t *testing.T) {
	const (
		advice = "(cd /srv && nohup ./app) >/dev/null 2>&1 &"
		app    = `#!/bin/sh
			: >"$HOST"
			for i in $(seq 600); do [ -e "$PWD/app" ] || exit; sleep 0.1; done
			: >"$DIR/waited"`
	)
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "app"), []byte(app), 0o700); err != nil {
		t.Fatal(err)
	}
	waitsForApp := " " + shellWait(`[ -e "$1/$HOST" ]`) + `; rm "$1/$HOST"`
	command := strings.Replace(advice, "/srv", `"$1"`, 1) + waitsForApp

	c.checkOutcome(t, execOutcome{}, command, consulexec.WithArgs(dir))
	c.checkOutcome(t, execOutcome{}, command, consulexec.WithArgs(dir), consulexec.WithKillOnCancel())
	c.checkNotCreated(t, "waited")
}

// checkOutcome runs a command, and checks how it ends on each node.
func (c shellCluster) checkOutcome(
	t *testing.T, want execOutcome, command string, extra ...consulexec.Option,
) {
	t.Helper()
	result, _ := runRecorded(t, c.client, command, extra...)

	checkNodeCount(t, result, c.numNodes)
	for _, n := range result.Nodes {
		if got := (execOutcome{output: string(n.Output), exitCode: n.ExitCode}); got != want {
			t.Errorf("wrong outcome on %s\n got: %v\nwant: %v", n.Node, got, want)
		}
	}
}

// checkNotCreated checks that no node has created this file in $DIR.
func (c shellCluster) checkNotCreated(t *testing.T, name string) {
	t.Helper()
	if _, err := os.Stat(filepath.Join(c.dir, name)); err == nil {
		t.Errorf("a node has created the file %q, want nothing to run that does so", name)
	}
}
