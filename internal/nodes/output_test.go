package nodes

import (
	"crypto/sha256"
	"fmt"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/consulexec/consulexec/internal/keys"
	"github.com/consulexec/consulexec/internal/runner"
)

// wantOutput checks the output that the set keeps of a node.
func wantOutput(t *testing.T, n *Node, kept string, truncated bool) {
	t.Helper()
	if string(n.Output.Kept()) != kept || n.Output.Truncated != truncated {
		t.Errorf("output = %q with Truncated %v, want %q with %v",
			n.Output.Kept(), n.Output.Truncated, kept, truncated)
	}
}

func TestOverlappingStreamsDeliverEachByteOnce(t *testing.T) {
	r := newAckedRun(t, Config{QueryFor: time.Minute}, "a")
	offer := r.latestDispatch("a")
	r.write("a", "0123")
	r.exit("a", 0) // without a trailer, so the node is queried
	r.at(1).reconcile()

	// The answer has a preamble, and its begin marker spans two chunks.
	r.write("a", "sh: can't fork\n"+beginMarker[:5])
	r.write("a", beginMarker[5:]+"45")
	r.Output("a", offer, []byte("4567"), false, r.now)
	r.endJob("a", "6789", runner.Trailer{Status: 255, Length: 10})

	n := r.wantPhase("a", Exited)
	wantEqual(t, "reported output", r.reportedOutput(), "0123456789")
	wantOutput(t, n, "0123456789", false)
	wantEqual(t, "bytes", n.Output.Bytes, 10)
	wantEqual(t, "exit code", n.ExitCode, 255)
	wantReasons(t, n)
}

// The limit is at the end of a chunk, so only the next one shows that a character is split.
func TestKeptOutputEndsBetweenCharactersAndIsHashedCompletely(t *testing.T) {
	r := newAckedRun(t, Config{}, "a")
	const room = 10_000
	r.budget.keptBytes = MaxKeptTotal - room
	kept := strings.Repeat("x", room-2)

	r.write("a", kept+"€"[:2])
	r.write("a", "€"[2:])
	r.write("a", "y")

	n := r.Node("a")
	wantEqual(t, "bytes kept", len(n.Output.Kept()), len(kept))
	wantEqual(t, "Truncated", n.Output.Truncated, true)
	wantEqual(t, "sum", n.Output.Sum(), fmt.Sprintf("%x", sha256.Sum256([]byte(kept+"€y"))))
}

func TestMissingEndOfOutputIsRefetchedOnce(t *testing.T) {
	trailer := runner.Trailer{Length: 5}
	r := newAckedRun(t, Config{QueryFor: time.Minute}, "a")
	r.endJob("a", "0123", trailer)

	_, queried := r.reconcile()
	wantNames(t, "queried while the agent may still buffer output", queried, "")

	_, queried = r.at(1).reconcile()
	wantNames(t, "queried after a second", queried, "a")
	r.answer("a", "", trailer)

	n := r.wantPhase("a", Exited)
	wantOutput(t, n, "0123", true)
	wantReasons(t, n, OutputIncomplete)
}

func TestRefetchKeepsStderrAndNeedsNoRecoveryTime(t *testing.T) {
	r := newAckedRun(t, Config{QueryFor: time.Second, Stderr: true}, "a")
	r.endJob("a", "01"+string(runner.StderrFrame(runID, []byte("no"))), runner.Trailer{Length: 3})

	_, queried := r.at(1).reconcile()
	wantNames(t, "queried", queried, "a")
	r.answer("a", "2", runner.Trailer{Length: 3})

	wantEqual(t, "standard error", string(r.wantPhase("a", Exited).Output.Stderr), "no")
}

func TestNodeThatCannotBeQueriedExitsWithoutTheEndOfItsOutput(t *testing.T) {
	r := newAckedRun(t, Config{Mark: runner.Mark(runID)}, "a")

	r.endJob("a", "01", runner.Trailer{Length: 3})

	wantReasons(t, r.wantPhase("a", Exited), OutputIncomplete)
}

func TestEarlyAnswerDoesNotPostponeTheRefetch(t *testing.T) {
	trailer := runner.Trailer{Length: 3}
	r := newAckedRun(t, Config{QueryFor: time.Minute}, "a")
	offer := r.latestDispatch("a")
	r.exit("a", exitSignaled)
	r.reconcile()

	r.Output("a", offer, []byte(trailerText(trailer)), false, r.now)
	r.Exit("a", offer, 0, nil, r.now)
	r.at(0.9).ack("a")
	r.answer("a", "", trailer)

	_, queried := r.at(1).reconcile()
	wantNames(t, "queried a second after the first trailer", queried, "a")
}

