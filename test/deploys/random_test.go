package deploys

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/internal/testsupport/testenv"
)

var numHistories = flag.Uint64("histories", 40, "how many histories to run with -tags long, without -race")

const (
	sampleSize      = 3 // histories with the race detector
	stepsPerHistory = 8
	commandTimeout  = 90 * time.Second
)

// TestRandomHistoriesOfCI runs the guide's step of a CI job without WithoutDown, while jobs are cancelled,
// killed and run again, and machines fail in the middle of them. It checks that:
//
//   - after status 0, all nodes have the release of that call, and serve;
//   - no command takes a node that the floor needs;
//   - no node runs two commands at once;
//   - in the end, a good release succeeds.
//
// A seed fixes the steps, but not the order of goroutines. Repeat one with -run 'HistoriesOfCI/seeds/^7$'.
func TestRandomHistoriesOfCI(t *testing.T) {
	t.Parallel()
	seen := &tally{counts: make(map[string]int)}

	numSeeds := testenv.Seeds(*numHistories)
	if testenv.HasRaceDetector() {
		numSeeds = min(numSeeds, sampleSize)
	}

	t.Run("seeds", func(t *testing.T) {
		for seed := range numSeeds {
			t.Run(fmt.Sprint(seed), func(t *testing.T) {
				t.Parallel()
				random := rand.New(rand.NewPCG(seed, 0))
				withFleet(t, pick(random, 2, 4, 4, 6), func(_ *testing.T, f *fleet) {
					newHistory(f, random, seen).run()
				})
			})
		}
	})

	// The checks would also hold if most calls were refused, or no fault met a command.
	t.Run("each outcome occurs", func(t *testing.T) {
		wanted := wantedOutcomes
		if testenv.HasRaceDetector() {
			wanted = wantedOfSample
		} else {
			testenv.RequireLong(t)
		}
		seen.check(t, wanted)
	})
}

var wantedOutcomes = []string{
	"deploy: status 0", "deploy: status 2", "deploy: status 3", "deploy: interrupted", "deploy: busy",
	"deploy: at the floor", "deploy: awaited a caller", "deploy: awaited a command",
	"deploy: node lost", "deploy: node down", "deploy: node timed out", "deploy: node unhealthy",
	"rerun: status 0", "rerun: status 2", "rerun: superseded",
	"rollback: status 0", "rollback: status 3", "rollback: interrupted", "rollback: superseded",
	"late rollback: superseded",
}

var wantedOfSample = []string{"deploy: status 0", "deploy: status 2"}

// A tally counts the outcomes of the calls in all histories.
type tally struct {
	mu     sync.Mutex
	counts map[string]int
}

func (t *tally) add(kind string, outcomes []string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, outcome := range outcomes {
		t.counts[kind+": "+outcome]++
	}
}

// check logs the counts, and fails the test for each wanted outcome that has not occurred.
func (t *tally) check(test *testing.T, wanted []string) {
	for _, outcome := range slices.Sorted(maps.Keys(t.counts)) {
		test.Logf("%4d %s", t.counts[outcome], outcome)
	}
	for _, outcome := range wanted {
		if t.counts[outcome] == 0 {
			test.Errorf("no history has the outcome %q", outcome)
		}
	}
}

// A history is a CI system that deploys to one fleet.
type history struct {
	fleet   *fleet
	service *webService
	seen    *tally
	began   time.Time

	// Only the test's goroutine changes these.
	random    *rand.Rand
	pipelines []*pipeline
	removed   string // the node that has left permanently, or empty

	mu       sync.Mutex
	lastGood string   // the release of the last success
	late     []func() // the rollbacks of jobs that have stalled after their deploy
}

// A pipeline deploys one release.
type pipeline struct {
	release  string
	attempts int
}

// A job is one attempt at a pipeline.
type job struct {
	caller  *caller
	release string
	attempt int
	stalls  bool // its rollback comes only after the next step
}

func newHistory(f *fleet, random *rand.Rand, seen *tally) *history {
	web := newWebService(f, pick(random, false, true))
	f.on("v0", web.script(installTime, noDefect))
	return &history{fleet: f, service: web, seen: seen, began: time.Now(), random: random, lastGood: "v0"}
}

