// Bench measures the tables of docs/measurements.md, and that of the accidents in
// docs/reliability.md. It prints them in Markdown:
//
//	go run ./test/bench -runs 3 one        # one run, beside `consul exec`
//	go run ./test/bench nodes              # many nodes
//	go run ./test/bench -runs 5 busy       # many nodes on a busy machine
//	go run ./test/bench runs               # many runs at once
//	go run ./test/bench -runs 2 accidents  # what accidents do to runs
//
// Set CONSUL_VERSION to choose the Consul; see [devcluster.Binary]. The server's CPU
// time and the peak memory need Linux. Ctrl-C stops all processes and removes all
// files.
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

// The clients, by their names in the tables.
const (
	ownClient  = "consulexec"
	withClient = "consulexec, `WithClient`"
	consulExec = "`consul exec`"
	noClient   = "none: the nodes write alone"
)

// tables are what this program prints, by the names of its argument.
var tables = map[string]func(ctx context.Context, runs int) error{
	"one": table{[]string{ownClient, consulExec}, []work{
		{runs: 1, over: time.Second},
		{runs: 1, over: 2 * time.Second, nodes: 1000, chunks: 1, size: 200},
		{runs: 1, over: 10 * time.Second, nodes: 5000, chunks: 5, size: 1000},
		{runs: 1, over: 15 * time.Second, nodes: 1, chunks: 2560, size: 4096},
	}}.print,
	"nodes": table{[]string{ownClient, noClient}, []work{
		{runs: 1, over: 4 * time.Second, nodes: 20000, chunks: 1, size: 200},
		{runs: 1, over: 10 * time.Second, nodes: 20000, chunks: 5, size: 500},
		{runs: 1, over: 45 * time.Second, nodes: 50, chunks: 200, size: 4096},
	}}.print,
	"busy": table{[]string{ownClient}, []work{
		{runs: 1, over: time.Second, nodes: 20000, chunks: 1, size: 200, busy: true},
		{runs: 1, over: time.Second, nodes: 20000, chunks: 1, size: 200, busy: true, silent: 30},
		{runs: 1, over: time.Second, nodes: 20000, chunks: 1, size: 200, busy: true, silent: 20000},
	}}.print,
	"runs": table{[]string{ownClient, withClient}, []work{
		{runs: 250, over: 3 * time.Second},
		{runs: 1000, over: 3 * time.Second},
	}}.print,
	"accidents": printAccidents,
}

func main() {
	if isClient() {
		clientMain()
		return
	}
	runs := flag.Int("runs", 1, "how often to measure; the tables have medians, or count the nodes of all runs")
	flag.Parse()
	printTable := tables[flag.Arg(0)]
	if printTable == nil || *runs < 1 {
		fmt.Fprintln(os.Stderr, "usage: bench [-runs n] one|nodes|busy|runs|accidents")
		os.Exit(2)
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	if err := printTable(ctx, *runs); err != nil {
		fmt.Fprintln(os.Stderr, "bench:", err)
		os.Exit(1)
	}
}

// A table has a row for each work and client.
type table struct {
	clients []string
	works   []work
}

// print measures each row several times, and prints the medians.
func (t table) print(ctx context.Context, runs int) error {
	for i, w := range t.works {
		for j, client := range t.clients {
			var measured [][]figure
			for range runs {
				figures, err := measure(ctx, w, client)
				if err != nil {
					return fmt.Errorf("%v, %s: %w", w, client, err)
				}
				measured = append(measured, figures)
			}
			if i+j == 0 {
				fmt.Print("| work | client |")
				for _, f := range measured[0] {
					fmt.Printf(" %s |", f.name)
				}
				fmt.Println("\n|---|---|" + strings.Repeat("---:|", len(measured[0])))
			}
			fmt.Printf("| %v | %s |", w, client)
			for k, f := range measured[0] {
				var values []float64
				for _, figures := range measured {
					values = append(values, figures[k].value)
				}
				fmt.Printf(" "+f.format+" |", median(values))
			}
			fmt.Println()
		}
	}
	return nil
}

// A figure is in a column of a table.
type figure struct {
	name   string
	format string // of the value
	value  float64
}

// median returns the median, or 0 if there are no values.
func median(values []float64) float64 {
	if len(values) == 0 {
		return 0
	}
	slices.Sort(values)
	return values[len(values)/2]
}
