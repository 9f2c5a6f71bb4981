package integration

// The test in this file runs each job of hosts_jobs_linux_test.go on each kind of host of
// hosts_kinds_linux_test.go.

import (
	"context"
	"errors"
	"flag"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/internal/testsupport/devcluster"
	"github.com/consulexec/consulexec/internal/testsupport/testenv"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

// hostPattern chooses hosts by name:
//
//	go test -tags long -run OnEveryHost ./test/integration -hosts 'busybox|tmp'
var hostPattern = flag.String("hosts", "",
	"a regular expression for the hosts of TestJobsWorkOrSayWhyNotOnEveryHost")

// On each kind of host, each job either has the right result, or fails with an error that
// names what an operator can repair.
func TestJobsWorkOrSayWhyNotOnEveryHost(t *testing.T) {
	testenv.SkipIfShort(t)

	// The forty hosts of the long tests need the machine to themselves. Other clusters
	// beside them would miss their timeouts.
	if len(hosts) < 10 {
		t.Parallel()
	}
	fleet := startHostFleet(t)

	for _, job := range hostJobs {
		t.Run(job.name, func(t *testing.T) { fleet.testJob(t, job) })
		if job.kind == recoveryJob {
			fleet.pidsAfterRestart = slices.Collect(maps.Keys(readProcFiles(t, "stat")))
		}
	}
	t.Run("only the sweeper stays behind", fleet.testLeftovers)
}

// hostServer is the server of a hostFleet. It runs no commands.
const hostServer = "server"

// A hostFleet is a cluster with an agent on each kind of host.
type hostFleet struct {
	cluster *devcluster.Cluster
	hosts   []host

	// sleepMarkers has a number for each host, by name. Its commands sleep for so many
	// seconds. No other process has this argument, so the test can find them.
	sleepMarkers map[string]string

	// dir has the files by which the commands and the test signal to each other.
	dir string

	// pidsAfterRestart are this machine's processes at the end of the job that restarts the agents.
	pidsAfterRestart []int
}

// startHostFleet starts an agent on each chosen host that this machine can imitate.
func startHostFleet(t *testing.T) *hostFleet {
	fleet := &hostFleet{
		sleepMarkers: make(map[string]string),
		dir:          sharedDir(t),
	}
	chosen := regexp.MustCompile(*hostPattern)

	nodes := []devcluster.Node{{Name: hostServer, Server: true, ExecDisabled: true}}
	for _, h := range hosts {
		if !chosen.MatchString(h.name) {
			continue
		}
		marker := newSleepMarker()
		node := h.node(fleet.dir, marker)
		if err := trySetup(t, node); err != nil {
			t.Run("the host "+h.name, func(t *testing.T) {
				testenv.Unavailable(t, "this machine cannot imitate it: %v", err)
			})
			continue
		}

		fleet.hosts = append(fleet.hosts, h)
		fleet.sleepMarkers[h.name] = marker
		nodes = append(nodes, node)
	}

	if len(fleet.hosts) == 0 {
		t.Fatalf("this machine can imitate no host that matches %q, want at least one", chosen)
	}

	fleet.cluster = startCluster(t, devcluster.Config{Nodes: nodes})
	return fleet
}

// names returns the names of the hosts, which are also those of their nodes.
func (f *hostFleet) names() []string {
	var names []string
	for _, h := range f.hosts {
		names = append(names, h.name)
	}
	return names
}

// testJob runs a job on all hosts at once, and checks the result of each.
func (f *hostFleet) testJob(t *testing.T, job hostJob) {
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
	defer cancel()
	rec := testutil.NewRecorder(t, f.cluster.Client(hostServer))
	allReady := f.watchReadiness(rec)

	common := options{longAckTimeout, consulexec.WithNodes(f.names()...)}
	e := rec.New(job.fullCommand(), slices.Concat(job.options, common)...)
	if err := e.Start(ctx); err != nil {
		t.Fatal(err)
	}
	if job.interrupt != nil {
		select {
		case <-allReady:
			job.interrupt(t, f, cancel)
		case <-ctx.Done(): // the results show which hosts were not ready
		}
	}
	result, err := rec.Check(e)

	took := result.Ended.Sub(result.Started).Round(time.Millisecond)
	t.Logf("the run took %v, error %.100v", took, err)
	for _, h := range f.hosts {
		n, _ := result.Node(h.name)
		f.checkHost(t, job, h, n)
	}
}

// watchReadiness sets the recorder's hook. The returned channel is closed when the command
// on each host has printed readyLine or has ended.
func (f *hostFleet) watchReadiness(rec *testutil.Recorder) <-chan struct{} {
	allReady := make(chan struct{})
	ready := make(map[string]bool)

	rec.Hook = func(call string) {
		kind, rest, _ := strings.Cut(call, " ")
		node, _, _ := strings.Cut(rest, " ")

		hasPrinted := kind == "output" && strings.Contains(string(rec.Output[node]), readyLine)
		hasEnded := kind == "exit" || kind == "lost" || kind == "no-response" || kind == "down"
		isReady := hasPrinted || hasEnded
		if !isReady || ready[node] {
			return
		}

		ready[node] = true
		if len(ready) == len(f.hosts) {
			close(allReady)
		}
	}
	return allReady
}

// restartAgents kills the agents of all hosts and starts them again. It signals "down" to
// the commands in between, and "up" afterwards.
func (f *hostFleet) restartAgents(t *testing.T) {
	names := f.names()
	for _, name := range names {
		if err := f.cluster.Kill(name); err != nil {
			t.Error(err)
		}
	}
	f.signal(t, "down")

	if err := f.cluster.Restart(names...); err != nil {
		t.Error(err)
	}
	f.signal(t, "up")
}

// signal releases the commands that have called wait_for with this name.
func (f *hostFleet) signal(t *testing.T, name string) {
	if err := os.WriteFile(filepath.Join(f.dir, name), nil, 0o644); err != nil {
		t.Error(err)
	}
}

// startupWarnings matches what shells print on some hosts before they run the command.
var startupWarnings = regexp.MustCompile(`^(.*(setlocale|ld\.so|getcwd|function definition).*\n)*`)

// checkHost checks the result of a job on one host. It kills the processes that the command
// has left, so that they do not count for the next job.
func (f *hostFleet) checkHost(t *testing.T, job hostJob, h host, n consulexec.NodeResult) {
	t.Helper()
	starts := countStarts(t, filepath.Join(f.dir, job.startsFile(h.name)))
	survivors := killSleepers(t, f.sleepMarkers[h.name])
	output := startupWarnings.ReplaceAllString(string(n.Output), "")
	claimsNoSurvivors := n.State == consulexec.StateKilled || n.Err == nil

	switch {
	case starts > 1:
		t.Errorf("%s has started the command %d times, want at most once\n got: %s",
			h.name, starts, describeNode(n))
	case starts > 0 && errors.Is(n.Err, consulexec.ErrNodeRefused):
		t.Errorf("%s has started the command, but is said to have refused it\n got: %s",
			h.name, describeNode(n))
	case starts == 0 && n.State == consulexec.StateLost:
		t.Errorf("%s is lost and has not started the command, want an error that says why\n got: %s",
			h.name, describeNode(n))
	case survivors > 0 && claimsNoSurvivors:
		t.Errorf("%s has %d processes that keep running, want none or an error about them\n got: %s",
			h.name, survivors, describeNode(n))
	case survivors == 0 && job.want.matches(n, output):
		return
	case h.isAllowedFailure(job.kind, n):
		t.Logf("%s has failed, as it may: %v", h.name, n.Err)
	default:
		want := job.want.description + ", and no process left"
		if pattern, ok := h.allowedErrors[job.kind]; ok {
			want += "; or an error that matches: " + pattern
		}
		t.Errorf("wrong result on %s\n got: %s, processes left: %d\nwant: %s",
			h.name, describeNode(n), survivors, want)
	}
}

// isAllowedFailure reports whether a job has failed in a way that allowedErrors permits.
func (h host) isAllowedFailure(kind jobKind, n consulexec.NodeResult) bool {
	pattern, ok := h.allowedErrors[kind]
	if !ok || n.Err == nil {
		return false
	}
	allowed := regexp.MustCompile(pattern)

	// If a host has lost all output of a recorded result, the replayed result is truncated,
	// and its error says so in other words than the first call's.
	isReplayWithoutOutput := n.Replayed && n.Truncated && len(n.Output) == 0 && n.ExitCode == 3
	if isReplayWithoutOutput && allowed.MatchString(outputIsMissing) {
		return errors.Is(n.Err, consulexec.ErrOutputMissing)
	}
	return allowed.MatchString(n.Err.Error())
}
