package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/consulexec/consulexec/internal/testsupport/devcluster"
)

const (
	// serverName is the node that clients and virtual nodes talk to.
	serverName = "server-1"

	// numRealNodes is the size of the cluster for a workload without virtual nodes.
	numRealNodes = 3

	// warmUpTime is the pause before a run, in which a new cluster becomes idle.
	warmUpTime = time.Second
)

// A workload says what the nodes do during a measurement.
type workload struct {
	runs     int           // concurrent runs
	duration time.Duration // of the command

	// nodes is the number of virtual nodes. If it is 0, real nodes run the command and
	// print the time when it ends, and the remaining fields are unused.
	nodes     int
	chunks    int  // of output, from each node
	chunkSize int  // in bytes
	silent    int  // nodes that ignore events
	busy      bool // other work occupies a core, and the nodes read the job

	service string // that each node has, with a passing check; it may be empty
}

func (w workload) isVirtual() bool {
	return w.nodes > 0
}

// String returns the workload's name in the tables.
func (w workload) String() string {
	if w.isVirtual() {
		return fmt.Sprintf("%d × %d × %d B in %v", w.nodes, w.chunks, w.chunkSize, w.duration)
	}
	return fmt.Sprintf("%d × `sleep %v` on %d real nodes", w.runs, w.duration.Seconds(), numRealNodes)
}

func (w workload) command() string {
	return fmt.Sprintf("sleep %v; date +%%s%%N", w.duration.Seconds())
}

func (w workload) nodeRegexp() string {
	if w.isVirtual() {
		return "^" + virtualPrefix
	}
	return "."
}

func (w workload) clusterNodes() []devcluster.Node {
	if w.isVirtual() {
		return []devcluster.Node{{Name: serverName, Server: true, ExecDisabled: true}}
	}
	return devcluster.Nodes(1, numRealNodes-1)
}

// checkComplete returns an error unless a client has reported all that the nodes did.
func (w workload) checkComplete(r report) error {
	wantNodes := numRealNodes
	bytesPerNode := len("1700000000000000000\n")
	if w.isVirtual() {
		wantNodes = w.nodes - w.silent
		bytesPerNode = w.chunks * w.chunkSize
	}

	wantBytes := wantNodes * bytesPerNode
	if r.Succeeded != wantNodes || r.OutputBytes != wantBytes {
		return fmt.Errorf("%d of %d nodes exited with 0, %d of %d bytes: %s",
			r.Succeeded, wantNodes, r.OutputBytes, wantBytes, r.Err)
	}
	return nil
}

// A measurement holds what was observed while a client ran a workload.
type measurement struct {
	workload  workload
	fleet     *virtualFleet
	proxy     *countingProxy
	reports   []report
	client    usage
	serverCPU time.Duration
}

// measure runs a workload with a client, and returns the metrics for its row.
//
// Each measurement gets a new cluster. A minute after its start, the leader would remove
// the virtual nodes from the catalog, because gossip does not know them.
func measure(ctx context.Context, w workload, client string) (_ []metric, err error) {
	cluster, err := devcluster.New(ctx, devcluster.Config{Nodes: w.clusterNodes()})
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, cluster.Close()) }()

	fleet := newVirtualFleet(w, cluster.Client(serverName))
	defer fleet.close()
	if err := fleet.register(); err != nil {
		return nil, err
	}

	proxy := newCountingProxy(cluster.Address(serverName), fleet.handleEvent)
	defer proxy.close()
	time.Sleep(warmUpTime)

	m := measurement{workload: w, fleet: fleet, proxy: proxy}
	cpuBefore := serverCPUTime(cluster)
	if client == clientNone {
		err = fleet.runWithoutClient()
	} else {
		m.reports, m.client, err = runClient(ctx, w, client, endpointAt(cluster, proxy.server.URL))
	}
	if err != nil {
		return nil, err
	}
	m.serverCPU = serverCPUTime(cluster) - cpuBefore

	return m.metrics()
}

// metrics returns the columns of the table that the workload belongs to.
func (m measurement) metrics() ([]metric, error) {
	lags, err := m.lags()
	if err != nil {
		return nil, err
	}

	switch {
	case m.workload.busy:
		return m.busyMetrics(), nil
	case m.workload.runs > 1:
		return m.manyRunsMetrics(lags), nil
	default:
		return m.oneRunMetrics(lags), nil
	}
}

