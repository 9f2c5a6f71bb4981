package scenarios

import (
	"context"
	"crypto/sha256"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/test/testutil"
)

// An idScenario is a sequence of calls with the same ID on one cluster.
type idScenario struct {
	name  string
	nodes []nodeSpec
	calls []idCall
}

// An idCall is one call of an idScenario.
type idCall struct {
	before  func(*cluster) // may be nil
	options options        // besides withID

	wantStates    string
	wantReplayed  bool
	wantRetryable bool
}

// runIDScenarios runs each scenario as a parallel subtest, on a cluster of its own.
func runIDScenarios(t *testing.T, scenarios []idScenario) {
	t.Helper()
	for _, s := range scenarios {
		t.Run(s.name, func(t *testing.T) {
			t.Parallel()
			withCluster(t, s.nodes, func(t *testing.T, c *cluster) {
				for i, call := range s.calls {
					t.Logf("call %d", i+1)
					c.runIDCall(call)
				}
			})
		})
	}
}

// runIDCall makes one call with withID, and checks its result.
func (c *cluster) runIDCall(call idCall) *consulexec.Result {
	if call.before != nil {
		call.before(c)
	}

	opts := append(withRunToken(call.options...), withID)
	result, _ := c.newRecorder().Loop(c.t.Context(), "x", nil, opts...)

	c.checkTruthful(result)
	checkStates(c.t, result, call.wantStates)
	checkFlag(c.t, "Replayed", result.Replayed, call.wantReplayed)
	checkFlag(c.t, "Retryable", result.Retryable, call.wantRetryable)
	return result
}

// describeOutcome returns the parts of a result that are the same for all calls with
// one ID.
func describeOutcome(result *consulexec.Result) string {
	text := fmt.Sprintf("ID %q, submitted %v, done %v, error %v",
		result.ID, result.Submitted, result.Done, result.Err())
	for _, n := range result.Nodes {
		text += fmt.Sprintf("; %s: %v %d, %d bytes with hash %.4x, timed out %v, truncated %v",
			n.Node, n.State, n.ExitCode, n.OutputBytes, sha256.Sum256(n.Output), n.TimedOut, n.Truncated)
	}
	return text
}

func TestRepeatedCallReportsTheSameOutcome(t *testing.T) {
	t.Parallel()
	nodes := []nodeSpec{
		node("a", exectest.Answer(strings.Repeat("line\n", 60_000), 0)),
		node("b", exectest.Answer("down\n", 3)),
		node("c", sleeps(time.Minute)),
	}
	withCluster(t, nodes, func(t *testing.T, c *cluster) {
		call := idCall{
			options:    options{consulexec.WithCommandTimeout(5 * time.Second)},
			wantStates: "a: exit 0, b: exit 3, c: exit 124",
		}
		first := c.runIDCall(call)

		call.wantReplayed = true
		second := c.runIDCall(call)

		if got, want := describeOutcome(second), describeOutcome(first); got != want {
			t.Errorf("the second call has another outcome than the first\n got: %s\nwant: %s", got, want)
		}
		checkFlag(t, "Replayed of node a", second.Nodes[0].Replayed, true)
	})
}

