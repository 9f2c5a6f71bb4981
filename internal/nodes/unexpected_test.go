package nodes

import (
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/consulexec/consulexec/internal/runner"
)

// liveHeap returns the bytes on the heap after a garbage collection.
func liveHeap() int {
	runtime.GC()
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return int(stats.HeapAlloc)
}

// Other invented nodes have left room for 1 MiB. The test measures the heap, so it is not parallel.
func TestInventedNodesHoldLimitedMemory(t *testing.T) {
	const room = 1 << 20
	large := strings.Repeat("x", 200<<10)
	chunks := map[string]string{
		"nothing":        "",
		"preamble":       large,
		"ended preamble": large + beginMarker,
		"output":         beginMarker + large + "\n\x00",
		"standard error": beginMarker + string(runner.StderrFrame(runID, []byte(large))),
		"refusal":        beginMarker + large + trailerText(runner.Trailer{StartFailed: true}),
	}
	for name, chunk := range chunks {
		t.Run(name, func(t *testing.T) {
			r := newRun(t, Config{QueryFor: time.Minute, Keep: KeepAll, Stderr: true}, "a")
			r.budget.unexpectedBytes = maxUnexpectedBytes - room
			before := liveHeap()

			for _, name := range nodeNames(400) {
				r.Ack(name, "", r.now)
				r.write(name, chunk)
				r.reportedOutput()
			}

			if grown := liveHeap() - before; grown > 2*room {
				t.Errorf("the heap has grown by %d bytes, want about %d", grown, room)
			}
			wantEqual(t, "the last node is ignored", r.Node("n-399") == nil, true)
			wantReasons(t, r.nodes[len(r.nodes)-1], TooManyNodes)

			r.ack("a")
			r.endJob("a", "up", runner.Trailer{Length: 2})
			wantOutput(t, r.wantPhase("a", Exited), "up", false)
		})
	}
}

// Other unexpected nodes have left room for 1 MiB. Receivers hold a line until it ends, or its node does.
func TestOnlyWhatUnexpectedNodesStillHoldCountsAgainstTheLimit(t *testing.T) {
	line := strings.Repeat("x", 60<<10)
	tests := []struct {
		name     string
		nodes    int
		chunks   []string
		exits    bool
		wantLost bool
	}{
		{name: "many acks", nodes: 400, wantLost: true},
		{name: "many heartbeats", nodes: 1, chunks: make([]string, 400)},
		{name: "unfinished lines", nodes: 40, chunks: []string{line}, wantLost: true},
		{name: "finished lines", nodes: 40, chunks: []string{line, line + "\n"}},
		{name: "unfinished lines of nodes that exit", nodes: 40, chunks: []string{line}, exits: true},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			r := newRun(t, Config{Keep: KeepNone})
			r.budget.unexpectedBytes = maxUnexpectedBytes - 1<<20

			for _, name := range nodeNames(test.nodes) {
				r.ack(name)
				for _, chunk := range test.chunks {
					r.write(name, chunk)
				}
				if test.exits {
					r.exit(name, 0)
				}
			}

			wantEqual(t, "a node is lost", r.Count(Lost) > 0, test.wantLost)
		})
	}
}

func TestUnexpectedNodeIsQueriedOnlyIfAnEventMayReachIt(t *testing.T) {
	r := newAckedRun(t, Config{QueryFor: time.Minute}, "a")
	r.OfferedToAll(func(name string) bool { return name != "invented" })
	for _, name := range []string{"joined", "long", "invented"} {
		r.ack(name)
		r.exit(name, exitAgentFailed)
	}

	_, queried := r.reconcile()

	wantNames(t, "queried", queried, "joined")
	wantReasons(t, r.wantPhase("invented", Lost), CannotQuery)
}

func TestUnexpectedNodeKeepsOnlyABeginningBeyondTheLimit(t *testing.T) {
	text := strings.Repeat("x", 2*minKeptPerNode)
	r := newRun(t, Config{QueryFor: time.Minute, Keep: KeepAll, Stderr: true})
	r.budget.unexpectedBytes = MaxKeptTotal

	r.ack("a")
	r.endJob("a", text+string(runner.StderrFrame(runID, []byte(text))), runner.Trailer{})

	n := r.wantPhase("a", Exited)
	wantOutput(t, n, text[:minKeptPerNode], true)
	wantEqual(t, "length of Stderr", len(n.Output.Stderr), minKeptPerNode)
	wantEqual(t, "reported bytes", len(r.reportedOutput()), len(text))

	// The room that other nodes release must not lead to a gap.
	r.ack("b")
	r.write("b", text)
	r.budget.unexpectedBytes -= MaxKeptTotal
	r.write("b", "end")
	wantOutput(t, r.Node("b"), text[:minKeptPerNode], true)
}

func TestUnexpectedNodeKeepsAllOutputWithinTheLimit(t *testing.T) {
	r := newRun(t, Config{QueryFor: time.Minute, Keep: KeepAll})
	r.ack("a")

	r.endJob("a", "text", runner.Trailer{})

	wantOutput(t, r.wantPhase("a", Exited), "text", false)
}

func TestEachUnexpectedNameIsListedIfTheRunKnowsItsNodes(t *testing.T) {
	for _, test := range []struct {
		expected []string
		want     string
	}{
		{expected: []string{"a"}, want: "B b"},
		{expected: nil, want: ""},
	} {
		r := newRun(t, Config{}, test.expected...)
		r.ack("B")
		r.ack("b")

		wantNames(t, "unexpected", r.Unexpected(), test.want)
	}
}

func TestAckOfNoDispatchDoesNotReplaceAKill(t *testing.T) {
	r := newAckedRun(t, Config{QueryFor: time.Minute}, "a")
	r.StartKilling(r.now)

	r.Ack("a", "forged", r.now)
	r.Ack("invented", "forged", r.now)

	_, killed := r.reconcile()
	wantNames(t, "killed", killed, "a")
	wantEqual(t, "number of nodes", len(r.All()), 1)
}

// Nobody takes the reports during a kill, so they hold all output, even if the run keeps none.
func TestOutputDuringAKillCountsAgainstTheLimit(t *testing.T) {
	const room = 1 << 20
	r := newRun(t, Config{QueryFor: time.Minute, Keep: KeepNone})
	r.StartKilling(r.now)
	r.budget.unexpectedBytes = maxUnexpectedBytes - room

	for _, name := range nodeNames(40) {
		r.Ack(name, "", r.now)
		r.write(name, beginMarker+strings.Repeat("a line\n", 30_000))
	}

	if got := len(r.reportedOutput()); got < room/2 || got > 2*room {
		t.Errorf("the reports hold %d bytes, want about %d", got, room)
	}
}