// Each event is delivered twice, and the exit code of each second copy causes a query. Both answers
// overtake the output of the offer's job.
func TestEarlyAnswersDoNotEndTheWaitForMissingOutput(t *testing.T) {
	trailer := runner.Trailer{Length: 3}
	r := newAckedRun(t, Config{QueryFor: time.Minute}, "a")
	offer := r.latestDispatch("a")
	r.exit("a", exitSignaled)
	r.reconcile()

	firstQuery := r.latestDispatch("a")
	r.ack("a")
	r.write("a", beginMarker+trailerText(trailer))
	r.exit("a", exitSignaled)
	_, queried := r.at(0.1).reconcile()
	wantNames(t, "queried a second time", queried, "a")

	r.Exit("a", firstQuery, 0, nil, r.now)
	r.ack("a")
	r.answer("a", "", trailer)
	r.wantPhase("a", Running)

	r.at(0.6).Output("a", offer, []byte("up\n"+trailerText(trailer)), false, r.now)
	r.Exit("a", offer, 0, nil, r.now)

	n := r.wantPhase("a", Exited)
	wantOutput(t, n, "up\n", false)
	wantReasons(t, n)
}

func TestGapInOutputOfPlainJobIsReported(t *testing.T) {
	r := newAckedRun(t, Config{}, "a")
	r.write("a", "01")
	r.writeAfterGap("a", "23")
	r.exit("a", 0)

	n := r.wantPhase("a", Exited)
	wantOutput(t, n, "0123", true)
	wantReasons(t, n, OutputGap)
}

// The callbacks would have got what is missing.
func TestGapIsReportedEvenInOutputThatIsNotKept(t *testing.T) {
	for _, keep := range []Keep{KeepWithinTotal, KeepNone} {
		r := newAckedRun(t, Config{Keep: keep}, "a")
		r.budget.keptBytes = MaxKeptTotal
		r.write("a", strings.Repeat("x", minKeptPerNode+1))
		r.writeAfterGap("a", "y")

		wantEqual(t, "Missing", r.Node("a").Output.Missing, true)
		wantReasons(t, r.Node("a"), OutputGap)
	}
}

func TestMissingEndIsRefetchedEvenIfNoOutputIsKept(t *testing.T) {
	r := newAckedRun(t, Config{QueryFor: time.Minute, Keep: KeepNone}, "a")
	r.endJob("a", "01", runner.Trailer{Length: 3})

	r.at(1).reconcile()
	r.answer("a", "2", runner.Trailer{Length: 3})

	wantEqual(t, "reported output", r.reportedOutput(), "012")
}

func TestMissingEndIsRefetchedHoweverTheCommandHasEnded(t *testing.T) {
	trailers := map[string]runner.Trailer{
		"a failure":      {Length: 3, Status: 1},
		"a timeout":      {Length: 3, Status: 124, TimedOut: true},
		"beyond a limit": {Length: 3, OverLimit: true},
	}
	for name, trailer := range trailers {
		t.Run(name, func(t *testing.T) {
			r := newAckedRun(t, Config{QueryFor: time.Minute}, "a")
			r.endJob("a", "01", trailer)

			r.at(1).reconcile()
			r.answer("a", "2", trailer)

			wantEqual(t, "reported output", r.reportedOutput(), "012")
		})
	}
}

func TestGapInOutputIsFilledByAQuery(t *testing.T) {
	r := newAckedRun(t, Config{QueryFor: time.Minute}, "a")
	r.write("a", "01")
	r.writeAfterGap("a", "5")
	r.write("a", "6")

	_, queried := r.reconcile()
	wantNames(t, "queried", queried, "a")
	r.answer("a", "23456", runner.Trailer{Length: 7})

	wantOutput(t, r.wantPhase("a", Exited), "0123456", false)
}

func TestForgedRefusalsDoNotHoldBackAllOutput(t *testing.T) {
	chunk := "x" + trailerText(runner.Trailer{StartFailed: true})
	r := newAckedRun(t, Config{QueryFor: time.Minute}, "a")

	r.write("a", chunk)
	r.write("a", chunk)

	wantEqual(t, "reported output", r.reportedOutput(), chunk+"x")
}

func TestPartOfATrailerIsNoOutput(t *testing.T) {
	trailer := runner.Trailer{Length: 2}
	r := newAckedRun(t, Config{QueryFor: time.Minute}, "a")
	r.write("a", "up"+trailerText(trailer)[:5])
	r.at(15).reconcile()

	r.answer("a", "", trailer)

	wantOutput(t, r.wantPhase("a", Exited), "up", false)
}

