// Bench measures what runs cost, and prints tables in Markdown. docs/internals/measurements.md has the
// main figures. Each subcommand prints one table:
//
//	go run ./test/bench one             # one run, compared with `consul exec`
//	go run ./test/bench nodes           # many nodes
//	go run ./test/bench -runs 5 busy    # many nodes on a busy machine
//	go run ./test/bench runs            # many runs at once
//	go run ./test/bench -runs 21 read   # Status and ListRuns
//	go run ./test/bench -runs 11 idle   # a repeated call that has nothing left to do
//	go run ./test/bench -runs 3 health  # a wait for the health of a large service
//	go run ./test/bench -runs 21 gossip # small runs, with two intervals of gossip
//	go run ./test/bench live            # the age of output, with WithLiveOutput and without
//	go run ./test/bench -runs 2 faults  # what faults do to runs
//	go run ./test/bench -runs 3 output  # large output, through each interface
//
// Four flags apply to output alone. -work and -interface select rows by regular
// expressions, -ssh adds OpenSSH to the rows of real agents, and -program measures an
// existing binary, such as an earlier release:
//
//	go run ./test/bench -work '^100 MB' -interface 'Result|json' output
//
// Set CONSUL_VERSION to choose the Consul; see [devcluster.Binary]. The server's CPU
// time and the peak memory need Linux. Ctrl-C stops all processes and removes all
// files.
//
// To read the code, start with the function measure: it starts a cluster, puts a
// counting proxy before it, and runs a client in a process of its own. The subcommand
// output uses a fake cluster instead, and starts at printOutput.
package main

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"slices"
	"strings"
	"time"
)

// The clients that are measured, by their names in the tables.
const (
	clientDefault    = "consulexec"
	clientWithClient = "consulexec, `WithClient`"
	clientConsulExec = "`consul exec`"
	clientNone       = "none: the nodes write alone"
)

// subcommands print one table each. They measure every row several times.
var subcommands = map[string]func(ctx context.Context, repetitions int) error{
	"one":    oneRun.print,
	"nodes":  manyNodes.print,
	"busy":   busyMachine.print,
	"runs":   manyRuns.print,
	"read":   printReading,
	"idle":   printIdle,
	"health": printHealth,
	"gossip": printGossip,
	"live":   printLive,
	"faults": printFaults,
	"output": printOutput,
}

var oneRun = table{
	clients: []string{clientDefault, clientConsulExec},
	workloads: []workload{
		{runs: 1, duration: time.Second},
		{runs: 1, duration: 2 * time.Second, nodes: 1000, chunks: 1, chunkSize: 200},
		{runs: 1, duration: 10 * time.Second, nodes: 5000, chunks: 5, chunkSize: 1000},
		{runs: 1, duration: 15 * time.Second, nodes: 1, chunks: 2560, chunkSize: 4096},
	},
}

var manyNodes = table{
	clients: []string{clientDefault, clientNone},
	workloads: []workload{
		{runs: 1, duration: 4 * time.Second, nodes: 20000, chunks: 1, chunkSize: 200},
		{runs: 1, duration: 10 * time.Second, nodes: 20000, chunks: 5, chunkSize: 500},
		{runs: 1, duration: 45 * time.Second, nodes: 50, chunks: 200, chunkSize: 4096},
	},
}

var busyMachine = table{
	clients: []string{clientDefault},
	workloads: []workload{
		{runs: 1, duration: time.Second, nodes: 20000, chunks: 1, chunkSize: 200, busy: true},
		{runs: 1, duration: time.Second, nodes: 20000, chunks: 1, chunkSize: 200, busy: true, silent: 30},
		{runs: 1, duration: time.Second, nodes: 20000, chunks: 1, chunkSize: 200, busy: true, silent: 20000},
	},
}

var manyRuns = table{
	clients: []string{clientDefault, clientWithClient},
	workloads: []workload{
		{runs: 250, duration: 3 * time.Second},
		{runs: 1000, duration: 3 * time.Second},
	},
}

func main() {
	if isClientProcess() {
		clientMain()
		return
	}

	repetitions := flag.Int("runs", 1,
		"how often to measure; the tables have medians, or count the nodes of all runs")
	flag.Parse()
	printTable := subcommands[flag.Arg(0)]
	if printTable == nil || flag.NArg() > 1 || *repetitions < 1 {
		fmt.Fprintln(os.Stderr,
			"usage: bench [flags] one|nodes|busy|runs|read|idle|health|gossip|live|faults|output")
		flag.PrintDefaults()
		os.Exit(2)
	}

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	err := printTable(ctx, *repetitions)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "bench:", err)
		os.Exit(1)
	}
}

// A table has a row for each combination of workload and client.
type table struct {
	clients   []string
	workloads []workload
}

// A metric is one cell of a table.
type metric struct {
	name   string // the heading of its column
	format string // for printing value
	value  float64
}

// print prints each row as soon as it is measured.
func (t table) print(ctx context.Context, repetitions int) error {
	needsHeader := true
	for _, w := range t.workloads {
		for _, client := range t.clients {
			metrics, err := measureMedians(ctx, w, client, repetitions)
			if err != nil {
				return fmt.Errorf("%v, %s: %w", w, client, err)
			}

			// Only a measurement says which columns there are.
			if needsHeader {
				printHeader(metrics)
				needsHeader = false
			}
			printRow(w, client, metrics)
		}
	}
	return nil
}

func printHeader(metrics []metric) {
	fmt.Print("| work | client |")
	for _, m := range metrics {
		fmt.Printf(" %s |", m.name)
	}
	fmt.Println()
	fmt.Println("|---|---|" + strings.Repeat("---:|", len(metrics)))
}

func printRow(w workload, client string, metrics []metric) {
	fmt.Printf("| %v | %s |", w, client)
	for _, m := range metrics {
		fmt.Printf(" "+m.format+" |", m.value)
	}
	fmt.Println()
}

// measureMedians repeats a measurement and returns the median of each metric.
func measureMedians(ctx context.Context, w workload, client string, repetitions int) ([]metric, error) {
	var metrics []metric
	samples := make(map[string][]float64) // by the name of the metric
	for range repetitions {
		var err error
		metrics, err = measure(ctx, w, client)
		if err != nil {
			return nil, err
		}
		for _, m := range metrics {
			samples[m.name] = append(samples[m.name], m.value)
		}
	}

	for i, m := range metrics {
		metrics[i].value = median(samples[m.name])
	}
	return metrics, nil
}

// median sorts values and returns their median, or 0 if there are none.
func median(values []float64) float64 {
	if len(values) == 0 {
		return 0
	}
	slices.Sort(values)
	return values[len(values)/2]
}
