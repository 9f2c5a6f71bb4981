package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/test/devcluster"
	"github.com/consulexec/consulexec/test/faults"
)

// printAccidents has accidents happen to runs, and prints how many nodes are reported
// whole: with all lines, once, in order, and the right status. Each group of accidents
// has a cluster, and all groups take place at once.
func printAccidents(ctx context.Context, runs int) error {
	rows, errs := make([]string, len(faults.Groups)), make([]error, len(faults.Groups))
	var measuring sync.WaitGroup
	for i, group := range faults.Groups {
		measuring.Go(func() { rows[i], errs[i] = measureGroup(ctx, group, runs) })
	}
	measuring.Wait()
	fmt.Println("| accident | whole without recovery | with `WithRecovery` | `consul exec` |\n|---|---:|---:|---:|")
	fmt.Print(strings.Join(rows, ""))
	return errors.Join(errs...)
}

// measureGroup returns a row for each accident of a group.
func measureGroup(ctx context.Context, group faults.Group, runs int) (rows string, err error) {
	dir, err := os.MkdirTemp("", "consulexec-bench-")
	if err != nil {
		return "", err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	cluster, err := devcluster.New(ctx, devcluster.Config{Nodes: faults.Nodes(dir)})
	if err != nil {
		return "", err
	}
	defer func() { err = errors.Join(err, cluster.Close()) }()
	for _, accident := range group.Accidents {
		rows += "| " + accident.Name + " |"
		for _, run := range []unluckyRun{runOwn(), runOwn(consulexec.WithRecovery(accident.Patience)), runConsulExec} {
			whole, of := 0, 0
			for i := range runs {
				after := time.Second + 8*time.Second*time.Duration(i)/time.Duration(runs)
				n, err := measureAccident(ctx, cluster, dir, accident, after, run)
				if ctx.Err() != nil {
					return "", context.Cause(ctx)
				}
				if err != nil {
					fmt.Fprintf(os.Stderr, "%s: a run does not count: %v\n", accident.Name, err)
					continue
				}
				whole, of = whole+n, of+len(cluster.Nodes())
			}
			rows += fmt.Sprintf(" %d of %d |", whole, of)
		}
		rows += "\n"
	}
	return rows, nil
}

// measureAccident has an accident happen to a run, some time after the command has
// started. It returns how many nodes are reported whole.
func measureAccident(ctx context.Context, cluster *devcluster.Cluster, dir string, a faults.Accident, after time.Duration, run unluckyRun) (whole int, err error) {
	dir, err = os.MkdirTemp(dir, "command-")
	if err != nil {
		return 0, err
	}
	proxy, err := faults.NewProxy(cluster.Address("client-1"))
	if err != nil {
		return 0, err
	}
	defer proxy.Close()
	v := &faults.Victim{Cluster: cluster, Proxy: proxy, Command: faults.NewCommand(dir, a.Restarts)}
	ctx, end := context.WithTimeout(ctx, 3*time.Minute) // `consul exec` may wait for ever
	defer end()
	happened := make(chan error, 1)
	go func() { happened <- a.Happen(ctx, v, after) }()
	whole, err = run(ctx, v)
	end()
	return whole, errors.Join(err, <-happened)
}

// An unluckyRun runs a victim's command, and returns how many nodes are reported whole.
type unluckyRun func(ctx context.Context, v *faults.Victim) (whole int, err error)

func runOwn(options ...consulexec.Option) unluckyRun {
	return func(ctx context.Context, v *faults.Victim) (whole int, err error) {
		client, err := api.NewClient(&api.Config{Address: v.Proxy.Address()})
		if err != nil {
			return 0, err
		}
		result, _ := consulexec.Run(ctx, v.Command.Text, append(options, consulexec.WithClient(client))...)
		for _, n := range result.Nodes {
			if v.Command.Whole(string(n.Output), n.ExitCode) {
				whole++
			}
		}
		return whole, nil
	}
}

func runConsulExec(ctx context.Context, v *faults.Victim) (whole int, err error) {
	binary, err := devcluster.Binary(ctx)
	if err != nil {
		return 0, err
	}
	cmd := exec.CommandContext(ctx, binary, "exec", v.Command.Text)
	cmd.Env = append(os.Environ(), api.HTTPAddrEnvName+"="+v.Proxy.Address())
	printed, _ := cmd.Output() // it fails if the accident ends it
	output, status := parseConsulExec(printed)
	for node, code := range status {
		if n, err := strconv.Atoi(code); err == nil && v.Command.Whole(string(output[node]), n) {
			whole++
		}
	}
	return whole, nil
}
