//go:build long

package integration

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/internal/testsupport/devcluster"
)

// The test plays systemd, which signals all processes of the agent's unit.
func TestRunsRecoverFromARestartOfTheAgentsUnit(t *testing.T) {
	needsConsul(t)
	cluster := startCluster(t, devcluster.Config{Nodes: devcluster.Nodes(1, 1)})

	signals := map[string]syscall.Signal{"SIGINT": syscall.SIGINT, "SIGKILL": syscall.SIGKILL}
	repairs := []repair{
		{name: "Stop and a rollback", stopsFirst: true},
		{name: "a rollback"},
		{name: "the next deploy", isDeploy: true},
	}
	for _, r := range repairs {
		u := unit{cluster: cluster, node: "client-1", repair: r}
		t.Run(r.name, func(t *testing.T) {
			for name, signal := range signals {
				t.Run(name+" ends all processes", func(t *testing.T) { u.testRestart(t, signal) })
			}
			t.Run("a command outlives its runner", u.testOrphan)
		})
	}
}

// A repair is what follows a deploy whose runner has died.
type repair struct {
	name       string
	stopsFirst bool
	isDeploy   bool // in the same deploy group; otherwise it is a rollback, and there is no group
}

// A unit is an agent with all processes that it has started. Each test has a run, whose ID is its name.
type unit struct {
	cluster *devcluster.Cluster
	node    string
	repair  repair
}

func (u unit) testRestart(t *testing.T, signal syscall.Signal) {
	u.startDeploy(t)

	// The sweeper must not hold this up. It would stay for as long as the ID.
	u.end(t, signal, func(devcluster.Process) bool { return true })
	if err := u.cluster.Restart(u.node); err != nil {
		t.Fatal(err)
	}

	u.checkCanBeRepaired(t)
}

func (u unit) testOrphan(t *testing.T) {
	u.startDeploy(t)
	u.end(t, syscall.SIGKILL, func(p devcluster.Process) bool { return !p.Agent && !isDeploy(p) })

	// Without Stop, the repair is the first call to learn of the runner's death.
	if u.repair.stopsFirst {
		result, _ := u.deploy(t.Context(), t.Name())
		checkStates(t, result, u.node+": lost")

		for range 2 {
			_, err := consulexec.Stop(t.Context(), t.Name(), u.client())
			checkErrorIs(t, err, consulexec.ErrSurvivors)
		}
	}

	for range 2 {
		result, _ := u.runRepair(t)
		checkStates(t, result, u.node+": down")
		node, _ := result.Node(u.node)
		checkErrorText(t, node.Err, fmt.Sprintf("of run %q", t.Name()))
	}

	u.end(t, syscall.SIGKILL, isDeploy)
	u.checkCanBeRepaired(t)
}

// endlessDeploy is the command line of the process that startDeploy leaves running.
const endlessDeploy = "sleep 4321"

func isDeploy(p devcluster.Process) bool {
	return strings.Join(p.Args, " ") == endlessDeploy
}

func isSweepersPause(p devcluster.Process) bool {
	return strings.Join(p.Args, " ") == "sleep 60"
}

func (u unit) client() consulexec.Option {
	return consulexec.WithClient(u.cluster.Client("server-1"))
}

// options returns those that the deploy of a test shares with its repair.
func (u unit) options(test string, extra ...consulexec.Option) options {
	all := options{u.client(), longAckTimeout, consulexec.WithCommandTimeout(time.Hour)}
	if u.repair.isDeploy {
		all = append(all, consulexec.WithDeployGroup(test))
	}
	return append(all, extra...)
}

func (u unit) deploy(ctx context.Context, id string) (*consulexec.Result, error) {
	all := u.options(id, consulexec.WithID(id, time.Hour), consulexec.WithNodes(u.node))
	return consulexec.Run(ctx, "exec "+endlessDeploy, all...)
}

// startDeploy makes a call, and cancels it when the node has both the command and a sweeper.
func (u unit) startDeploy(t *testing.T) {
	var call sync.WaitGroup
	defer call.Wait()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()

	call.Go(func() { u.deploy(ctx, t.Name()) })
	waitUntil(t, "the command and the sweeper are running", func() bool {
		return len(u.processes(t, isDeploy)) > 0 && len(u.processes(t, isSweepersPause)) > 0
	})
}

func (u unit) runRepair(t *testing.T) (*consulexec.Result, error) {
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
	defer cancel()

	selection := consulexec.WithRollbackOf(t.Name())
	if u.repair.isDeploy {
		selection = consulexec.WithNodes(u.node)
	}
	all := u.options(t.Name(), consulexec.WithID("repair "+t.Name(), time.Hour), selection)
	return consulexec.Run(ctx, "true", all...)
}

// checkCanBeRepaired checks that the repair reaches the node.
func (u unit) checkCanBeRepaired(t *testing.T) {
	t.Helper()
	if u.repair.stopsFirst {
		_, err := consulexec.Stop(t.Context(), t.Name(), u.client())
		checkErrorText(t, err, "")
	}

	result, err := u.runRepair(t)
	checkErrorText(t, err, "")
	checkStates(t, result, u.node+": exit 0")
}

// processes returns the matching processes of the unit.
func (u unit) processes(t *testing.T, matches func(devcluster.Process) bool) []devcluster.Process {
	t.Helper()
	all, err := u.cluster.Processes()
	if err != nil {
		t.Fatal(err)
	}
	return slices.DeleteFunc(all, func(p devcluster.Process) bool { return p.Node != u.node || !matches(p) })
}

// end signals each matching process once, and waits until all have exited. None of them can react before
// the others have the signal.
func (u unit) end(t *testing.T, signal syscall.Signal, matches func(devcluster.Process) bool) {
	t.Helper()
	for _, step := range []syscall.Signal{syscall.SIGSTOP, signal, syscall.SIGCONT} {
		for _, p := range u.processes(t, matches) {
			syscall.Kill(p.PID, step) // it may have exited meanwhile
		}
	}
	waitUntil(t, "the processes have exited", func() bool { return len(u.processes(t, matches)) == 0 })
}
