package devcluster

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/internal/testsupport/testenv"
)

func TestCommandOutlivesAgentButNotCluster(t *testing.T) {
	needsConsul(t)
	const node = "client-1"
	c := Start(t, Config{Nodes: Nodes(1, 1)})

	// Start a command and abandon it. The timeout makes it use the runner, which has
	// files in /dev/shm.
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	result, err := consulexec.Run(ctx, "echo up; exec sleep 4321",
		consulexec.WithClient(c.Client(node)),
		consulexec.WithNodes(node),
		consulexec.WithCommandTimeout(time.Hour),
		consulexec.OnOutput(func(string, []byte) { cancel() }),
	)
	if !errors.Is(err, context.Canceled) {
		t.Fatalf("Run returned %v, want context.Canceled", err)
	}

	isAgent := func(p Process) bool {
		return p.Node == node && p.Agent
	}
	isCommand := func(p Process) bool {
		return p.Node == node && !p.Agent && slices.Equal(p.Args, []string{"sleep", "4321"})
	}

	if err := c.Kill(node); err != nil {
		t.Error(err)
	}
	if hasProcess(t, c, isAgent) {
		t.Error("the agent is still running after Kill, want it gone")
	}
	if !hasProcess(t, c, isCommand) {
		t.Error("the command is gone after Kill, want it to keep running")
	}

	if err := c.Restart(node); err != nil {
		t.Error(err)
	}
	if !hasProcess(t, c, isAgent) {
		t.Error("the agent is not running after Restart, want it back")
	}

	if err := c.Close(); err != nil {
		t.Error(err)
	}
	if hasProcess(t, c, isCommand) {
		t.Error("the command is still running after Close, want it killed")
	}
	checkNoFiles(t, c.dir+"*")
	checkNoFiles(t, "/dev/shm/.consulexec-"+result.ID+"*")
}

// childEnv is set for the child process of TestKilledProgramLeavesNothing.
const childEnv = "CONSULEXEC_TEST_CLUSTER"

// The agents of a killed program die with it, and a later New removes the rest.
func TestKilledProgramLeavesNothing(t *testing.T) {
	if os.Getenv(childEnv) != "" {
		c := Start(t, Config{Nodes: Nodes(1, 0)})
		fmt.Println(c.dir)
		select {} // until the parent kills this process
	}

	needsConsul(t)
	tmp := t.TempDir()
	child, dir := startChild(t, tmp)

	// The cluster of a living program stays, however old it is.
	backdate(t, dir)
	removeAbandoned(tmp)
	if got := countProcesses(t, dir); got != 1 {
		t.Errorf("%d agents are running in %q, want 1", got, dir)
	}

	child.Process.Kill()
	child.Wait()
	err := poll(t.Context(), func() error {
		if countProcesses(t, dir) > 0 {
			return errors.New("the agent has outlived its program")
		}
		return nil
	})
	if err != nil {
		t.Error(err)
	}

	backdate(t, dir)
	removeAbandoned(tmp)
	checkNoFiles(t, dir+"*")
}

func TestLinkInPlaceOfALockIsNotFollowed(t *testing.T) {
	dir := abandonedDir(t)
	target := filepath.Join(t.TempDir(), "nologin")
	if err := os.Symlink(target, dir+lockSuffix); err != nil {
		t.Fatal(err)
	}

	removeAbandoned(filepath.Dir(dir))

	checkNoFiles(t, target)
}

func TestDirectoryOfAnotherUserIsLeftAlone(t *testing.T) {
	dir := abandonedDir(t)
	if err := os.Chown(dir, os.Getuid()+1, -1); err != nil {
		testenv.Unavailable(t, "only root can give away a directory: %v", err)
	}

	removeAbandoned(filepath.Dir(dir))

	if _, err := os.Stat(dir); err != nil {
		t.Errorf("got the error %v, want the directory to stay", err)
	}
}

// abandonedDir returns a directory like that of a cluster whose program has died long ago.
func abandonedDir(t *testing.T) string {
	t.Helper()

	dir, err := os.MkdirTemp(t.TempDir(), dirPrefix)
	if err != nil {
		t.Fatal(err)
	}
	backdate(t, dir)
	return dir
}

// startChild runs the current test in a child process, and returns the directory of the
// cluster that the child has started below tmp.
func startChild(t *testing.T, tmp string) (child *exec.Cmd, dir string) {
	t.Helper()

	child = exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$")
	child.Env = append(os.Environ(), childEnv+"=yes", "TMPDIR="+tmp)
	stdout, err := child.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := child.Start(); err != nil {
		t.Fatal(err)
	}

	lines := bufio.NewScanner(stdout)
	lines.Scan()
	return child, lines.Text()
}

// backdate makes a directory old enough for removeAbandoned to consider it.
func backdate(t *testing.T, dir string) {
	t.Helper()
	past := time.Now().Add(-time.Hour)
	if err := os.Chtimes(dir, past, past); err != nil {
		t.Error(err)
	}
}

func hasProcess(t *testing.T, c *Cluster, match func(Process) bool) bool {
	t.Helper()
	processes, err := c.Processes()
	if err != nil {
		t.Fatal(err)
	}
	return slices.ContainsFunc(processes, match)
}

func countProcesses(t *testing.T, dir string) int {
	t.Helper()
	processes, err := findProcesses(dir)
	if err != nil {
		t.Error(err)
	}
	return len(processes)
}

func checkNoFiles(t *testing.T, pattern string) {
	t.Helper()
	files, _ := filepath.Glob(pattern) // the patterns are valid
	if len(files) > 0 {
		t.Errorf("the files %q are left behind, want none", files)
	}
}