func (h *history) run() {
	for range stepsPerHistory {
		late := h.late // no job is running
		h.late = nil

		h.step()
		for _, rollBack := range late {
			rollBack()
		}
		time.Sleep(pick(h.random, 0, 0, time.Second, time.Minute))
	}

	// All agents come back. It is up to the release to repair the service.
	f := h.fleet
	f.background.Wait()
	if len(f.names) > 2 && h.oneIn(4) {
		h.removed = pick(h.random, f.names...)
		h.logf("%s is removed", h.removed)
		f.Leave(h.removed)
	}

	f.on("good", h.service.script(installTime, noDefect))
	if status := h.call("last deploy", f.newCaller(), "deploy-good", "good"); status != 0 {
		f.t.Errorf("a good release has the status %d, want 0", status)
	}
}

// step runs a job to its end, and sometimes a second one that does not wait in CI's queue.
func (h *history) step() {
	if h.oneIn(3) {
		h.planOutage()
	}

	var jobs sync.WaitGroup
	first := h.newJob(h.choosePipeline())
	jobs.Go(func() { h.runJob(first) })
	if h.oneIn(6) {
		time.Sleep(h.moment())
		h.runJob(h.newJob(h.choosePipeline()))
	}
	jobs.Wait()
}

func (h *history) choosePipeline() *pipeline {
	switch {
	case h.pipelines == nil || !h.oneIn(3):
		return h.newPipeline()
	case h.oneIn(3):
		return pick(h.random, h.pipelines...)
	default:
		return h.pipelines[len(h.pipelines)-1]
	}
}

func (h *history) newPipeline() *pipeline {
	f := h.fleet
	p := &pipeline{release: fmt.Sprint("v", len(h.pipelines)+1)}
	h.pipelines = append(h.pipelines, p)

	duration := pick(h.random, installTime, 5*installTime)
	f.on(p.release, h.service.script(duration, noDefect))
	if h.oneIn(3) {
		f.on(p.release, h.service.script(slowTime, noDefect), pick(h.random, f.names...))
	}

	if h.oneIn(2) {
		flaw := pick(h.random, defects...)
		affected := pick(h.random, f.names, f.names[1:], []string{pick(h.random, f.names...)})
		h.logf("%s on %v: %s", p.release, affected, flaw)
		f.on(p.release, h.service.script(duration, flaw), affected...)
	}
	return p
}

// newJob returns a job that has to begin now, because it may be interrupted soon.
func (h *history) newJob(p *pipeline) job {
	p.attempts++
	c := h.fleet.newCaller()
	if h.oneIn(3) {
		h.fleet.after(h.moment(), pick(h.random, c.kill, func() { c.cancel() }))
	}
	return job{caller: c, release: p.release, attempt: p.attempts, stalls: h.oneIn(4)}
}

// planOutage makes a machine fail soon, and come back later.
func (h *history) planOutage() {
	f := h.fleet
	name := pick(h.random, f.names...)
	duration := pick(h.random, 5*time.Second, time.Minute, 3*time.Minute)

	outages := map[string]func(string){
		"reboots":               f.Reboot,
		"reboots without state": f.RebootWithoutState,
		"loses power":           f.KillControlGroup,
		"loses its agent":       f.KillAgent,
		"freezes": func(name string) {
			thaw := f.freeze(name)
			defer thaw()
			time.Sleep(10 * time.Second) // until gossip notices
			f.KillAgent(name)
		},
	}
	kind := pick(h.random, slices.Sorted(maps.Keys(outages))...)

	f.after(h.moment(), func() {
		h.logf("%s %s, and is back within %v", name, kind, duration)
		outages[kind](name)
		time.Sleep(duration)
		f.StartAgent(name)
	})
}

// runJob is the step of the guide: a deploy, and a rollback if that has the status 2.
func (h *history) runJob(j job) {
	kind := "deploy"
	if j.attempt > 1 {
		kind = "rerun"
	}
	id := "deploy-" + j.release
	if h.call(kind, j.caller, id, j.release) != 2 {
		return
	}

	h.mu.Lock()
	old := h.lastGood
	rollBack := func(kind string, c *caller) {
		undoID := fmt.Sprint("undo-", j.release, "-", j.attempt)
		h.call(kind, c, undoID, old, consulexec.WithRollbackOf(id), allAtOnce)
	}
	if j.stalls {
		h.late = append(h.late, func() { rollBack("late rollback", h.fleet.newCaller()) })
	}
	h.mu.Unlock()

	if !j.stalls {
		rollBack("rollback", j.caller)
	}
}

