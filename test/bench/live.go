package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/internal/testsupport/devcluster"
)

// A liveWorkload is a command that prints timestamps: Unix nanoseconds, each followed by
// "\n" or "\r". All other output is spaces.
type liveWorkload struct {
	name    string
	command string
}

var liveWorkloads = []liveWorkload{
	{name: "a line every 0.05 s", command: repeat(120, "date +%s%N; sleep 0.05")},
	{name: "a line every 0.3 s", command: repeat(20, "date +%s%N; sleep 0.3")},
	{name: "a line every second", command: repeat(6, "date +%s%N; sleep 1")},
	{name: "a progress bar", command: repeat(60, `printf '%s\r' $(date +%s%N); sleep 0.1`)},
	{
		name:    "1 MB, then a line every 0.3 s",
		command: "printf %1000000s; " + repeat(20, "date +%s%N; sleep 0.3"),
	},
	{name: "100 KB/s", command: repeat(30, "date +%s%N; printf %10000s; sleep 0.1")},
	{name: "1 MB/s", command: repeat(30, "date +%s%N; printf %100000s; sleep 0.1")},
	{name: "one line, and exit", command: "date +%s%N"},
}

// repeat returns shell text that runs a command n times.
func repeat(n int, command string) string {
	return fmt.Sprintf("for i in $(seq %d); do %s; done", n, command)
}

// printLive prints how old output is when it reaches a callback, with WithLiveOutput and
// without. The commands run one after the other, on one real node that is no server.
func printLive(ctx context.Context, repetitions int) (err error) {
	cluster, err := devcluster.New(ctx, devcluster.Config{Nodes: devcluster.Nodes(1, 1)})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, cluster.Close()) }()

	plain := []consulexec.Option{
		consulexec.WithClient(cluster.Client(serverName)),
		consulexec.WithoutServers(),
	}
	clients := []struct {
		name    string
		options []consulexec.Option
	}{
		{name: "without", options: plain},
		{name: "with", options: append(slices.Clone(plain), consulexec.WithLiveOutput())},
	}

	fmt.Println("| output | `WithLiveOutput` | age, median | age, most | chunks | the run takes |")
	fmt.Println("|---|---|---:|---:|---:|---:|")
	for _, w := range liveWorkloads {
		for _, client := range clients {
			cells, err := measureLive(ctx, w, client.options, repetitions)
			if err != nil {
				return fmt.Errorf("%s, %s the option: %w", w.name, client.name, err)
			}
			fmt.Printf("| %s | %s | %s |\n", w.name, client.name, cells)
		}
	}
	return nil
}

// measureLive repeats a workload, and returns the cells of its row. The ages are those of
// all runs together.
func measureLive(
	ctx context.Context, w liveWorkload, options []consulexec.Option, repetitions int,
) (string, error) {
	var ages, chunks, durations []float64
	for range repetitions {
		var meter ageMeter
		withMeter := append(slices.Clone(options), consulexec.OnOutput(meter.receive))

		start := time.Now()
		if _, err := consulexec.Run(ctx, w.command, withMeter...); err != nil {
			return "", err
		}
		durations = append(durations, time.Since(start).Seconds())

		if len(meter.ages) == 0 {
			return "", errors.New("the command has printed no timestamp")
		}
		ages = append(ages, meter.ages...)
		chunks = append(chunks, float64(meter.chunks))
	}

	return fmt.Sprintf("%.2f s | %.2f s | %.0f | %.1f s",
		median(ages), slices.Max(ages), median(chunks), median(durations)), nil
}

// An ageMeter measures the age of the timestamps in the output of one node.
type ageMeter struct {
	ages    []float64 // in seconds
	chunks  int
	partial string // the beginning of a timestamp whose end has not arrived
}

func (m *ageMeter) receive(_ string, chunk []byte) {
	m.chunks++

	text := strings.ReplaceAll(string(chunk), " ", "")
	lines := strings.Split(m.partial+strings.ReplaceAll(text, "\r", "\n"), "\n")
	m.partial = lines[len(lines)-1]

	for _, line := range lines[:len(lines)-1] {
		if nanos, err := strconv.ParseInt(line, 10, 64); err == nil {
			m.ages = append(m.ages, time.Since(time.Unix(0, nanos)).Seconds())
		}
	}
}