func TestOutputThatCannotBelongToATrailerIsReportedAtOnce(t *testing.T) {
	r := newAckedRun(t, Config{QueryFor: time.Minute}, "a")

	r.write("a", "one\x00two")
	wantEqual(t, "output with a NUL", r.reportedOutput(), "one\x00two")

	r.write("a", "end"+trailerText(runner.Trailer{}))
	wantEqual(t, "output before a trailer", r.reportedOutput(), "end")
}

// A final NUL is held back, because a trailer could begin with it.
func TestHeldOutputIsDeliveredBeforeTheNodeEnds(t *testing.T) {
	t.Run("lost", func(t *testing.T) {
		r := newAckedRun(t, Config{Mark: runner.Mark(runID)}, "a")
		r.write("a", "\x00")
		r.wantReports(Acked)

		r.at(15).reconcile()
		r.wantPhase("a", Lost)
		r.wantReports(Printed, Ended)
	})

	t.Run("still running", func(t *testing.T) {
		r := newAckedRun(t, Config{QueryFor: time.Minute}, "a")
		r.write("a", "\x00")

		r.BeginCleanUp(r.now)

		wantOutput(t, r.wantPhase("a", Running), "\x00", false)
	})

	t.Run("the kill is not confirmed", func(t *testing.T) {
		r := newAckedRun(t, Config{QueryFor: time.Minute}, "a")
		r.write("a", "\x00")
		r.StartKilling(r.now)

		r.reconcileUntil(10)
		r.write("a", beginMarker+"too late")

		wantOutput(t, r.wantPhase("a", Running), "\x00", false)
	})

	t.Run("killed", func(t *testing.T) {
		r := newAckedRun(t, Config{QueryFor: time.Minute}, "a")
		r.write("a", "\x00")
		r.StartKilling(r.now)
		r.reconcile()
		r.answer("a", "", runner.Trailer{Killed: true, Length: 1})
		r.at(killOutputTimeout.Seconds()).reconcile()

		wantOutput(t, r.wantPhase("a", Killed), "\x00", false)
	})
}

// No chunk is split here: the second is dropped whole.
func TestOutputIsCutIfTheLimitFallsBetweenChunks(t *testing.T) {
	r := newAckedRun(t, Config{}, "a")
	r.budget.keptBytes = MaxKeptTotal
	chunk := strings.Repeat("x", minKeptPerNode)

	r.write("a", chunk)
	wantEqual(t, "IsCut at the limit", r.Node("a").Output.IsCut(), false)

	r.write("a", chunk)
	wantOutput(t, r.Node("a"), chunk, true)
	wantEqual(t, "the node has the problem", r.Node("a").Problems().Has(OutputOverTotal), true)
}

func TestHugeOutputForcesNoGarbageCollection(t *testing.T) {
	r := newAckedRun(t, Config{}, "a")
	chunk := strings.Repeat("x", 1<<20)
	for range 40 {
		r.write("a", chunk)
	}

	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	kept := r.Node("a").Output.Kept()
	runtime.ReadMemStats(&after)

	wantEqual(t, "length of Kept", len(kept), 40<<20)
	wantEqual(t, "forced collections", after.NumForcedGC-before.NumForcedGC, 0)
}

// Each node prints 2 MiB, after other nodes have nearly used up the limit for all.
func TestKeepLimitsTheOutputInMemory(t *testing.T) {
	const chunks, size = 8, 2 << 20
	chunk := strings.Repeat("x", size/chunks)
	sum := fmt.Sprintf("%x", sha256.Sum256([]byte(strings.Repeat(chunk, chunks))))

	tests := []struct {
		name     string
		keep     Keep
		wantKept []int // for one node after the other
	}{
		{name: "KeepWithinTotal", keep: KeepWithinTotal, wantKept: []int{size, 5000, 4096}},
		{name: "KeepAll", keep: KeepAll, wantKept: []int{size, size}},
		{name: "KeepNone", keep: KeepNone, wantKept: []int{0}},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			r := newRun(t, Config{Keep: test.keep}, nodeNames(len(test.wantKept))...)
			r.budget.keptBytes = MaxKeptTotal - size - 5000

			for i, wantKept := range test.wantKept {
				name := fmt.Sprint("n-", i)
				r.ack(name)
				for range chunks {
					r.write(name, chunk)
				}

				output := &r.Node(name).Output
				wantEqual(t, name+": length of Kept", len(output.Kept()), wantKept)
				wantEqual(t, name+": length of Head", len(output.Head()), max(wantKept, maxHead))
				wantEqual(t, name+": Bytes", output.Bytes, size)
				wantEqual(t, name+": Truncated", output.Truncated, wantKept < size)
				wantEqual(t, name+": IsCut", output.IsCut(), wantKept < size && test.keep != KeepNone)
				if wantKept < size {
					wantEqual(t, name+": Sum", output.Sum(), sum)
				} else {
					wantEqual(t, name+": Sum", output.Sum(), "")
				}
			}
		})
	}
}

