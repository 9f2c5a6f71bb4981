package main

// This file takes one measurement for the subcommand output.

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"time"

	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/testsupport/devcluster"
)

const (
	// outputNodePrefix begins the name of every node that prints.
	outputNodePrefix = "node-"

	// fakeCommand is sent to fake nodes, which ignore it.
	fakeCommand = "print"

	// pipeSize is how much a fake node prints at once. It is the capacity of a pipe on Linux.
	pipeSize = 64 << 10
)

// An outputBench measures interfaces with one workload.
type outputBench struct {
	workload outputWorkload
	outputs  map[string][]byte // by node
	program  string            // the path of consul-exec
	dir      string            // for temporary files
}

// An outputCost is what one measurement consumed.
type outputCost struct {
	client     usage
	clusterCPU time.Duration
}

func newOutputBench(w outputWorkload, program, dir string) *outputBench {
	return &outputBench{workload: w, outputs: w.outputs(), program: program, dir: dir}
}

// measure runs the workload on a new cluster. It fails unless the interface delivers all the output.
func (b *outputBench) measure(ctx context.Context, iface outputInterface) (outputCost, error) {
	ctx, cancel := context.WithTimeout(ctx, clientTimeout)
	defer cancel()

	dir, err := os.MkdirTemp(b.dir, "client")
	if err != nil {
		return outputCost{}, err
	}
	defer os.RemoveAll(dir)

	// The client prints to a file, so that no reader competes with it or holds it up.
	stdout, err := os.Create(filepath.Join(dir, "stdout"))
	if err != nil {
		return outputCost{}, err
	}
	defer stdout.Close()

	cmd, err := b.clientCommand(ctx, iface, dir)
	if err != nil {
		return outputCost{}, err
	}
	cmd.Dir = dir
	cmd.Stdout = stdout

	var cost outputCost
	switch {
	case iface.client == sshClient:
		cost.client, err = runProcess(cmd)
	case b.workload.realCommand != "":
		cost, err = runOnRealCluster(ctx, cmd, b.nodeNames())
	default:
		cost, err = runOnFakeCluster(cmd, b.outputs)
	}
	if err != nil {
		return outputCost{}, err
	}

	printed, err := os.ReadFile(stdout.Name())
	if err != nil {
		return outputCost{}, err
	}
	received, err := iface.decode(printed, dir)
	if err != nil {
		return outputCost{}, fmt.Errorf("decode what the client printed: %w", err)
	}
	return cost, b.checkComplete(iface, received)
}

func (b *outputBench) nodeNames() []string {
	return slices.Sorted(maps.Keys(b.outputs))
}

// clientCommand returns the command that starts the client of an interface, which will run in dir.
func (b *outputBench) clientCommand(
	ctx context.Context, iface outputInterface, dir string,
) (*exec.Cmd, error) {
	command := cmp.Or(b.workload.realCommand, fakeCommand)
	args := slices.Concat(iface.args, []string{"-node=^" + outputNodePrefix, command})

	// The paths must be absolute, because the client runs in another directory.
	var program string
	var err error
	switch iface.client {
	case libraryClient:
		program, err = os.Executable()
		args = iface.args
	case programClient:
		program, err = filepath.Abs(b.program)
	case consulClient:
		program, err = devcluster.Binary(ctx)
	case sshClient:
		return sshCommand(ctx, dir, command, b.nodeNames())
	}
	if err != nil {
		return nil, err
	}
	return exec.CommandContext(ctx, program, args...), nil
}

// runOnFakeCluster runs a client against an exectest cluster that this process serves.
func runOnFakeCluster(cmd *exec.Cmd, outputs map[string][]byte) (outputCost, error) {
	var nodes []exectest.Option
	for name, output := range outputs {
		nodes = append(nodes, exectest.Node(name, exectest.Run(printing(output))))
	}
	srv := exectest.NewServer(nodes...)
	defer srv.Close()

	runtime.GC() // otherwise the garbage of the previous measurement would count towards this one

	return runAgainst(cmd, endpoint{address: srv.URL}, func() time.Duration { return cpuTime(os.Getpid()) })
}

// printing returns a handler that prints output, as fast as the fake agent accepts it.
func printing(output []byte) exectest.Handler {
	return func(_ context.Context, job *exectest.Job) int {
		for piece := range slices.Chunk(output, pipeSize) {
			job.Output.Write(piece)
		}
		return 0
	}
}

// runOnRealCluster runs a client against a server and the named agents. Only the server's CPU time
// counts as that of the cluster.
func runOnRealCluster(ctx context.Context, cmd *exec.Cmd, names []string) (_ outputCost, err error) {
	nodes := []devcluster.Node{{Name: serverName, Server: true}}
	for _, name := range names {
		nodes = append(nodes, devcluster.Node{Name: name})
	}
	cluster, err := devcluster.New(ctx, devcluster.Config{Nodes: nodes})
	if err != nil {
		return outputCost{}, err
	}
	defer func() { err = errors.Join(err, cluster.Close()) }()
	time.Sleep(warmUpTime)

	serverCPU := func() time.Duration { return serverCPUTime(cluster) }
	return runAgainst(cmd, endpointAt(cluster, cluster.Address(serverName)), serverCPU)
}

// runAgainst runs a client against the cluster of an agent. clusterCPU returns the CPU time that the
// cluster has used so far.
func runAgainst(cmd *exec.Cmd, agent endpoint, clusterCPU func() time.Duration) (outputCost, error) {
	cmd.Env = agent.environment()

	before := clusterCPU()
	used, err := runProcess(cmd)
	return outputCost{client: used, clusterCPU: clusterCPU() - before}, err
}

// checkComplete returns an error unless received matches the output of every node.
func (b *outputBench) checkComplete(iface outputInterface, received digests) error {
	for node, output := range b.outputs {
		want := make(digests)
		if iface.dropsNewlines {
			want.addWithoutNewlines(node, output)
		} else {
			want.add(node, output)
		}

		if got := received[node]; got != want[node] {
			return fmt.Errorf("the output of %s has %v, want %v", node, got, want[node])
		}
	}
	return nil
}
