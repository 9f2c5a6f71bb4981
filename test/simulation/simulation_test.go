// Package simulation checks the library's promises under mixes of options and faults, on exectest with a
// fake clock.
//
// A trial is one such mix, for example a rollout in batches that is stopped while an agent restarts. It has
// no expected result. It is played on a cluster that records a history of what the nodes really do, and each
// promise is then checked against that history. Read the files in this order:
//
//   - promises_test.go has the promises, and history_test.go the facts that they go by.
//     services_test.go has those about each service of a run that names none, and pools_test.go
//     those about the nodes of a tag.
//   - options_test.go, faults_test.go and fleets_test.go have the tables from which a trial takes its rows. A
//     new option or fault is one more row there.
//   - trials_test.go crosses the tables, and corners_test.go adds mixes that chance would rarely find.
//   - cluster_test.go plays the nodes, calls_test.go the callers, and network_test.go what is between them.
//
// A failure prints its history, and the command that repeats it. That takes any mix of rows:
//
//	go test ./test/simulation -v -trial 'workload=repeat, fault=agent restarts, at=command of web-2'
package simulation

import (
	"flag"
	"fmt"
	"os"
	"runtime/debug"
	"slices"
	"sync"
	"testing"

	"github.com/consulexec/consulexec/internal/recordstore"
	"github.com/consulexec/consulexec/internal/testsupport/testenv"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

var (
	onlyTrial = flag.String("trial", "", "play only the trial with these rows, and log its history")
	seed      = flag.Uint64("seed", 0, "choose other trials, which cross the same rows")
)

func TestMain(m *testing.M) {
	recordstore.Iterations = 1 // otherwise checksums take half of the time
	debug.SetGCPercent(400)
	os.Exit(testutil.Main(m))
}

func TestSimulation(t *testing.T) {
	if *onlyTrial != "" {
		tr, err := parseTrial(*onlyTrial)
		if err != nil {
			t.Fatal(err)
		}
		testTrial(t, tr)
		return
	}

	trials := append(cornerTrials(t), chooseTrials(t)...)

	var mu sync.Mutex // guards numPlayed and numApplied
	numPlayed := 0
	numApplied := make(map[string]int) // in how many trials, by promise

	t.Run("trials", func(t *testing.T) {
		// Parallel tests have all begun before the first one fails, so package testing cannot stop them.
		failsFast := flag.Lookup("test.failfast").Value.String() == "true"
		hasAnyFailed := t.Failed

		for i, tr := range trials {
			t.Run(fmt.Sprint(i), func(t *testing.T) {
				t.Parallel()
				if failsFast && hasAnyFailed() {
					return
				}
				applied := testTrial(t, tr)

				mu.Lock()
				defer mu.Unlock()
				numPlayed++
				for _, name := range applied {
					numApplied[name]++
				}
			})
		}
	})
	if numPlayed < len(trials) {
		return // -run or -failfast has left some out
	}

	for _, p := range allPromises {
		t.Logf("%s applied in %d of %d trials", p.name(), numApplied[p.name()], numPlayed)
		if numApplied[p.name()] == 0 {
			t.Errorf("%s never applied: it lacks a row, or its exceptions are too wide", p.name())
		}
	}
}

// chooseTrials returns the trials for which this run of the tests has time.
func chooseTrials(t *testing.T) []trial {
	g := newGenerator(*seed)
	switch {
	case testing.Short(), testenv.HasRaceDetector():
		return slices.Concat(g.sample(250), g.sampleFleets(40), g.samplePools(30))
	case testenv.IsLong():
		return slices.Concat(g.crossAll(t), g.sampleFleets(500), g.samplePools(500))
	default:
		return slices.Concat(g.sample(1000), g.sampleFleets(80), g.samplePools(100))
	}
}

// testTrial plays a trial and checks all promises. It returns the names of those that applied.
func testTrial(t *testing.T, tr trial) (applied []string) {
	h := &history{trial: tr}
	defer func() {
		if t.Failed() || *onlyTrial != "" {
			t.Logf("history:\n%s", h)
		}
		if t.Failed() {
			// The rows fix all but the order of goroutines, and the jitter of the library's retries.
			t.Logf("to repeat it:\ngo test ./test/simulation -count 100 -failfast -trial '%s'", tr.name)
		}
	}()

	play(t, h)
	for _, p := range allPromises {
		c := &checker{t: t, name: p.name()}
		p(c, h)
		if c.hasApplied {
			applied = append(applied, p.name())
		}
	}
	return applied
}
