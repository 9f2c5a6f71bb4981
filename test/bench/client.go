package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/internal/testsupport/devcluster"
)

const (
	// clientTimeout is how long a client's process may run.
	clientTimeout = 10 * time.Minute

	// memoryInterval is how often a client's peak memory is read. The last interval goes unseen,
	// and the shortest clients run for a few hundredths of a second.
	memoryInterval = 5 * time.Millisecond
)

// A report is what a client has reported about one run. The client's process sends it as
// JSON.
type report struct {
	Succeeded   int   // nodes that exited with 0
	OutputBytes int   // of these nodes
	LastExit    int64 // the latest time that one of them printed, in Unix nanoseconds
	Ended       time.Time
	Err         string
}

// addSuccess counts a node that exited with 0 after it printed outputBytes. The output
// itself may be truncated.
func (r *report) addSuccess(output []byte, outputBytes int) {
	r.Succeeded++
	r.OutputBytes += outputBytes

	// Only real nodes print the time.
	exited, err := strconv.ParseInt(strings.TrimSpace(string(output)), 10, 64)
	if err == nil {
		r.LastExit = max(r.LastExit, exited)
	}
}

// usage is what a client's process has consumed.
type usage struct {
	elapsed    time.Duration
	cpu        time.Duration
	peakMemory int // in bytes
}

// runClient runs a workload with a client that reaches Consul at agent, and returns a
// report for each run.
//
// The library gets a process of its own, as `consul exec` does: this program starts
// itself with the same arguments, followed by the number of runs and the client's name.
//
//	exec -node REGEXP COMMAND [RUNS CLIENT]
func runClient(ctx context.Context, w workload, client string, agent endpoint) ([]report, usage, error) {
	ctx, cancel := context.WithTimeout(ctx, clientTimeout)
	defer cancel()

	program := os.Args[0]
	args := []string{"exec", "-node", w.nodeRegexp(), w.command()}
	if client == clientConsulExec {
		var err error
		program, err = devcluster.Binary(ctx)
		if err != nil {
			return nil, usage{}, err
		}
	} else {
		args = append(args, strconv.Itoa(w.runs), client)
	}

	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Env = agent.environment()
	var stdout bytes.Buffer
	cmd.Stdout = &stdout
	used, err := runProcess(cmd)
	if err != nil {
		return nil, usage{}, err
	}

	if client == clientConsulExec {
		return []report{reportOfConsulExec(stdout.Bytes())}, used, nil
	}
	var reports []report
	err = json.Unmarshal(stdout.Bytes(), &reports)
	return reports, used, err
}

// runProcess runs cmd, and returns what it consumed.
func runProcess(cmd *exec.Cmd) (usage, error) {
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	if err := cmd.Start(); err != nil {
		return usage{}, err
	}

	start := time.Now()
	exited := make(chan error, 1)
	go func() { exited <- cmd.Wait() }()

	var used usage
	for {
		select {
		case <-time.After(memoryInterval):
			// The peak can be read only while the process is running.
			used.peakMemory = max(used.peakMemory, peakMemory(cmd.Process.Pid))

		case err := <-exited:
			if err != nil {
				return usage{}, fmt.Errorf("%w: %s", err, strings.TrimSpace(stderr.String()))
			}
			used.elapsed = time.Since(start)
			used.cpu = cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()
			return used, nil
		}
	}
}

// An endpoint is the address of an agent, or of a proxy to it, with the token that the agent needs.
type endpoint struct {
	address string
	token   string
}

// endpointAt returns the endpoint that reaches the cluster at address.
func endpointAt(cluster *devcluster.Cluster, address string) endpoint {
	return endpoint{address: address, token: cluster.ManagementToken()}
}

// environment returns the environment of a client in another process.
func (e endpoint) environment() []string {
	return append(os.Environ(), api.HTTPAddrEnvName+"="+e.address, api.HTTPTokenEnvName+"="+e.token)
}

// config configures a client in this process.
func (e endpoint) config() *api.Config {
	config := api.DefaultConfig()
	config.Address = e.address
	config.Token = e.token
	config.Transport.DisableCompression = true // as in the library's own client
	return config
}

// isClientProcess reports whether the benchmark started this process as a client.
func isClientProcess() bool {
	return isReceiverProcess() || (len(os.Args) == 7 && os.Args[1] == "exec")
}

// clientMain is the main function of a client's process.
func clientMain() {
	var err error
	if isReceiverProcess() {
		err = receivers[os.Args[2]](context.Background())
	} else {
		err = printReports(os.Args[3], os.Args[4], os.Args[5], os.Args[6])
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

// printReports makes concurrent runs with the library, and prints their reports as JSON.
func printReports(nodeRegexp, command, numRuns, client string) error {
	runs, err := strconv.Atoi(numRuns)
	if err != nil {
		return err
	}

	options := []consulexec.Option{consulexec.WithNodeRegexp(nodeRegexp)}
	if client == clientWithClient {
		apiClient, err := api.NewClient(api.DefaultConfig())
		if err != nil {
			return err
		}
		options = append(options, consulexec.WithClient(apiClient))
	}

	reports := make([]report, runs)
	var wg sync.WaitGroup
	for i := range reports {
		wg.Go(func() { reports[i] = runAndReport(command, options) })
	}
	wg.Wait()
	return json.NewEncoder(os.Stdout).Encode(reports)
}

func runAndReport(command string, options []consulexec.Option) report {
	result, err := consulexec.Run(context.Background(), command, options...)
	r := report{Ended: time.Now()}
	if err != nil {
		r.Err = err.Error()
	}

	for _, node := range result.Nodes {
		if node.ExitCode == 0 {
			r.addSuccess(node.Output, int(node.OutputBytes))
		}
	}
	return r
}

// reportOfConsulExec returns the report for a `consul exec` that has just exited.
func reportOfConsulExec(stdout []byte) report {
	r := report{Ended: time.Now()}
	outputs, exitCodes := parseConsulExec(stdout)
	for node, code := range exitCodes {
		if code == 0 {
			r.addSuccess(outputs[node], len(outputs[node]))
		}
	}
	return r
}

// parseConsulExec returns the output and the exit status of each node, from lines of
// `consul exec` like these:
//
//	    web-1: some output
//	==> web-1: finished with exit code 0
func parseConsulExec(stdout []byte) (outputs map[string][]byte, exitCodes map[string]int) {
	outputs = make(map[string][]byte)
	exitCodes = make(map[string]int)
	for line := range strings.Lines(string(stdout)) {
		label, text, _ := strings.Cut(line, ": ")
		node := strings.TrimLeft(label, " =>")

		if status, finished := strings.CutPrefix(text, "finished with exit code "); finished {
			if code, err := strconv.Atoi(strings.TrimSpace(status)); err == nil {
				exitCodes[node] = code
			}
		} else if strings.TrimSpace(text) != "" {
			outputs[node] = append(outputs[node], text...)
		}
	}
	return outputs, exitCodes
}
