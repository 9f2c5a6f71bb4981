package main

import (
	"os"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/testsupport/devcluster"
	"github.com/consulexec/consulexec/internal/testsupport/faults"
	"github.com/consulexec/consulexec/internal/testsupport/testenv"
)

func TestMain(m *testing.M) {
	if isClientProcess() {
		clientMain()
		return
	}

	testenv.UnsetConsulVariables()
	os.Exit(m.Run())
}

// needsConsul skips a test under -short, and without the tag long.
// Otherwise the test runs in parallel.
func needsConsul(t *testing.T) {
	t.Helper()
	testenv.RequireLong(t)
	testenv.SkipIfShort(t)
	t.Parallel()
}

func TestMeasureYieldsMetricsForEachClient(t *testing.T) {
	needsConsul(t)

	virtual := workload{runs: 1, duration: time.Second, nodes: 100, chunks: 2, chunkSize: 300}
	tests := []struct {
		client   string
		workload workload
	}{
		{client: clientDefault, workload: virtual},
		{client: clientConsulExec, workload: virtual},
		{client: clientNone, workload: virtual},
		{client: clientWithClient, workload: workload{runs: 4, duration: time.Second}},
	}
	for _, test := range tests {
		t.Run(test.client, func(t *testing.T) {
			t.Parallel()

			metrics, err := measure(t.Context(), test.workload, test.client)
			if err != nil {
				t.Fatal(err)
			}

			wantPositive := test.client != clientNone && runtime.GOOS == "linux"
			for _, m := range metrics {
				if wantPositive && m.value <= 0 {
					t.Errorf("%s is %v, want more than 0", m.name, m.value)
				}
				if m.name == "complete" && int(m.value) != test.workload.runs {
					t.Errorf("%v runs are complete, want %d", m.value, test.workload.runs)
				}
			}
		})
	}
}

func TestReadingTakesFewRequests(t *testing.T) {
	needsConsul(t)

	tests := []struct {
		workload    readWorkload
		maxRequests int64
	}{
		{workload: readWorkload{name: "Status", records: 1, nodes: 100}, maxRequests: 1},
		{
			workload:    readWorkload{name: "ListRuns", records: 100, nodes: 3, interval: time.Hour},
			maxRequests: 9,
		},
	}
	for _, test := range tests {
		t.Run(test.workload.name, func(t *testing.T) {
			cost, err := test.workload.measure(t.Context(), 1)
			if err != nil {
				t.Fatal(err)
			}
			if cost.requests < 1 || cost.requests > test.maxRequests {
				t.Errorf("got %d requests, want 1 to %d", cost.requests, test.maxRequests)
			}
		})
	}
}

func TestIdleCallCostsLessWithoutReplay(t *testing.T) {
	needsConsul(t)
	cluster := devcluster.Start(t, devcluster.Config{Nodes: devcluster.Nodes(1, 0)})

	const outputBytes = 200_000
	with, err := idleWorkload{outputBytes: outputBytes, replays: true}.measure(t.Context(), cluster, 1)
	if err != nil {
		t.Fatal(err)
	}
	without, err := idleWorkload{outputBytes: outputBytes}.measure(t.Context(), cluster, 1)
	if err != nil {
		t.Fatal(err)
	}

	if with.receivedBytes < outputBytes || without.receivedBytes >= outputBytes {
		t.Errorf("received %v bytes with replay and %v without, want only the first to reach %d",
			with.receivedBytes, without.receivedBytes, outputBytes)
	}
	if without.requests < 1 || without.requests >= with.requests {
		t.Errorf("got %v requests without replay, want 1 to %v", without.requests, with.requests-1)
	}
	if without.raftWrites < 1 || without.raftWrites >= with.raftWrites {
		t.Errorf("got %v Raft writes without replay, want 1 to %v", without.raftWrites, with.raftWrites-1)
	}
}

func TestWaitReceivesLessWithBriefPolls(t *testing.T) {
	needsConsul(t)

	wait := healthWait{nodes: 200, duration: 5 * time.Second}
	full, err := wait.measure(t.Context(), pollsFull)
	if err != nil {
		t.Fatal(err)
	}
	brief, err := wait.measure(t.Context(), pollsBrief)
	if err != nil {
		t.Fatal(err)
	}

	if brief.receivedBytes < 1 || brief.receivedBytes >= full.receivedBytes {
		t.Errorf("received %v bytes with brief polls, want 1 to %v",
			brief.receivedBytes, full.receivedBytes-1)
	}
}

func TestAgentsReportTheirGossipInterval(t *testing.T) {
	needsConsul(t)

	for config, want := range map[string]string{defaultGossip: "200ms", fastGossip: "20ms"} {
		times, err := measureGossip(t.Context(), devcluster.Nodes(1, 0), config, 1)
		if err != nil {
			t.Fatal(err)
		}
		if times.interval != want {
			t.Errorf("the interval with the configuration %q is %q, want %q", config, times.interval, want)
		}
	}
}

func TestAllNodesAreCompleteIfFaultComesTooLate(t *testing.T) {
	needsConsul(t)
	cluster := devcluster.Start(t, devcluster.Config{Nodes: devcluster.Nodes(1, 1)})

	tests := []struct {
		name string
		run  runFunc
	}{
		{name: "without recovery", run: runLibrary()},
		{name: "with recovery", run: runLibrary(consulexec.WithRecovery(time.Minute))},
		{name: "consul exec", run: runConsulExec},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()

			trial := faultTrial{
				cluster: cluster,
				dir:     t.TempDir(),
				fault:   faults.Groups[0].Faults[0],
				run:     test.run,
			}
			complete, err := trial.once(t.Context(), time.Hour)
			if complete != 2 {
				t.Errorf("%d nodes are complete, want 2 (error: %v)", complete, err)
			}
			if err == nil {
				t.Error("no error, want one because the fault was never injected")
			}
		})
	}
}

// Of three virtual nodes, the first gets two events and runs the job twice. The second is
// fenced, and the third gets no event.
func TestVirtualNodesRunJobOncePerEventUnlessFenced(t *testing.T) {
	srv := exectest.NewServer(exectest.Node("server"))
	defer srv.Close()
	client := srv.Client()

	w := workload{duration: time.Millisecond, nodes: 3, chunks: 1, chunkSize: 10}
	fleet := newVirtualFleet(w, client)
	defer fleet.close()

	session := createSession(t, client)
	folder := "_rexec/" + session + "/"
	fence := &api.KVPair{Key: folder + "sim-00001/ack", Session: createSession(t, client)}
	if _, _, err := client.KV().Acquire(fence, nil); err != nil {
		t.Fatal(err)
	}

	fleet.handleEvent("^sim-0000[01]$", eventPayload("_rexec", session))
	fleet.handleEvent("^sim-00000$", eventPayload(folder+"2", session))
	fleet.jobs.Wait()

	keys, _, err := client.KV().Keys(folder, "", nil)
	if err != nil {
		t.Fatal(err)
	}
	exits := slices.DeleteFunc(keys, func(key string) bool { return !strings.HasSuffix(key, "/exit") })
	want := []string{folder + "2/" + session + "/sim-00000/exit", folder + "sim-00000/exit"}
	if !slices.Equal(exits, want) {
		t.Errorf("the exit keys are %q, want %q", exits, want)
	}
}

func createSession(t *testing.T, client *api.Client) string {
	t.Helper()
	id, _, err := client.Session().Create(&api.SessionEntry{Behavior: api.SessionBehaviorDelete}, nil)
	if err != nil {
		t.Fatal(err)
	}
	return id
}
