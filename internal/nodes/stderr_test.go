package nodes

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/consulexec/consulexec/internal/runner"
)

// These tests are about a standard error that is separate from the output.

var withStderr = Config{QueryFor: time.Minute, Stderr: true}

func framedStderr(stderr string) string {
	return string(runner.StderrFrame(runID, []byte(stderr)))
}

// writeInChunks writes text as an agent does.
func (r *fakeRun) writeInChunks(name, text string) {
	for chunk := range slices.Chunk([]byte(text), 4096) {
		r.write(name, string(chunk))
	}
}

// wantStderr checks the length of a node's standard error, and why it is cut. cut is empty if it is not.
func wantStderr(t *testing.T, n *Node, length int, cut Code) {
	t.Helper()
	var want Reasons
	if cut != "" {
		want = Because(cut)
	}

	wantEqual(t, n.Name+": length of Stderr", len(n.Output.Stderr), length)
	wantEqual(t, n.Name+": IsCut", n.Output.IsCut(), cut != "")
	if got := n.Problems(); !slices.Equal(got, want) {
		t.Errorf("%s has the problems %v, want %v", n.Name, got, want)
	}
}

func TestLimitForAllNodesCutsLongStderr(t *testing.T) {
	for _, keep := range []Keep{KeepWithinTotal, KeepAll, KeepNone} {
		config := withStderr
		config.Keep = keep
		r := newRun(t, config, "first", "second", "third", "brief")
		r.budget.keptBytes = MaxKeptTotal - 15_000

		for _, node := range []struct {
			name          string
			printed, kept int
			cut           Code
		}{
			{name: "first", printed: 10_000, kept: 10_000},
			{name: "second", printed: 5001, kept: 5000, cut: StderrOverTotal},
			{name: "third", printed: 50_000, kept: minKeptPerNode, cut: StderrOverTotal},
			{name: "brief", printed: 10, kept: 10},
			{name: "unexpected", printed: 5000, kept: minKeptPerNode, cut: StderrOverTotal},
		} {
			r.ack(node.name)
			r.writeInChunks(node.name, framedStderr(strings.Repeat("x", node.printed)))
			r.write(node.name, trailerText(runner.Trailer{}))
			r.exit(node.name, 0)

			n := r.wantPhase(node.name, Exited)
			wantStderr(t, n, node.kept, node.cut)
			wantReasons(t, n) // the record must not store the cut
			wantEqual(t, "bytes of output", n.Output.Bytes, 0)
		}
	}
}

func TestOutputWithinItsOwnLimitLeavesRoomForStderr(t *testing.T) {
	config := withStderr
	config.Keep = KeepAll
	r := newAckedRun(t, config, "a")
	r.budget.keptBytes = MaxKeptTotal - 10_000
	text := strings.Repeat("x", 10_000)

	r.endJob("a", text+framedStderr(text), runner.Trailer{Length: 10_000})

	wantStderr(t, r.wantPhase("a", Exited), 10_000, "")
}

// Other nodes have left room for 1 MiB. The test measures the heap, so it is not parallel.
func TestStderrThatIsStillArrivingCountsAgainstTheLimit(t *testing.T) {
	const room = 1 << 20
	names := nodeNames(40)
	r := newAckedRun(t, withStderr, names...)
	r.budget.keptBytes = MaxKeptTotal - room
	frame := framedStderr(strings.Repeat("x", 400<<10))
	before := liveHeap()

	for _, name := range names {
		r.writeInChunks(name, frame)
	}
	if grown := liveHeap() - before; grown > 3*room {
		t.Errorf("the heap has grown by %d bytes, want about %d", grown, room)
	}

	for _, name := range names {
		r.write(name, trailerText(runner.Trailer{Status: 3}))
		r.exit(name, 3)
		wantEqual(t, name+": exit code", r.wantPhase(name, Exited).ExitCode, 3)
	}
	wantEqual(t, "the last node is cut", r.Node("n-39").Output.IsCut(), true)
	wantEqual(t, "reported output", r.reportedOutput(), "")
}

func TestOutputAfterAForgedHeaderIsNotDiscardedSilently(t *testing.T) {
	r := newAckedRun(t, Config{Mark: runner.Mark(runID)}, "a")
	r.budget.keptBytes = MaxKeptTotal
	output := framedStderr(strings.Repeat("x", 100_000))[:50_000]

	r.writeInChunks("a", output+trailerText(runner.Trailer{Length: 50_000}))
	r.exit("a", 0)

	wantReasons(t, r.wantPhase("a", Exited), OutputIncomplete)
}

func TestLongStderrIsNotCopiedForEachChunk(t *testing.T) {
	frame := []byte(framedStderr(strings.Repeat("x", runner.MaxStderr)))

	allocations := testing.AllocsPerRun(1, func() {
		f := trailerFilter{mark: runner.Mark(runID)}
		for chunk := range slices.Chunk(frame, 4096) {
			f.add(chunk)
		}
	})

	if chunks := len(frame) / 4096; allocations > float64(chunks/10) {
		t.Errorf("got %v allocations for %d chunks, want far fewer", allocations, chunks)
	}
}

// The answer to a kill has only the beginning of standard error, and the command's own job has all of it.
func TestKillWaitsForTheWholeStderr(t *testing.T) {
	stderr := strings.Repeat("x", 2*runner.MaxKillStderr)
	killed := runner.Trailer{Status: 143, Killed: true}
	cutAnswer := killed
	cutAnswer.StderrCut = true

	begin := func(t *testing.T) (r *fakeRun, endOwnJob func(pause time.Duration), answer func()) {
		r = newAckedRun(t, withStderr, "a")
		offer := r.latestDispatch("a")
		r.StartKilling(r.now)
		r.reconcile()

		endOwnJob = func(pause time.Duration) {
			for chunk := range slices.Chunk([]byte(framedStderr(stderr)+trailerText(killed)), 40_000) {
				r.now = r.now.Add(pause)
				r.reconcile()
				r.Output("a", offer, chunk, false, r.now)
			}
			r.Exit("a", offer, killed.Status, nil, r.now)
		}
		answer = func() {
			r.ack("a")
			r.answer("a", framedStderr(stderr[:runner.MaxKillStderr]), cutAnswer)
		}
		return r, endOwnJob, answer
	}

	t.Run("the answer comes first", func(t *testing.T) {
		r, endOwnJob, answer := begin(t)
		answer()
		endOwnJob(killOutputTimeout - time.Second)
		wantStderr(t, r.wantPhase("a", Killed), len(stderr), "")
	})
	t.Run("the answer comes last", func(t *testing.T) {
		r, endOwnJob, answer := begin(t)
		endOwnJob(0)
		answer()
		wantStderr(t, r.wantPhase("a", Killed), len(stderr), "")
	})
	t.Run("only the answer comes", func(t *testing.T) {
		r, _, answer := begin(t)
		answer()
		r.reconcileUntil(10)
		wantStderr(t, r.wantPhase("a", Killed), runner.MaxKillStderr, StderrShortened)
	})
}
