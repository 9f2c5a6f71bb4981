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
)

// TestCluster has a command that outlives its agent, but not the cluster, which leaves nothing.
func TestCluster(t *testing.T) {
	needsConsul(t)
	c := Start(t, Config{Nodes: Nodes(1, 1)})
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	result, err := consulexec.Run(ctx, "echo up; exec sleep 4321", consulexec.WithClient(c.Client("client-1")), consulexec.WithNodes("client-1"),
		consulexec.WithCommandTimeout(time.Hour), consulexec.OnOutput(func(string, []byte) { cancel() }))
	if !errors.Is(err, context.Canceled) {
		t.Fatal(err)
	}
	// runs reports whether a node has an agent, or a command that sleeps.
	runs := func(node string, agent bool) bool {
		t.Helper()
		processes, err := c.Processes()
		if err != nil {
			t.Fatal(err)
		}
		return slices.ContainsFunc(processes, func(p Process) bool {
			return p.Node == node && p.Agent == agent && (agent || slices.Equal(p.Args, []string{"sleep", "4321"}))
		})
	}
	if err := c.Kill("client-1"); err != nil || runs("client-1", true) || !runs("client-1", false) {
		t.Errorf("killed: error %v, the agent lives: %v, its command lives: %v", err, runs("client-1", true), runs("client-1", false))
	}
	if err := c.Restart("client-1"); err != nil || !runs("client-1", true) {
		t.Errorf("restarted: error %v, the agent lives: %v", err, runs("client-1", true))
	}
	if err := c.Close(); err != nil || runs("client-1", false) {
		t.Errorf("close: error %v, the command lives: %v", err, runs("client-1", false))
	}
	for _, pattern := range []string{c.dir + "*", "/dev/shm/.consulexec-" + result.ID + "*"} {
		if files, _ := filepath.Glob(pattern); len(files) > 0 {
			t.Errorf("left: %q", files)
		}
	}
}

const helperEnv = "CONSULEXEC_TEST_CLUSTER"

// TestProgramDies kills a program that has a cluster. Its agents die with it, and a later New
// removes the rest.
func TestProgramDies(t *testing.T) {
	if os.Getenv(helperEnv) != "" {
		fmt.Println(Start(t, Config{Nodes: Nodes(1, 0)}).dir)
		select {}
	}
	needsConsul(t)
	tmp := t.TempDir()
	program := exec.Command(os.Args[0], "-test.run=^TestProgramDies$")
	program.Env = append(os.Environ(), helperEnv+"=yes", "TMPDIR="+tmp)
	stdout, err := program.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := program.Start(); err != nil {
		t.Fatal(err)
	}
	lines := bufio.NewScanner(stdout)
	lines.Scan()
	dir := lines.Text()
	running := func() int {
		processes, err := findProcesses(dir)
		if err != nil {
			t.Error(err)
		}
		return len(processes)
	}
	old := time.Now().Add(-time.Hour)
	if err := os.Chtimes(dir, old, old); err != nil {
		t.Error(err)
	}
	if sweep(tmp); running() != 1 {
		t.Errorf("%d agents in %q", running(), dir)
	}
	program.Process.Kill()
	program.Wait()
	err = poll(t.Context(), func() error {
		if running() > 0 {
			return errors.New("the agent lives")
		}
		return nil
	})
	if err != nil {
		t.Error(err)
	}
	os.Chtimes(dir, old, old)
	sweep(tmp)
	if left, _ := filepath.Glob(dir + "*"); len(left) > 0 {
		t.Errorf("left: %q", left)
	}
}