// Whatever is written under the name of a node, and in whatever order, its reports stay in order: one ack
// before all else, then exactly the output that the set keeps, and nothing after the command's exit.
func FuzzReportsStayInOrderWhateverANodeWrites(f *testing.F) {
	// A script has steps that are separated by "|". See play.
	trailer := trailerText(runner.Trailer{Status: 3, Length: 2})
	stderr := string(runner.StderrFrame(runID, []byte("no")))
	scripts := []string{
		"a|wup|w|w" + stderr + trailer + "|x3|wlate|x0",
		"a|wu|gp|t|a|w" + beginMarker + "p" + trailer + "|x0",
		"a|wu|x255|t|a|w" + beginMarker + "p|oplease|w" + trailer + "|x0",
		"a|wu" + trailer + "|x-1|t|t|a|w" + trailer + beginMarker + "p" + trailer + "|t|t",
		"a|wno" + trailerText(runner.Trailer{StartFailed: true, Status: 126}) + "|x126",
		"a|xnan|t|a|w" + beginMarker + trailerText(runner.Trailer{RunnerDied: true}) + "|x0",
		"s|t|a|w" + beginMarker + trailerText(runner.Trailer{NeverStarted: true}) + "|x0",
		"s|t|a|w" + beginMarker + "up" + trailer + "|x0",
		"a|wup|t|t|t|t|t|t|wlate|x0",
	}
	for _, script := range scripts {
		f.Add(script, true)
		f.Add(script, false)
	}

	f.Fuzz(func(t *testing.T, script string, hasRunner bool) {
		config := Config{Keep: KeepAll}
		if hasRunner {
			config.QueryFor = time.Minute
		}
		r := newRun(t, config, "a")
		r.reconcile()
		n := r.Node("a")
		offer := r.latestDispatch("a")

		var hasAcked, hasExited bool
		var output []byte
		for step := range strings.SplitSeq(script, "|") {
			r.play(step, "a", offer)

			for report := range r.Reports {
				kind := reportNames[report.Kind]
				needsAck := report.Kind == Printed || report.Kind == Heartbeat
				switch {
				case hasExited:
					t.Fatalf("step %q: got the report %s after the exit", step, kind)
				case needsAck && !hasAcked:
					t.Fatalf("step %q: got the report %s before the ack", step, kind)
				case report.Kind == Acked && hasAcked:
					t.Fatalf("step %q: got a second ack", step)
				}

				hasAcked = hasAcked || report.Kind == Acked
				hasExited = report.Kind == Ended && n.Phase == Exited
				output = append(output, report.Output...)
			}
		}

		wantEqual(t, "the exit was reported", hasExited, n.Phase == Exited)
		wantEqual(t, "kept output", string(n.Output.Kept()), string(output))
		wantEqual(t, "bytes", n.Output.Bytes, int64(len(output)))
	})
}

// play takes one step of a script for a node. Its first byte says what happens, and the rest is the value
// of the key. offer is the node's first dispatch.
func (r *fakeRun) play(step, name, offer string) {
	if step == "" {
		return
	}
	action := step[0]
	value := step[1:]

	// The reader delivers an ack before any other key of a dispatch.
	dispatch := r.latestDispatch(name)
	if action == 'w' || action == 'g' || action == 'x' {
		r.Ack(name, dispatch, r.now)
	}

	switch action {
	case 'a':
		r.ack(name)
	case 'w':
		r.write(name, value)
	case 'g':
		r.writeAfterGap(name, value)
	case 'o': // the first job still prints, whether or not the node has been queried since
		r.Ack(name, offer, r.now)
		r.Output(name, offer, []byte(value), false, r.now)
	case 'x':
		code, err := keys.ParseExit([]byte(value))
		r.Exit(name, dispatch, code, err, r.now)
	case 's':
		if r.config.Mark != nil { // only such a run outlives its session
			r.SessionReplaced(errSessionGone, r.now)
		}
	case 't':
		r.now = r.now.Add(3 * time.Second)
		r.reconcile()
	}
}