// Nodes that have acknowledged the job never run the command again. Nodes that were
// silent, down or not selected get it from a later call.
func TestRepeatedCallRunsOnlyOnNewNodes(t *testing.T) {
	web := exectest.WithService("web")
	startB := func(c *cluster) { c.Start("b") }

	runIDScenarios(t, []idScenario{
		{
			name:  "equivalent options are the same command",
			nodes: []nodeSpec{node("a", succeeds)},
			calls: []idCall{
				{
					options: options{
						consulexec.WithArgs([]string{}...),
						consulexec.WithEnv(map[string]string{}),
						consulexec.WithNodes("a"),
					},
					wantStates: "a: exit 0",
				},
				{
					options: options{
						consulexec.WithArgs(),
						consulexec.WithEnv(nil),
						consulexec.WithNodes("a", "a"),
					},
					wantStates:   "a: exit 0",
					wantReplayed: true,
				},
			},
		},
		{
			name:  "a node is silent at first",
			nodes: []nodeSpec{node("a", succeeds), node("b", succeeds, exectest.MissEvents(3))},
			calls: []idCall{
				{wantStates: "a: exit 0, b: no response", wantRetryable: true},
				{wantStates: "a: exit 0, b: exit 0"},
				{wantStates: "a: exit 0, b: exit 0", wantReplayed: true},
			},
		},
		{
			name:  "a node is down at first",
			nodes: []nodeSpec{node("a", succeeds), node("b", succeeds, down)},
			calls: []idCall{
				{wantStates: "a: exit 0, b: no response", wantRetryable: true},
				{wantStates: "a: exit 0, b: no response", wantReplayed: true, wantRetryable: true},
				{
					before:     startB,
					options:    options{consulexec.WithoutDown()},
					wantStates: "a: exit 0, b: exit 0",
				},
			},
		},
		{
			name:  "all selected nodes are down at first",
			nodes: []nodeSpec{node("a", succeeds), node("b", succeeds, down)},
			calls: []idCall{
				{
					options:       options{consulexec.WithNodes("b")},
					wantStates:    "b: no response",
					wantRetryable: true,
				},
				{before: startB, options: options{consulexec.WithNodes("b")}, wantStates: "b: exit 0"},
			},
		},
		{
			name: "each call selects other nodes",
			nodes: []nodeSpec{
				node("a", succeeds),
				node("b", succeeds, web),
				node("c", succeeds, web),
				node("d", succeeds),
			},
			calls: []idCall{
				{options: options{consulexec.WithService("web")}, wantStates: "b: exit 0, c: exit 0"},
				{options: options{consulexec.WithNodes("a", "b")}, wantStates: "a: exit 0, b: exit 0"},
				{
					options:      options{consulexec.WithNodes("b", "a")},
					wantStates:   "a: exit 0, b: exit 0",
					wantReplayed: true,
				},
				{
					options:      options{consulexec.WithService("web")},
					wantStates:   "a: exit 0, b: exit 0, c: exit 0",
					wantReplayed: true,
				},
				{wantStates: "a: exit 0, b: exit 0, c: exit 0, d: exit 0"},
			},
		},
		{
			name:  "a node dies after it has run the command",
			nodes: []nodeSpec{node("a", exectest.Answer("well\n", 4)), node("b", succeeds)},
			calls: []idCall{
				{options: options{consulexec.WithNodes("a")}, wantStates: "a: exit 4"},
				{
					before:     func(c *cluster) { c.Kill("a") },
					options:    options{consulexec.WithoutDown()},
					wantStates: "a: exit 4, b: exit 0",
				},
				{options: options{consulexec.WithNodes("a")}, wantStates: "a: exit 4", wantReplayed: true},
			},
		},
		{
			name:  "the command reboots its machine",
			nodes: []nodeSpec{node("a", succeeds), node("b", sleeps(time.Minute))},
			calls: []idCall{
				{
					before:     func(c *cluster) { time.AfterFunc(10*time.Second, func() { c.Reboot("b") }) },
					wantStates: "a: exit 0, b: lost",
				},
				{wantStates: "a: exit 0, b: lost", wantReplayed: true},
			},
		},
		{
			name:  "no node matches",
			nodes: []nodeSpec{node("a", succeeds)},
			calls: []idCall{{options: options{consulexec.WithNodeRegexp("x")}, wantStates: ""}},
		},
	})
}

func TestRepeatedCallCountsEarlierFailures(t *testing.T) {
	maxFailures := func(n int) options { return options{batchesOfOne, consulexec.WithMaxFailures(n)} }

	runIDScenarios(t, []idScenario{
		{
			name:  "only a higher limit continues the run",
			nodes: []nodeSpec{node("a", fails), node("b", fails), node("c", succeeds)},
			calls: []idCall{
				{options: maxFailures(1), wantStates: "a: exit 1, b: skipped, c: skipped"},
				{
					options:      maxFailures(1),
					wantStates:   "a: exit 1, b: skipped, c: skipped",
					wantReplayed: true,
				},
				{options: maxFailures(2), wantStates: "a: exit 1, b: exit 1, c: skipped"},
				{options: maxFailures(3), wantStates: "a: exit 1, b: exit 1, c: exit 0"},
			},
		},
		{
			name:  "a down node is retryable only if the limit would let it run",
			nodes: []nodeSpec{node("a", fails), node("b", succeeds, down)},
			calls: []idCall{
				{options: options{batchesOfOne}, wantStates: "a: exit 1, b: no response"},
				{options: maxFailures(1), wantStates: "a: exit 1, b: no response", wantReplayed: true},
				{
					options:       maxFailures(2),
					wantStates:    "a: exit 1, b: no response",
					wantReplayed:  true,
					wantRetryable: true,
				},
				{wantStates: "a: exit 1, b: no response", wantReplayed: true, wantRetryable: true},
			},
		},
		{
			name:  "the first batch fails after a later node has succeeded",
			nodes: []nodeSpec{node("a", fails), node("b", succeeds), node("c", succeeds)},
			calls: []idCall{
				{options: options{consulexec.WithNodes("c")}, wantStates: "c: exit 0"},
				{options: options{batchesOfOne}, wantStates: "a: exit 1, b: skipped, c: exit 0"},
				{
					options:      options{batchesOfOne},
					wantStates:   "a: exit 1, b: skipped, c: exit 0",
					wantReplayed: true,
				},
			},
		},
		{
			name: "the command kills the canary's agent",
			nodes: []nodeSpec{
				node("server", succeeds, execDisabled),
				node("a", testutil.Dies(time.Second)),
				node("b", testutil.Dies(time.Second)),
				node("c", succeeds),
			},
			calls: []idCall{
				{
					options:       options{batchesOfOne, exceptServer},
					wantStates:    "a: lost, b: skipped, c: skipped",
					wantRetryable: true, // a may come back and report a success
				},
				{
					options:       options{batchesOfOne, exceptServer},
					wantStates:    "a: lost, b: skipped, c: skipped",
					wantRetryable: true,
					wantReplayed:  true,
				},
			},
		},
	})
}

