package scenarios

import (
	"context"
	"encoding/json"
	"fmt"
	"math"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/runner"
	"github.com/consulexec/consulexec/internal/testsupport/testenv"
)

// idExpired is a part of the error of a call that comes after the TTL of its ID.
const idExpired = "the ID has expired"

func TestExpiredIDIsRefusedUntilAMonthLater(t *testing.T) {
	t.Parallel()
	withCluster(t, []nodeSpec{node("a", succeeds), node("b", succeeds)}, func(t *testing.T, c *cluster) {
		runOn := func(name, id string) (*consulexec.Result, error) {
			return c.runUnchecked(consulexec.WithID(id, time.Hour), consulexec.WithNodes(name))
		}
		runOn("a", "x")

		for range 3 {
			time.Sleep(20 * time.Hour)
			runOn("a", fmt.Sprint(time.Now())) // a call with any other ID sweeps old records

			result, err := runOn("b", "x")
			checkErrorIs(t, err, consulexec.ErrIDExpired)
			checkErrorText(t, err, "the ID has expired: it was first used at")
			checkFlag(t, "Submitted", result.Submitted, false)
			checkFlag(t, "Retryable", result.Retryable, false)
			checkFlag(t, "Replayed", result.Replayed, false)
			c.checkTimesRun(0, "b")
		}

		for i := range 2 {
			time.Sleep(40 * 24 * time.Hour)
			runOn("a", fmt.Sprint("other ", i))
		}

		// The last record has its head, lock, summary, call, targets and node, and the tombstone before
		// it the first three. Each is in two indexes.
		if keys := c.Keys("_rexec/ids/"); len(keys) != 13 {
			t.Errorf("the records have %d keys, want 13 once old ones are swept: %q", len(keys), keys)
		}

		result, err := runOn("b", "x")
		checkNoError(t, err)
		checkFlag(t, "Replayed", result.Replayed, false)
		c.checkTimesRun(1, "b")
	})
}

// The deploy is swept just as the rollback begins to wait for its command.
func TestExpiryOfItsDeployIsNotThatOfARollback(t *testing.T) {
	t.Parallel()
	withCluster(t, fleet(sleeps(time.Minute)), func(t *testing.T, c *cluster) {
		c.runWithTimeout(time.Second, withID, onFleet)
		time.Sleep(27 * time.Hour)
		sweep := onEventOf(consulexec.EventWarning, func(consulexec.Event) { c.sweep() })
		undo := consulexec.WithID("undo", time.Hour)

		_, err := c.runUnchecked(undo, consulexec.WithRollbackOf(runID), sweep)

		checkErrorText(t, err, "WithRollbackOf")
		checkErrorIs(t, err)
		c.checkTimesRun(1, "n01")
	})
}

// Each job tells its node anew for how long to keep the output.
func TestEveryJobHasTheRetentionOfTheFirstCall(t *testing.T) {
	t.Parallel()
	tests := map[string]func(*cluster){
		"a call with a shorter TTL": func(c *cluster) { c.rollOut(inOneGroup) },
		"Stop":                      func(c *cluster) { c.stop() },
		"a call with a longer TTL": func(c *cluster) {
			c.rollOut(inOneGroup, consulexec.WithID(runID, 200*time.Hour))
		},
		"the wait of a successor": func(c *cluster) {
			c.runWithTimeout(time.Second, consulexec.WithID("next", time.Hour), onFleet, inOneGroup)
		},
	}
	for name, laterCall := range tests {
		t.Run(name, func(t *testing.T) {
			withCluster(t, uniformFleet(2, sleeps(10*time.Second)), func(_ *testing.T, c *cluster) {
				longID := consulexec.WithID(runID, 100*time.Hour)
				c.runWithTimeout(time.Second, longID, matching("n01"), inOneGroup)

				laterCall(c)

				c.checkRetention(124 * time.Hour)
			})
		})
	}
}

func TestLaterCallsNeitherShortenNorExtendTheTTL(t *testing.T) {
	t.Parallel()
	withCluster(t, uniformFleet(3, succeeds), func(t *testing.T, c *cluster) {
		callOn := func(name string, ttl time.Duration) error {
			return c.rollOutOn(matching(name), consulexec.WithID(runID, ttl)).Err()
		}
		checkNoError(t, callOn("n01", 3*time.Hour))

		time.Sleep(2 * time.Hour)
		checkNoError(t, callOn("n02", time.Hour))

		time.Sleep(time.Hour)
		checkErrorIs(t, callOn("n03", 10*time.Hour), consulexec.ErrIDExpired)
		c.checkStartedOn("n01 n02")
	})
}