// call makes a call, checks the nodes if that succeeds, and returns its exit status.
func (h *history) call(kind string, c *caller, id, release string, more ...consulexec.Option) int {
	h.logf("%s begins: %s of %s", id, kind, release)
	opts := with(rollout, keepsHalf, consulexec.WithCommandTimeout(commandTimeout))
	made := c.start(id, release, with(opts, more...)...)
	result := made.wait()

	status := exitStatus(result)
	h.seen.add(kind, outcomesOf(made))
	h.logf("%s has the status %d after the batches %q, and leaves %s: %v",
		id, status, made.batches, h.fleet.releases(), result.Err())

	if errors.Is(result.Err(), context.DeadlineExceeded) {
		h.fleet.t.Errorf("%s has not ended by itself", id)
	}
	if status == 0 {
		h.checkSuccess(id, release)

		h.mu.Lock()
		defer h.mu.Unlock()
		h.lastGood = release
	}
	return status
}

// checkSuccess looks at all nodes even after a rollback. Those that it has not taken must not have needed it.
func (h *history) checkSuccess(id, release string) {
	f := h.fleet
	for _, name := range f.names {
		if name == h.removed {
			continue
		}
		if got := f.releaseOf(name); got != release {
			f.t.Errorf("%s has succeeded, and %s has %s, want %s", id, name, got, release)
		}
		if !h.service.isIntact(name) {
			f.t.Errorf("%s has succeeded, and the service is broken on %s", id, name)
		}
	}
}

// exitStatus returns that of consul-exec for a rollout. The program is in another module.
func exitStatus(result *consulexec.Result) int {
	err := result.Err()
	hasFailure := slices.ContainsFunc(result.Nodes, func(node consulexec.NodeResult) bool {
		return node.State == consulexec.StateFailed || node.State == consulexec.StateLost
	})

	switch {
	case err == nil:
		return 0
	case hasFailure && (result.Done || errors.Is(err, consulexec.ErrSuperseded)):
		return 2
	case result.Done:
		return 3
	default:
		return 1
	}
}

// outcomesOf returns all that has happened to a call, for the tally.
func outcomesOf(c *call) []string {
	result := c.wait()
	err := result.Err()
	warnings := strings.Join(c.warnings, "\n")

	facts := map[string]bool{
		"interrupted":       errors.Is(err, context.Canceled),
		"busy":              errors.Is(err, consulexec.ErrBusy),
		"superseded":        errors.Is(err, consulexec.ErrSuperseded),
		"at the floor":      errors.Is(err, consulexec.ErrMinAvailable),
		"node unhealthy":    errors.As(err, new(*consulexec.UnhealthyError)),
		"awaited a caller":  strings.Contains(warnings, "for its call to end"),
		"awaited a command": strings.Contains(warnings, "waiting for the command"),
	}
	for _, node := range result.Nodes {
		facts["node "+string(node.State)] = true
		if node.TimedOut {
			facts["node timed out"] = true
		}
	}

	outcomes := []string{fmt.Sprint("status ", exitStatus(result))}
	for outcome, hasHappened := range facts {
		if hasHappened {
			outcomes = append(outcomes, outcome)
		}
	}
	return outcomes
}

func (h *history) logf(format string, args ...any) {
	h.fleet.t.Logf("%7.1f s: %s", time.Since(h.began).Seconds(), fmt.Sprintf(format, args...))
}

// moment returns a delay that is likely to end during a job that begins now.
func (h *history) moment() time.Duration {
	return time.Duration(h.random.Int64N(int64(20 * time.Second)))
}

func (h *history) oneIn(n int) bool { return h.random.IntN(n) == 0 }

func pick[T any](random *rand.Rand, choices ...T) T {
	return choices[random.IntN(len(choices))]
}
