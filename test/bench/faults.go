package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/internal/testsupport/devcluster"
	"github.com/consulexec/consulexec/internal/testsupport/faults"
)

// faultRunTimeout ends a run with a fault, since `consul exec` may wait forever.
const faultRunTimeout = 3 * time.Minute

// printFaults injects faults into runs, and prints how many nodes have a complete result:
// every line once and in order, and the right exit status. The groups of faults are
// measured concurrently, on a cluster each.
func printFaults(ctx context.Context, repetitions int) error {
	rows := make([]string, len(faults.Groups))
	errs := make([]error, len(faults.Groups))
	var wg sync.WaitGroup
	for i, group := range faults.Groups {
		wg.Go(func() { rows[i], errs[i] = measureGroup(ctx, group, repetitions) })
	}
	wg.Wait()

	fmt.Println("| fault | complete without recovery | with `WithRecovery` | `consul exec` |")
	fmt.Println("|---|---:|---:|---:|")
	fmt.Print(strings.Join(rows, ""))
	return errors.Join(errs...)
}

// measureGroup returns the table's rows for a group of faults.
func measureGroup(ctx context.Context, group faults.Group, repetitions int) (rows string, err error) {
	dir, err := os.MkdirTemp("", "consulexec-bench-")
	if err != nil {
		return "", err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()

	// The figures are meant for the timing of production, in every group.
	cluster, err := devcluster.New(ctx, devcluster.Config{Nodes: faults.Nodes(dir), FastElections: true})
	if err != nil {
		return "", err
	}
	defer func() { err = errors.Join(err, cluster.Close()) }()

	for _, fault := range group.Faults {
		columns := []runFunc{
			runLibrary(),
			runLibrary(consulexec.WithRecovery(fault.RecoveryTimeout)),
			runConsulExec,
		}

		rows += "| " + fault.Name + " |"
		for _, run := range columns {
			trial := faultTrial{cluster: cluster, dir: dir, fault: fault, run: run}
			complete, total, err := trial.repeat(ctx, repetitions)
			if err != nil {
				return "", err
			}
			rows += fmt.Sprintf(" %d of %d |", complete, total)
		}
		rows += "\n"
	}
	return rows, nil
}

// A faultTrial injects one fault into the runs of one client.
type faultTrial struct {
	cluster *devcluster.Cluster
	dir     string // for the files of the commands
	fault   faults.Fault
	run     runFunc
}

// repeat injects the fault into several runs, at moments that are spread evenly over the
// command's ten seconds. It returns how many nodes had a complete result, and out of how
// many. Runs in which the fault could not be injected are not counted.
func (t faultTrial) repeat(ctx context.Context, repetitions int) (complete, total int, err error) {
	for i := range repetitions {
		delay := time.Second + 8*time.Second*time.Duration(i)/time.Duration(repetitions)
		n, err := t.once(ctx, delay)
		if ctx.Err() != nil {
			return 0, 0, context.Cause(ctx)
		}
		if err != nil {
			fmt.Fprintf(os.Stderr, "%s: a run does not count: %v\n", t.fault.Name, err)
			continue
		}

		complete += n
		total += len(t.cluster.Nodes())
	}
	return complete, total, nil
}

// once injects the fault into one run, delay after the command has started. It returns
// how many nodes had a complete result.
func (t faultTrial) once(ctx context.Context, delay time.Duration) (complete int, err error) {
	dir, err := os.MkdirTemp(t.dir, "command-")
	if err != nil {
		return 0, err
	}
	proxy, err := faults.NewProxy(t.cluster.Address("client-1"))
	if err != nil {
		return 0, err
	}
	defer proxy.Close()
	target := &faults.Target{Cluster: t.cluster, Proxy: proxy, Command: t.fault.NewCommand(dir)}

	ctx, cancel := context.WithTimeout(ctx, faultRunTimeout)
	defer cancel()
	injected := make(chan error, 1)
	go func() { injected <- t.fault.Inject(ctx, target, delay) }()

	complete, err = t.run(ctx, target)
	cancel() // cuts short a fault that outlasts the run
	return complete, errors.Join(err, <-injected)
}

// A runFunc runs a target's command, and returns how many nodes had a complete result.
// A run that fails because of the fault is not an error.
type runFunc func(ctx context.Context, target *faults.Target) (complete int, err error)

// runLibrary returns a runFunc that calls consulexec.Run with the options.
func runLibrary(options ...consulexec.Option) runFunc {
	return func(ctx context.Context, target *faults.Target) (complete int, err error) {
		client, err := api.NewClient(&api.Config{
			Address: target.Proxy.Address(),
			Token:   target.Cluster.ManagementToken(),
		})
		if err != nil {
			return 0, err
		}

		all := append([]consulexec.Option{consulexec.WithClient(client)}, options...)
		result, _ := consulexec.Run(ctx, target.Command.Text, all...)
		for _, node := range result.Nodes {
			if target.Command.IsComplete(string(node.Output), node.ExitCode) {
				complete++
			}
		}
		return complete, nil
	}
}

// runConsulExec is the runFunc for `consul exec`.
func runConsulExec(ctx context.Context, target *faults.Target) (complete int, err error) {
	binary, err := devcluster.Binary(ctx)
	if err != nil {
		return 0, err
	}

	cmd := exec.CommandContext(ctx, binary, "exec", target.Command.Text)
	cmd.Env = endpointAt(target.Cluster, target.Proxy.Address()).environment()
	stdout, _ := cmd.Output()

	outputs, exitCodes := parseConsulExec(stdout)
	for node, code := range exitCodes {
		if target.Command.IsComplete(string(outputs[node]), code) {
			complete++
		}
	}
	return complete, nil
}