func TestOnlyTheCallThatIsAtWorkOutlastsTheTTL(t *testing.T) {
	t.Parallel()
	withCluster(t, uniformFleet(3, succeeds), func(t *testing.T, c *cluster) {
		c.rollOutOn(matching("n01"))
		time.Sleep(time.Hour - time.Second)
		gate := gateBefore("n02", func() {
			time.Sleep(2 * time.Second)
			checkErrorIs(t, c.rollOut(approvingGate).Err(), consulexec.ErrIDExpired)
			c.checkStatus("waiting_for_approval; n01: exit 0, n02: pending")
		})

		checkNoError(t, c.rollOutOn(matching("n02"), gate).Err())

		c.checkStartedOn("n01 n02")
	})
}

func TestTTLIsAtMostTenYears(t *testing.T) {
	t.Parallel()
	withCluster(t, fleet(succeeds), func(_ *testing.T, c *cluster) {
		c.rollOut(consulexec.WithID(runID, math.MaxInt64))

		c.checkRetention((10*365 + 1) * 24 * time.Hour)
	})
}

// checkRetention checks for how long the jobs so far ask their nodes to remember the run.
func (c *cluster) checkRetention(want time.Duration) {
	c.t.Helper()
	var got []time.Duration
	for _, r := range c.Requests() {
		if r.Method == "PUT" && strings.HasSuffix(r.Path, "/job") {
			var job runner.Job
			must(c.t, json.Unmarshal(r.Body, &job))
			request, _ := runner.Decode(job)
			got = append(got, request.Spec.Retention)
		}
	}
	if got = slices.Compact(got); len(got) != 1 || got[0] != want {
		c.t.Errorf("the jobs have the retention times %v, want only %v", got, want)
	}
}

// The first caller dies before any node has acknowledged its job. So the next call
// counts as the first one, even after the TTL and with another command.
func TestIDThatReachedNoNodeDoesNotExpire(t *testing.T) {
	t.Parallel()
	withCluster(t, []nodeSpec{node("a", succeeds, exectest.MissEvents(1))}, func(t *testing.T, c *cluster) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		dieOnSubmit := consulexec.OnSubmit(func() {
			c.failFor(time.Minute, allRequests, refuse)
			cancel()
		})
		c.runContext(ctx, withID, consulexec.WithArgs("another"), dieOnSubmit)

		time.Sleep(2 * time.Hour)
		_, err := c.run(withID)

		checkNoError(t, err)
	})
}

func TestConcurrentSweepsKeepAnIDExpired(t *testing.T) {
	t.Parallel()
	withCluster(t, []nodeSpec{node("a", succeeds), node("b", succeeds)}, func(t *testing.T, c *cluster) {
		c.run(withID, consulexec.WithNodes("a"))
		time.Sleep(30 * time.Hour)

		// Slow reads make the sweeps of these calls overlap.
		recordReads := exectest.Path("GET", "/v1/kv/_rexec/ids/")
		c.Fault(exectest.Fault{Match: recordReads, Delay: 10 * time.Millisecond})
		var calls sync.WaitGroup
		for i := range 8 {
			calls.Go(func() {
				c.runUnchecked(consulexec.WithID(fmt.Sprint(i), time.Hour), consulexec.WithNodes("b"))
			})
			time.Sleep(15 * time.Millisecond)
		}
		calls.Wait()

		_, err := c.runUnchecked(withID, consulexec.WithNodes("a"))
		checkErrorIs(t, err, consulexec.ErrIDExpired)
		c.checkTimesRun(1, "a")
	})
}

func TestIDThatExpiresDuringTheGateEndsTheCall(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	nodes := []nodeSpec{node("a", succeeds), node("b", succeeds), node("c", succeeds)}
	withCluster(t, nodes, func(t *testing.T, c *cluster) {
		c.run(withID, consulexec.WithNodes("a"))

		waitUntilSwept := func(context.Context, []string, *consulexec.Result) error {
			time.Sleep(30 * time.Hour)
			_, err := c.run(consulexec.WithID("another", time.Hour), consulexec.WithNodes("c"))
			return err
		}
		result, err := c.run(withID, consulexec.WithNodes("a", "b"), consulexec.WithGate(waitUntilSwept))

		checkErrorText(t, err, idExpired)
		checkFlag(t, "Replayed", result.Replayed, false) // no earlier call has reported this error
	})
}