// lags returns, for each complete run, the seconds from the last node's exit to the end
// of the run. An incomplete run is an error only if it is the workload's only run.
func (m measurement) lags() ([]float64, error) {
	var lags []float64
	for _, r := range m.reports {
		if err := m.workload.checkComplete(r); err != nil {
			if m.workload.runs == 1 {
				return nil, err
			}
			fmt.Fprintln(os.Stderr, err)
			continue
		}

		lastExit := time.Unix(0, max(r.LastExit, m.fleet.lastExit.Load()))
		lags = append(lags, r.Ended.Sub(lastExit).Seconds())
	}
	return lags, nil
}

func (m measurement) oneRunMetrics(lags []float64) []metric {
	const mb = 1e6
	received := float64(m.proxy.receivedBytes.Load())
	uncompressed := float64(m.proxy.uncompressedBytes.Load())
	return []metric{
		{name: "behind", format: "%.3f s", value: median(lags)},
		{name: "client CPU", format: "%.3f s", value: m.client.cpu.Seconds()},
		{name: "server CPU", format: "%.2f s", value: m.serverCPU.Seconds()},
		{name: "requests", format: "%.0f", value: float64(m.proxy.requests.Load())},
		{name: "received", format: "%.2f MB", value: received / mb},
		{name: "before compression", format: "%.2f MB", value: uncompressed / mb},
		{name: "peak memory", format: "%.1f MB", value: float64(m.client.peakMemory) / mb},
	}
}

func (m measurement) manyRunsMetrics(lags []float64) []metric {
	cpuPerRun := m.client.cpu.Seconds() / float64(m.workload.runs)
	return []metric{
		{name: "complete", format: "%.0f", value: float64(len(lags))},
		{name: "all have ended after", format: "%.1f s", value: m.client.elapsed.Seconds()},
		{name: "behind, median", format: "%.2f s", value: median(lags)},
		{name: "client CPU a run", format: "%.0f ms", value: 1000 * cpuPerRun},
		{name: "connections at once", format: "%.0f", value: float64(m.proxy.peakConns.Load())},
	}
}

func (m measurement) busyMetrics() []metric {
	sinceLastAck := m.reports[0].Ended.Sub(time.Unix(0, m.fleet.lastAck.Load()))
	return []metric{
		{name: "silent", format: "%.0f", value: float64(m.workload.silent)},
		{name: "events", format: "%.0f", value: float64(m.fleet.events.Load())},
		{name: "requests", format: "%.0f", value: float64(m.proxy.requests.Load())},
		{name: "from the last ack to the end", format: "%.1f s", value: sinceLastAck.Seconds()},
	}
}

// serverCPUTime returns the CPU time that the server has used so far, or 0 on a system
// without /proc.
func serverCPUTime(cluster *devcluster.Cluster) time.Duration {
	processes, _ := cluster.Processes()
	for _, p := range processes {
		if p.Agent && p.Node == serverName {
			return cpuTime(p.PID)
		}
	}
	return 0
}

// cpuTime returns the CPU time that a running process has used, or 0 if it is unknown.
func cpuTime(pid int) time.Duration {
	const (
		tick = time.Second / 100 // on every architecture that Go supports

		// The positions of utime and stime among the fields after the process's name;
		// see proc_pid_stat(5).
		userField   = 11
		systemField = 12
	)

	stat, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	_, afterName, _ := strings.Cut(string(stat), ") ")
	fields := strings.Fields(afterName)
	if len(fields) <= systemField {
		return 0
	}

	user, _ := strconv.Atoi(fields[userField])
	system, _ := strconv.Atoi(fields[systemField])
	return time.Duration(user+system) * tick
}

// peakMemory returns the peak memory of a running process in bytes, or 0 if it is
// unknown. Rusage is no substitute: a child's maximum includes that of this process.
func peakMemory(pid int) int {
	status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	_, value, _ := strings.Cut(string(status), "VmHWM:")

	var kib int
	fmt.Sscan(value, &kib)
	return kib << 10
}