// The repeated call can't query the nodes for their output, but the record has their
// exit statuses.
func TestRepeatedCallReportsRecordedExitsWithoutEvents(t *testing.T) {
	withCluster(t, []nodeSpec{node("a", succeeds), node("b", fails)}, func(t *testing.T, c *cluster) {
		c.run(withID)

		c.fail(eventFires, deny)
		result, _ := c.run(withID)

		checkStates(t, result, "a: exit 0, b: exit 1")
		checkFlag(t, "Truncated of node a", result.Nodes[0].Truncated, true)
		checkFlag(t, "Done", result.Done, false)
	})
}

func TestDeniedSessionGivesTheSameErrorForNewAndUsedIDs(t *testing.T) {
	withCluster(t, []nodeSpec{node("a", succeeds)}, func(t *testing.T, c *cluster) {
		for _, id := range []string{"a new ID", "a used ID"} {
			t.Log(id)
			c.fail(sessionCreates, deny)
			result, err := c.run(withID)
			checkErrorIs(t, err, consulexec.ErrPermissionDenied)
			checkFlag(t, "Submitted", result.Submitted, false)
			checkFlag(t, "Retryable", result.Retryable, false)

			c.endFaults()
			c.run(withID)
		}
	})
}

func TestRunOutlivesTheDeletionOfItsRecord(t *testing.T) {
	t.Parallel()
	nodes := []nodeSpec{node("a", sleeps(time.Minute)), node("b", sleeps(time.Minute))}
	withCluster(t, nodes, func(_ *testing.T, c *cluster) {
		time.AfterFunc(10*time.Second, func() {
			c.deleteKeys()
			c.destroySessions()
		})
		c.runScenario(scenario{
			options:     options{withID, oneAtATime},
			wantStates:  "a: exit 0, b: exit 0",
			maxDuration: 5 * time.Minute,
		})
	})
}

func TestRunFailsIfAnotherCallReplacesItsDeletedRecord(t *testing.T) {
	t.Parallel()
	withCluster(t, []nodeSpec{node("a", sleeps(time.Minute))}, func(t *testing.T, c *cluster) {
		var other sync.WaitGroup
		defer other.Wait()
		other.Go(func() {
			time.Sleep(10 * time.Second)
			c.deleteKeys()
			time.AfterFunc(time.Second, c.destroySessions)
			c.runUnchecked(withID)
		})

		_, err := c.runUnchecked(withID)

		checkErrorText(t, err, "another call has started over")
		checkErrorIs(t, err)
	})
}

func TestNodeThatForgotTheRunStaysLost(t *testing.T) {
	t.Parallel()
	nodes := []nodeSpec{node("a", sleeps(time.Minute)), node("b", succeeds)}
	withCluster(t, nodes, func(_ *testing.T, c *cluster) {
		onlyA := options{withID, consulexec.WithNodes("a")}
		c.runWithTimeout(5*time.Second, onlyA...)
		c.Reboot("a")

		c.runScenario(scenario{options: onlyA, wantStates: "a: lost", wantErr: "now has no trace of it"})

		refuseAll := func(context.Context, []string, *consulexec.Result) error { return errUnhealthy }
		c.runScenario(scenario{
			options:    options{withID, consulexec.WithGate(refuseAll)},
			wantStates: "a: lost, b: skipped",
			wantErr:    errUnhealthy.Error(),
		})
	})
}

// Every agent may write to the record of an ID. Whatever it writes, no node runs
// anything because of it.
func TestForgedRecordRunsNothing(t *testing.T) {
	const unreadable = `delete the folder "_rexec/ids/`
	tests := []struct {
		name    string
		forged  map[string]string // values by key, relative to the record's folder
		wantErr string
	}{
		{
			name:    "shell code as the name of the run",
			forged:  map[string]string{"head": `{"Version": 4, "RunName": "x'; touch /tmp/forged; '"}`},
			wantErr: unreadable,
		},
		{name: "an old version", forged: map[string]string{"head": `{"Version": 3}`}, wantErr: unreadable},
		{name: "no JSON", forged: map[string]string{"head": "x"}, wantErr: unreadable},
		{name: "a lock that names no session", forged: map[string]string{"lock": "ids"}},
		{
			name: "nodes that were not selected",
			forged: map[string]string{
				fmt.Sprintf("nodes/%x", "b"):    `{"State":"exited"}`,
				fmt.Sprintf("nodes/%x", "../x"): "",
				"nodes/x":                       "",
			},
		},
	}
	nodes := []nodeSpec{node("a", succeeds), node("b", succeeds)}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			withCluster(t, nodes, func(t *testing.T, c *cluster) {
				c.run(withID, consulexec.WithNodes("a"))
				firstKey := c.Keys("_rexec/ids/")[0]
				folder := firstKey[:strings.LastIndex(firstKey, "/")+1]
				for key, value := range test.forged {
					c.Put(folder+key, []byte(value))
				}

				_, err := c.run(withID, consulexec.WithNodes("a"))

				checkErrorText(t, err, test.wantErr)
				c.checkTimesRun(1, "a")
				c.checkTimesRun(0, "b")
			})
		})
	}
}
