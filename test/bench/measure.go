package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec/test/devcluster"
)

const (
	// server is the node that clients and virtual nodes talk to.
	server = "server-1"

	// settleTime is the pause before a run, for a new cluster to come to rest.
	settleTime = time.Second

	// longest is how long a client may run.
	longest = 10 * time.Minute
)

// A work is what the nodes of a run do.
type work struct {
	runs   int           // at once
	over   time.Duration // how long the command takes
	nodes  int           // virtual ones; 0 for three real ones, which print when they end
	chunks int           // of output, from each virtual node
	size   int           // of a chunk, in bytes
	silent int           // virtual nodes that ignore events
	busy   bool          // other work takes a core, and the nodes read the job
}

const realNodes = 3

func (w work) String() string {
	if w.nodes > 0 {
		return fmt.Sprintf("%d × %d × %d B in %v", w.nodes, w.chunks, w.size, w.over)
	}
	return fmt.Sprintf("%d × `sleep %v` on %d real nodes", w.runs, w.over.Seconds(), realNodes)
}

// check returns an error unless a client has reported all that the nodes did.
func (w work) check(r report) error {
	nodes, output := w.nodes-w.silent, w.chunks*w.size
	if w.nodes == 0 {
		nodes, output = realNodes, len("1700000000000000000\n")
	}
	if r.Exited != nodes || r.Bytes != nodes*output {
		return fmt.Errorf("%d of %d nodes exited with 0, %d of %d bytes: %s", r.Exited, nodes, r.Bytes, nodes*output, r.Err)
	}
	return nil
}

// measure has a client do the work on a new cluster. No cluster serves twice: a minute
// after its start, the leader removes the virtual nodes from the catalog, because gossip
// does not know them.
func measure(ctx context.Context, w work, client string) (_ []figure, err error) {
	config := devcluster.Config{Nodes: devcluster.Nodes(1, realNodes-1)}
	if w.nodes > 0 {
		config.Nodes = []devcluster.Node{{Name: server, Server: true, ExecDisabled: true}}
	}
	cluster, err := devcluster.New(ctx, config)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, cluster.Close()) }()
	agents := newAgents(w, cluster.Client(server))
	defer agents.close()
	if err := agents.register(); err != nil {
		return nil, err
	}
	traffic := newTraffic(cluster.Address(server), agents.obey)
	defer traffic.close()
	time.Sleep(settleTime)

	before := cpuTime(cluster)
	var p process
	if client == noClient {
		err = agents.obeyAlone()
	} else {
		p, err = runClient(ctx, w, client, traffic.server.URL)
	}
	if err != nil {
		return nil, err
	}
	serverCPU := cpuTime(cluster) - before

	var behind []float64
	for _, r := range p.reports {
		if err := w.check(r); err == nil {
			behind = append(behind, r.Ended.Sub(time.Unix(0, max(r.Last, agents.last.Load()))).Seconds())
		} else if w.runs == 1 {
			return nil, err
		} else {
			fmt.Fprintln(os.Stderr, err)
		}
	}
	if w.busy {
		return []figure{
			{"silent", "%.0f", float64(w.silent)},
			{"events", "%.0f", float64(agents.events.Load())},
			{"requests", "%.0f", float64(traffic.requests.Load())},
			{"from the last ack to the end", "%.1f s", p.reports[0].Ended.Sub(time.Unix(0, agents.taken.Load())).Seconds()},
		}, nil
	}
	if w.runs > 1 {
		return []figure{
			{"whole", "%.0f", float64(len(behind))},
			{"all have ended after", "%.1f s", p.took.Seconds()},
			{"behind, median", "%.2f s", median(behind)},
			{"client CPU a run", "%.0f ms", 1000 * p.cpu.Seconds() / float64(w.runs)},
			{"connections at once", "%.0f", float64(traffic.most.Load())},
		}, nil
	}
	return []figure{
		{"behind", "%.3f s", median(behind)},
		{"client CPU", "%.3f s", p.cpu.Seconds()},
		{"server CPU", "%.2f s", serverCPU.Seconds()},
		{"requests", "%.0f", float64(traffic.requests.Load())},
		{"received", "%.2f MB", float64(traffic.received.Load()) / 1e6},
		{"before compression", "%.2f MB", float64(traffic.plain.Load()) / 1e6},
		{"peak memory", "%.1f MB", float64(p.peak) / 1e6},
	}, nil
}

// A process is what a client's process took, and what it reported.
type process struct {
	reports   []report
	took, cpu time.Duration
	peak      int // memory, in bytes
}

// runClient runs a client that reaches Consul at url.
func runClient(ctx context.Context, w work, client, url string) (p process, err error) {
	ctx, cancel := context.WithTimeout(ctx, longest)
	defer cancel()
	nodes := "."
	if w.nodes > 0 {
		nodes = "^" + virtual
	}
	args := []string{"exec", "-node", nodes, fmt.Sprintf("sleep %v; date +%%s%%N", w.over.Seconds())}
	binary, err := devcluster.Binary(ctx)
	if err != nil {
		return p, err
	}
	if client != consulExec {
		binary, args = os.Args[0], append(args, strconv.Itoa(w.runs), client)
	}
	cmd := exec.CommandContext(ctx, binary, args...)
	cmd.Env = append(os.Environ(), api.HTTPAddrEnvName+"="+url)
	printed, err := p.run(cmd)
	if err != nil {
		return p, err
	}
	if client != consulExec {
		return p, json.Unmarshal(printed, &p.reports)
	}
	r := report{Ended: time.Now()}
	output, status := parseConsulExec(printed)
	for node, code := range status {
		if code == "0" {
			r.add(output[node], len(output[node]))
		}
	}
	p.reports = []report{r}
	return p, nil
}

// run runs a command, and returns what it printed.
func (p *process) run(cmd *exec.Cmd) (printed []byte, err error) {
	var stdout, stderr bytes.Buffer
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	began, ended := time.Now(), make(chan error, 1)
	go func() { ended <- cmd.Wait() }()
	for {
		select {
		case err := <-ended:
			p.took, p.cpu = time.Since(began), cmd.ProcessState.UserTime()+cmd.ProcessState.SystemTime()
			if err != nil {
				err = fmt.Errorf("%w: %s", err, strings.TrimSpace(stderr.String()))
			}
			return stdout.Bytes(), err
		case <-time.After(20 * time.Millisecond):
			p.peak = max(p.peak, peakMemory(cmd.Process.Pid))
		}
	}
}

// cpuTime returns the CPU time of the server so far, or 0 if this system does not say it.
func cpuTime(cluster *devcluster.Cluster) time.Duration {
	const tick = time.Second / 100 // on every architecture that Go supports
	processes, _ := cluster.Processes()
	for _, p := range processes {
		if p.Agent && p.Node == server {
			stat, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", p.PID))
			_, after, _ := strings.Cut(string(stat), ") ") // the name is before
			if fields := strings.Fields(after); len(fields) > 12 {
				user, _ := strconv.Atoi(fields[11])
				system, _ := strconv.Atoi(fields[12])
				return time.Duration(user+system) * tick
			}
		}
	}
	return 0
}

// peakMemory returns the peak memory of a running process in bytes, or 0 if this system
// does not say it. Rusage is no substitute: it also has that of this process.
func peakMemory(pid int) (peak int) {
	status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	_, after, _ := strings.Cut(string(status), "VmHWM:")
	fmt.Sscan(after, &peak)
	return peak << 10
}
