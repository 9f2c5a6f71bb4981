//go:build long

package integration

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/consulexec/consulexec/internal/testsupport/devcluster"
	"github.com/consulexec/consulexec/internal/testsupport/procgroup"
	"github.com/consulexec/consulexec/internal/testsupport/testenv"
)

// elusiveHosts have the agents that are most likely to outlive their test: they change their user, gain
// capabilities, or enter namespaces.
var elusiveHosts = []string{"user", "capability", "container", "user-namespace"}

const (
	// doomedTestEnv is set for the child process of TestNoAgentOutlivesItsTest.
	doomedTestEnv = "CONSULEXEC_DOOMED_TEST"

	// agentsAreReady is the first line that the child prints, unless it fails.
	agentsAreReady = "the agents are ready\n"
)

// An agent that stayed would run the commands of every local user, on some hosts with sudo.
func TestNoAgentOutlivesItsTest(t *testing.T) {
	needsConsul(t)
	nodes := elusiveNodes(t)
	if os.Getenv(doomedTestEnv) != "" {
		runDoomedTest(t, nodes)
	}

	endings := map[string]syscall.Signal{
		"Ctrl-C":  syscall.SIGINT,
		"timeout": syscall.SIGQUIT, // like the panic of -timeout, it prints the stacks and exits
		"SIGKILL": syscall.SIGKILL,
	}
	args := []string{"-test.run=^" + t.Name() + "$"}
	for name, ending := range endings {
		t.Run(name, func(t *testing.T) {
			tmp := sharedDir(t)
			t.Cleanup(func() { killAll(agentsIn(t, tmp)) })
			group := startDoomedTest(t, tmp, args)
			if got := len(agentsIn(t, tmp)); got < len(nodes) {
				t.Fatalf("found %d processes of agents, want at least %d", got, len(nodes))
			}

			if err := syscall.Kill(-group, ending); err != nil {
				t.Fatal(err)
			}

			waitUntil(t, "all agents are gone", func() bool { return len(agentsIn(t, tmp)) == 0 })
		})
	}
}

// elusiveNodes returns a server and a node for each of elusiveHosts.
func elusiveNodes(t *testing.T) []devcluster.Node {
	nodes := []devcluster.Node{{Name: hostServer, Server: true}}
	for _, name := range elusiveHosts {
		i := slices.IndexFunc(hosts, func(h host) bool { return h.name == name })
		node := hosts[i].node("", "")
		if err := trySetup(t, node); err != nil {
			testenv.Unavailable(t, "this machine cannot imitate the host %s: %v", name, err)
		}
		nodes = append(nodes, node)
	}
	return nodes
}

// runDoomedTest starts a cluster, and waits for a signal that ends the process without any cleanup.
func runDoomedTest(t *testing.T, nodes []devcluster.Node) {
	// SIGINT needs a handler, because a shell makes its background jobs ignore it.
	interrupted := make(chan os.Signal, 1)
	signal.Notify(interrupted, os.Interrupt)

	cluster := startCluster(t, devcluster.Config{Nodes: nodes})
	pauseAgent(t, cluster, "capability")
	fmt.Print(agentsAreReady)

	<-interrupted
	os.Exit(1)
}

// startDoomedTest starts the child with tmp as its TMPDIR, and waits for its agents. It returns the child's
// process group.
func startDoomedTest(t *testing.T, tmp string, args []string) (group int) {
	child := exec.CommandContext(t.Context(), os.Args[0], args...)
	child.Env = append(os.Environ(), doomedTestEnv+"=yes", "TMPDIR="+tmp)
	procgroup.Isolate(t, child)

	stdout, err := child.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := child.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { child.Wait() })

	output := bufio.NewReader(stdout)
	if line, _ := output.ReadString('\n'); line != agentsAreReady {
		rest, _ := io.ReadAll(output)
		t.Fatalf("the child has failed:\n%s%s", line, rest)
	}
	return child.SysProcAttr.Pgid
}

// agentsIn returns the IDs of the processes that have a configuration file below dir.
func agentsIn(t *testing.T, dir string) []int {
	var pids []int
	for pid, cmdline := range readProcFiles(t, "cmdline") {
		if strings.Contains(cmdline, "-config-file="+dir+"/") {
			pids = append(pids, pid)
		}
	}
	return pids
}

func killAll(pids []int) {
	for _, pid := range pids {
		_ = syscall.Kill(pid, syscall.SIGKILL) // it may have exited
	}
}