func TestIDThatIsStillCalledIsNeverForgotten(t *testing.T) {
	t.Parallel()
	const day = 24 * time.Hour
	tests := []struct {
		name  string
		begin func(*cluster)
		want  error
	}{
		{name: "expired", begin: func(c *cluster) { c.rollOut() }, want: consulexec.ErrIDExpired},
		{name: "stopped", begin: func(c *cluster) { c.rollOut(); c.stop() }, want: consulexec.ErrStopped},
		{name: "stopped before its use", begin: func(c *cluster) { c.stop() }, want: consulexec.ErrStopped},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			withCluster(t, fleet(succeeds), func(t *testing.T, c *cluster) {
				test.begin(c)
				runs := c.timesRun("n01")

				for _, pause := range []time.Duration{2 * day, 30 * day, 23 * time.Hour, 30 * day, 30 * day} {
					time.Sleep(pause)
					c.sweep()
					checkErrorIs(t, c.rollOut().Err(), test.want)
				}

				head := c.recordValue("head")
				time.Sleep(23 * time.Hour)
				c.rollOut()
				checkText(t, "the head after a second call on one day", c.recordValue("head"), head)

				// Another command does not keep the ID.
				time.Sleep(2 * day)
				if runs > 0 {
					_, err := c.runUnchecked(withID, consulexec.WithArgs("other"))
					checkErrorIs(t, err, consulexec.ErrIDConflict)
				}

				time.Sleep(30 * day)
				c.sweep()
				checkText(t, "the list of keys", strings.Join(c.Keys(recordFolder()), " "), "")
				c.checkTimesRun(runs, "n01")
			})
		})
	}
}

// To a sweep whose clock is a month fast, the record looks as it does to this test after a month.
func TestNoSweepTakesARecordThroughBothSteps(t *testing.T) {
	t.Parallel()
	withCluster(t, fleet(succeeds), func(t *testing.T, c *cluster) {
		c.rollOut()
		time.Sleep(40 * 24 * time.Hour)

		// The second sweep has listed the index, and reads the head after the first has changed it.
		isHead := func(r *http.Request) bool { return r.URL.Path == "/v1/kv/"+recordFolder()+"head" }
		c.overtake(isHead, "", func() {
			time.Sleep(time.Millisecond) // for another ID
			c.sweep()
		})
		c.sweep(asSlowCaller)

		checkErrorIs(t, c.rollOut().Err(), consulexec.ErrIDExpired)
	})
}

func TestEveryKindOfCallSweepsEvenIfItOnlyReplays(t *testing.T) {
	t.Parallel()
	for name, opts := range kindsOfCalls() {
		t.Run(name, func(t *testing.T) {
			withCluster(t, fleet(succeeds), func(t *testing.T, c *cluster) {
				c.pastRun(runID, onFleet)
				other := append(options{consulexec.WithID("other", 100*time.Hour)}, opts...)
				c.rollOut(other...)
				time.Sleep(27 * time.Hour)

				c.rollOut(other...)

				checkText(t, "the recorded nodes", fmt.Sprint(c.Keys(recordFolder()+"nodes/")), "[]")
			})
		})
	}
}

func TestTombstoneHasNoNames(t *testing.T) {
	t.Parallel()
	withCluster(t, withAgents(uniformFleet(2, succeeds), down, 2), func(t *testing.T, c *cluster) {
		c.rollOut(consulexec.WithNodes("n01", "n02"))
		time.Sleep(27 * time.Hour)
		c.sweep()

		keys := strings.ReplaceAll(strings.Join(c.Keys(recordFolder()), " "), recordFolder(), "")
		checkText(t, "the list of keys", keys, "head lock summary")
		c.checkSummary("down:1 succeeded:1")
	})
}

func TestTombstoneHasItsUserAndReason(t *testing.T) {
	t.Parallel()
	withCluster(t, fleet(succeeds), func(t *testing.T, c *cluster) {
		c.rollOut(consulexec.WithReason("a repair"))
		user := c.mustStatus().StartedBy
		time.Sleep(27 * time.Hour)

		c.sweep()

		checkText(t, "the user", c.mustStatus().StartedBy, user)
		checkText(t, "the reason", c.mustStatus().Reason, "a repair")
	})
}

// Only the ack in the folder of the dead session says that the node has started.
func TestNewestRunOfAGroupCanBeRolledBackLongAfterItsCrash(t *testing.T) {
	t.Parallel()
	withCluster(t, fleet(succeeds), func(t *testing.T, c *cluster) {
		c.crashOnMatching("n01", inOneGroup)
		time.Sleep(27 * time.Hour)
		c.sweep()

		_, err := c.runUnchecked(withUndoID, rollbackOfRun, inOneGroup)

		checkNoError(t, err)
		c.checkTimesRun(2, "n01")
	})
}

// JSON decodes this time zone, but refuses to encode it.
func TestSweepSurvivesAHeadThatCannotBeWrittenAgain(t *testing.T) {
	t.Parallel()
	withCluster(t, fleet(succeeds), func(t *testing.T, c *cluster) {
		c.rollOut()
		c.forgeField("head", "Created", "1999-01-01T00:00:00+24:00")
		time.Sleep(27 * time.Hour)

		c.sweep()

		checkText(t, "the list of keys", strings.Join(c.Keys(recordFolder()), " "), "")
	})
}
