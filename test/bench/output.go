package main

// This file prints the table of the subcommand output.

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

var (
	workPattern      = regexpFlag("work", "output: measure only the work that matches this `regexp`")
	interfacePattern = regexpFlag("interface", "output: measure only the interfaces that match this `regexp`")
	programPath      = flag.String("program", "", "output: measure this `binary` instead of cmd/consul-exec")
	compareSSH       = flag.Bool("ssh", false, "output: compare real agents with OpenSSH; needs sshd")
)

// regexpFlag defines a flag whose default matches everything.
func regexpFlag(name, usage string) *regexp.Regexp {
	pattern := new(regexp.Regexp)
	flag.TextVar(pattern, name, regexp.MustCompile(""), usage)
	return pattern
}

// An outputRow holds the medians for one interface, in seconds and bytes.
type outputRow struct {
	name       string
	elapsed    float64
	clientCPU  float64
	clusterCPU float64
	peakMemory float64
	err        error // why a measurement failed; the row then has no figures
}

// printOutput prints what it costs to receive large output through each interface. An interface
// that fails or loses output does not stop the others, but makes printOutput return an error.
func printOutput(ctx context.Context, repetitions int) error {
	dir, err := os.MkdirTemp("", "bench-output")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)

	program := *programPath
	if program == "" {
		program, err = buildProgram(ctx, dir)
		if err != nil {
			return err
		}
	}

	fmt.Println("| work | interface | time | against the fastest | client CPU | against the least " +
		"| cluster CPU | peak memory |")
	fmt.Println("|---|---|---:|---:|---:|---:|---:|---:|")

	var errs []error
	numRows := 0
	for _, w := range outputWorkloads() {
		interfaces := selectedInterfaces(w)
		if len(interfaces) == 0 {
			continue
		}

		bench := newOutputBench(w, program, dir)
		rows := measureOutputRows(ctx, bench, interfaces, repetitions)
		if ctx.Err() != nil {
			return ctx.Err()
		}

		printOutputRows(w, rows)
		numRows += len(rows)
		for _, row := range rows {
			if row.err != nil {
				errs = append(errs, fmt.Errorf("%s, %s: %w", w.name, row.name, row.err))
			}
		}
	}

	if numRows == 0 {
		return errors.New("no row matches -work and -interface")
	}
	return errors.Join(errs...)
}

// buildProgram builds cmd/consul-exec into dir, and returns the path of the binary.
func buildProgram(ctx context.Context, dir string) (string, error) {
	goMod, err := exec.CommandContext(ctx, "go", "env", "GOMOD").Output()
	if err != nil {
		return "", fmt.Errorf("find the repository: %w", err)
	}
	root := filepath.Dir(strings.TrimSpace(string(goMod)))

	program := filepath.Join(dir, "consul-exec.exe") // only Windows needs the suffix
	build := exec.CommandContext(ctx, "go", "build", "-o", program)
	build.Dir = filepath.Join(root, "cmd", "consul-exec")
	if output, err := build.CombinedOutput(); err != nil {
		return "", fmt.Errorf("build the program: %w: %s", err, output)
	}
	return program, nil
}

// selectedInterfaces returns the interfaces that the flags select for a workload.
func selectedInterfaces(w outputWorkload) []outputInterface {
	if !workPattern.MatchString(w.name) {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(w.interfaces), func(i outputInterface) bool {
		return !interfacePattern.MatchString(i.name)
	})
}

// measureOutputRows returns a row for each interface. The interfaces take turns, so that a
// period of other load on the machine does not affect all the samples of one interface.
func measureOutputRows(
	ctx context.Context, bench *outputBench, interfaces []outputInterface, repetitions int,
) []outputRow {
	samples := make([][]outputCost, len(interfaces))
	errs := make([]error, len(interfaces))
	for range repetitions {
		for i, iface := range interfaces {
			if errs[i] != nil || ctx.Err() != nil {
				continue
			}
			cost, err := bench.measure(ctx, iface)
			samples[i] = append(samples[i], cost)
			errs[i] = err
		}
	}

	var rows []outputRow
	for i, iface := range interfaces {
		row := medianRow(samples[i])
		row.name = iface.name
		row.err = errs[i]
		rows = append(rows, row)
	}
	return rows
}

func medianRow(samples []outputCost) outputRow {
	var elapsed, clientCPU, clusterCPU, peakMemory []float64
	for _, cost := range samples {
		elapsed = append(elapsed, cost.client.elapsed.Seconds())
		clientCPU = append(clientCPU, cost.client.cpu.Seconds())
		clusterCPU = append(clusterCPU, cost.clusterCPU.Seconds())
		peakMemory = append(peakMemory, float64(cost.client.peakMemory))
	}
	return outputRow{
		elapsed:    median(elapsed),
		clientCPU:  median(clientCPU),
		clusterCPU: median(clusterCPU),
		peakMemory: median(peakMemory),
	}
}

// printOutputRows prints the rows of a workload, and compares each row with the best of them.
func printOutputRows(w outputWorkload, rows []outputRow) {
	var elapsed, clientCPU []float64
	for _, row := range rows {
		if row.err == nil {
			elapsed = append(elapsed, row.elapsed)
			clientCPU = append(clientCPU, row.clientCPU)
		}
	}

	for _, row := range rows {
		if row.err != nil {
			fmt.Printf("| %s | %s | failed | | | | | |\n", w.name, row.name)
			continue
		}
		fmt.Printf("| %s | %s | %.2f s | %.1f × | %.2f s | %.1f × | %.2f s | %.0f MB |\n",
			w.name, row.name,
			row.elapsed, row.elapsed/slices.Min(elapsed),
			row.clientCPU, row.clientCPU/slices.Min(clientCPU),
			row.clusterCPU, row.peakMemory/megabyte)
	}
}
