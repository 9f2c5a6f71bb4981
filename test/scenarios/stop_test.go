package scenarios

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

// The run has the batches a, b+c and d. The command on b takes five minutes. Stop
// reports the nodes that got the command. The stopped call, and any later one, reports
// all of its own nodes.
func TestStopEndsARunInEachPhase(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name         string
		stopAfter    time.Duration
		gateTakes    time.Duration
		alreadyDone  bool   // the first call ends before Stop
		wantStates   string // of the calls and of Stop
		wantTimesRun int
	}{
		{
			name:         "during a batch",
			stopAfter:    3 * time.Second,
			wantStates:   "a: exit 0, b: killed, c: exit 0, d: skipped",
			wantTimesRun: 3,
		},
		{
			name:       "during the first gate",
			stopAfter:  10 * time.Second,
			gateTakes:  time.Minute,
			wantStates: "a: skipped, b: skipped, c: skipped, d: skipped",
		},
		{
			name:         "during the second gate",
			stopAfter:    90 * time.Second,
			gateTakes:    time.Minute,
			wantStates:   "a: exit 0, b: skipped, c: skipped, d: skipped",
			wantTimesRun: 1,
		},
		{
			name:         "after the end",
			stopAfter:    10 * time.Minute,
			alreadyDone:  true,
			wantStates:   "a: exit 0, b: exit 0, c: exit 0, d: exit 0",
			wantTimesRun: 4,
		},
	}
	nodes := []nodeSpec{
		node("a", succeeds),
		node("b", sleeps(5*time.Minute)),
		node("c", succeeds),
		node("d", succeeds),
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			withCluster(t, nodes, func(t *testing.T, c *cluster) {
				var interruptedAfter time.Duration // how long the gate waited until Stop woke it
				gate := func(ctx context.Context, _ []string, _ *consulexec.Result) error {
					began := time.Now()
					select {
					case <-time.After(test.gateTakes):
					case <-ctx.Done():
						interruptedAfter = time.Since(began)
					}
					return ctx.Err()
				}
				opts := options{
					consulexec.WithID(runID, 24*time.Hour),
					consulexec.WithBatches("1", "2", "1"),
					consulexec.WithGate(gate),
				}
				first := c.newRecorder().New("x", withRunToken(opts...)...)
				if err := first.Start(t.Context()); err != nil {
					t.Fatal(err)
				}
				if first.ID() != runID {
					t.Errorf("Exec.ID is %q, want %q, which Stop takes", first.ID(), runID)
				}

				time.Sleep(test.stopAfter)
				for range 2 { // Stop may be repeated
					stopped, err := c.stop()
					checkNoError(t, err)
					checkStates(t, stopped, test.wantStates)
				}

				checkCall := func(call string, result *consulexec.Result, wantDone bool) {
					t.Helper()
					checkStates(t, result, test.wantStates)
					checkFlag(t, "Done of "+call, result.Done, wantDone)
					stopped := errors.Is(result.Err(), consulexec.ErrStopped)
					checkFlag(t, "ErrStopped of "+call, stopped, !wantDone)
					checkFlag(t, "Retryable of "+call, result.Retryable, false)
				}
				result, _ := first.Wait()
				checkCall("the first call", result, test.alreadyDone)
				later, _ := c.run(opts...)
				checkCall("a later call", later, false)

				c.checkTimesRun(test.wantTimesRun, c.names...)
				checkFlag(t, "\"Stop has interrupted a gate\"", interruptedAfter > 0, test.gateTakes > 0)
				if test.gateTakes > 0 && interruptedAfter >= test.gateTakes {
					t.Errorf("the gate was interrupted after %v, want less than %v",
						interruptedAfter, test.gateTakes)
				}
			})
		})
	}
}

func TestStopNamesAnUnreachableNodeUntilItIsKilled(t *testing.T) {
	t.Parallel()
	nodes := []nodeSpec{node("a", runsForever), node("b", runsForever)}
	withCluster(t, nodes, func(t *testing.T, c *cluster) {
		first, _ := c.runWithTimeout(3*time.Second, withID)
		if first.ID != runID {
			t.Errorf("Result.ID is %q, want %q, which Stop takes", first.ID, runID)
		}

		c.KillAgent("b")
		stopped, err := c.stop()
		checkStates(t, stopped, "a: killed, b: running")
		checkErrorText(t, err, ": b: ")
		checkFlag(t, "\"the command runs on a\"", c.isRunning("a"), false)
		checkFlag(t, "\"the command runs on b\"", c.isRunning("b"), true)

		c.StartAgent("b")
		result, err := c.stop()
		checkNoError(t, err)
		checkStates(t, result, "a: killed, b: killed")
		checkFlag(t, "\"the command runs on b\"", c.isRunning("b"), false)
	})
}

func TestStopFailsUntilItCanReachTheNodeOfADeadCaller(t *testing.T) {
	t.Parallel()
	obstacles := map[string]func(*cluster){
		"its agent is dead":       killingAgent("n01"),
		"it has left the catalog": leavingCatalog("n01"),
		"its ack may not be read": failing(readsOutsideRecords, deny),
		"its ack is hidden":       failing(readsOutsideRecords, exectest.FilteredByACLs),
		"its ack cannot be read":  failing(readsOutsideRecords, noLeader),
		"its ack cannot be saved": func(c *cluster) { c.failWritesTo("/nodes/", deny) },
		"gossip loses the kill":   failing(eventFires, lostInGossip),
	}
	for name, obstruct := range obstacles {
		t.Run(name, func(t *testing.T) {
			withCluster(t, fleet(runsForever), func(t *testing.T, c *cluster) {
				c.crashAfterAck("n01")
				obstruct(c)

				_, err := c.stop()
				checkFlag(t, "whether Stop has failed", err != nil, true)

				c.endFaults()
				c.StartAgent("n01")
				_, err = c.stop()
				checkNoError(t, err)
				checkFlag(t, "whether the command is running", c.isRunning("n01"), false)
			})
		})
	}
}

// A caller that repeats its call until a node is back must learn that the run is
// stopped, or it would loop forever.
func TestStopWinsOverNoTargets(t *testing.T) {
	t.Parallel()
	nodes := []nodeSpec{node("a", succeeds), node("b", succeeds, down)}
	withCluster(t, nodes, func(t *testing.T, c *cluster) {
		c.stop()

		result, err := c.run(withID, consulexec.WithNodes("b"))

		checkStates(t, result, "b: down")
		checkErrorIs(t, err, consulexec.ErrStopped)
		checkFlag(t, "Retryable", result.Retryable, false)
	})
}

// Stop has written its mark and died. Without that, each of these calls would be refused.
func TestAnyCallWithAStoppedIDKillsItsCommands(t *testing.T) {
	t.Parallel()
	tests := map[string]options{
		"it selects an excluded node": {onFleet},
		"it selects no node":          {matching("none")},
		"it has too few nodes":        {matching("n01"), consulexec.WithMinNodes(2)},
	}
	for name, opts := range tests {
		t.Run(name, func(t *testing.T) {
			withCluster(t, uniformFleet(2, runsForever), func(t *testing.T, c *cluster) {
				c.runWithTimeout(time.Second, withID, onFleet, consulexec.WithoutNodes("n02"))
				c.Put(recordFolder()+"stop", []byte("{}"))

				_, err := c.run(append(opts, withID)...)

				checkErrorIs(t, err, consulexec.ErrStopped)
				checkFlag(t, "whether the command is running", c.isRunning("n01"), false)
				c.checkStartedOn("n01")
			})
		})
	}
}

// Stop has written its mark and died.
func TestCallThatOnlyKillsIsNotAcceptedAndPlansNothing(t *testing.T) {
	t.Parallel()
	withCluster(t, uniformFleet(2, runsForever), func(t *testing.T, c *cluster) {
		c.runWithTimeout(time.Second, withID, onFleet, batchesOfOne)
		c.Put(recordFolder()+"stop", []byte("{}"))
		var plan *consulexec.Plan
		onTargets := onEventOf(consulexec.EventTargets, func(e consulexec.Event) { plan = e.Plan })
		call := newExec(t, c.client(), withID, onFleet, batchesOfOne, onTargets)
		checkNoError(t, call.Start(t.Context()))

		checkErrorIs(t, call.WaitAccepted(t.Context()), consulexec.ErrStopped)

		call.Wait()
		checkText(t, "the plan", describePlan(plan), "[] started [n01]")
	})
}

func TestStoppedCallWhoseContextEndsReportsWhatHasCutItShort(t *testing.T) {
	t.Parallel()
	markStopped := aSecondLater(func(c *cluster) { c.Put(recordFolder()+"stop", []byte("{}")) })

	// The context ends during the kill.
	withCluster(t, []nodeSpec{node("a", runsForever)}, func(t *testing.T, c *cluster) {
		markStopped(c)
		c.atStartOn("a", func() { c.fail(kvWrites, noLeader) })

		result, err := c.runWithTimeout(15*time.Second, withID)

		checkStates(t, result, "a: running")
		checkErrorIs(t, err, context.DeadlineExceeded)
	})

	// The context ends after the kill.
	withCluster(t, []nodeSpec{node("a", runsForever)}, func(t *testing.T, c *cluster) {
		markStopped(c)
		isSlow := consulexec.OnNodeResult(func(consulexec.NodeResult) { time.Sleep(15 * time.Second) })

		result, err := c.runWithTimeout(15*time.Second, withID, isSlow)

		checkStates(t, result, "a: killed")
		checkErrorIs(t, err, consulexec.ErrStopped)
	})
}

func TestStopKillsALostNodeOnceItIsBack(t *testing.T) {
	t.Parallel()
	withCluster(t, []nodeSpec{node("a", runsForever), node("b", succeeds)}, func(t *testing.T, c *cluster) {
		time.AfterFunc(5*time.Second, func() { c.KillAgent("a") })
		result, _ := c.run(withID)
		checkStates(t, result, "a: lost, b: exit 0")

		// The agent is down during the first Stop only.
		wantStates := []string{"a: lost, b: exit 0", "a: killed, b: exit 0", "a: killed, b: exit 0"}
		for _, want := range wantStates {
			result, err := c.stop()
			checkStates(t, result, want)
			if running := c.isRunning("a"); running != (err != nil) {
				t.Errorf("Stop returned %v, and \"the command runs\" is %v; want an error just if it runs",
					err, running)
			}
			c.StartAgent("a")
		}

		result, _ = c.run(withID)
		checkStates(t, result, "a: killed, b: exit 0")
		checkFlag(t, "Replayed of a", result.Nodes[0].Replayed, true)
	})
}

func TestStopThatTimesOutNamesTheRunningNodes(t *testing.T) {
	t.Parallel()
	slowToDie := func(ctx context.Context, j *exectest.Job) int {
		runsForever(ctx, j)
		return sleeps(4*time.Second)(context.WithoutCancel(ctx), j)
	}
	withCluster(t, []nodeSpec{node("a", slowToDie)}, func(t *testing.T, c *cluster) {
		c.runWithTimeout(3*time.Second, withID)

		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		defer cancel()
		result, err := consulexec.Stop(ctx, runID, c.client(), consulexec.WithToken(runToken))

		checkErrorIs(t, err, context.DeadlineExceeded)
		checkStates(t, result, "a: running")
		const wantSuffix = ": a" // nothing is known to be wrong with it
		if !strings.HasSuffix(fmt.Sprint(err), wantSuffix) {
			t.Errorf("got the error %v, want one that ends with %q", err, wantSuffix)
		}
	})
}

// Stop writes its mark and dies. The next batch is due before the lock holder looks for the mark.
func TestStopThatFailsHalfwayStillPreventsTheNextBatch(t *testing.T) {
	t.Parallel()
	nodes := []nodeSpec{node("a", sleeps(time.Minute)), node("b", succeeds)}
	withCluster(t, nodes, func(t *testing.T, c *cluster) {
		writeMark := consulexec.OnExit(func(string, int) { c.Put(recordFolder()+"stop", []byte("{}")) })

		result, err := c.run(withID, batchesOfOne, writeMark)

		checkStates(t, result, "a: exit 0, b: skipped")
		checkErrorIs(t, err, consulexec.ErrStopped)
	})
}

func TestCallThatStopCannotInterruptReportsItsSuccess(t *testing.T) {
	t.Parallel()
	withCluster(t, []nodeSpec{node("a", sleeps(time.Minute))}, func(t *testing.T, c *cluster) {
		writeMark := consulexec.OnAck(func(string) { c.Put(recordFolder()+"stop", []byte("{}")) })
		c.fail(sessionDestroys, noLeader)
		allowCleanUp := consulexec.OnExit(func(string, int) { c.endFaults() })

		result, err := c.run(withID, writeMark, allowCleanUp)

		checkStates(t, result, "a: exit 0")
		checkNoError(t, err)

		_, err = c.run(withID)
		checkErrorIs(t, err, consulexec.ErrStopped)
	})
}

// Such a write can take long, so the look at the mark has to follow it.
func TestStopDuringTheWriteBeforeABatchPreventsIt(t *testing.T) {
	t.Parallel()
	tests := map[string]options{
		"the outcomes":  {onFleet, batchesOfOne},
		"the baselines": checkedWeb(withoutFloor),
	}
	for name, opts := range tests {
		t.Run(name, func(t *testing.T) {
			withCluster(t, webFleet(2), func(t *testing.T, c *cluster) {
				writeMark := func(w http.ResponseWriter, r *http.Request, next http.Handler) {
					c.Put(recordFolder()+"stop", []byte("{}"))
					next.ServeHTTP(w, r)
				}
				atSecondBatch := testutil.OnBatch(func(number int, _ []string) {
					if number == 2 {
						c.failWritesTo(recordFolder()+"summary", writeMark)
					}
				})

				_, err := c.run(append(opts, withID, atSecondBatch)...)

				checkErrorIs(t, err, consulexec.ErrStopped)
				c.checkStartedOn("n01")
			})
		})
	}
}

func jobWrites(r *http.Request) bool {
	return r.Method == "PUT" && strings.HasSuffix(r.URL.Path, "/job")
}

// The write of a job waits for an election, during which Stop writes its mark and dies. The lock
// holder's own polls for the mark fail for longer.
func TestStopDuringTheWriteOfAJobPreventsItsOffer(t *testing.T) {
	t.Parallel()
	for earlierJobs, wantStarted := range []string{"", "n01"} {
		t.Run(fmt.Sprint("job ", earlierJobs+1), func(t *testing.T) {
			withCluster(t, uniformFleet(2, succeeds), func(t *testing.T, c *cluster) {
				mark := recordFolder() + "stop"
				var numJobs atomic.Int32
				c.fail(jobWrites, func(w http.ResponseWriter, r *http.Request, next http.Handler) {
					if int(numJobs.Add(1)) == earlierJobs+1 {
						c.fail(exectest.Path("GET", "/v1/kv/"+mark), noLeader)
						c.Put(mark, []byte("{}"))
						time.Sleep(3 * time.Second)
					}
					next.ServeHTTP(w, r)
				})

				_, err := c.run(withID, onFleet, batchesOfOne)

				checkErrorIs(t, err, consulexec.ErrStopped)
				c.checkStartedOn(wantStarted)
			})
		})
	}
}

// The time that a call waits for another holder of the lock says nothing about the speed of Consul.
func TestStopDuringTheWriteOfAJobPreventsItsOfferAfterAWaitForTheLock(t *testing.T) {
	t.Parallel()
	nodes := []nodeSpec{node("a", sleeps(55*time.Second)), node("b", succeeds)}
	withCluster(t, nodes, func(t *testing.T, c *cluster) {
		acked := make(chan struct{})
		onAck := consulexec.OnAck(func(string) { close(acked) })
		holder := newExec(t, withRunToken(c.client(), withID, consulexec.WithNodes("a"), onAck)...)
		checkNoError(t, holder.Start(t.Context()))
		<-acked

		mark := recordFolder() + "stop"
		writeMark := func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			c.fail(exectest.Path("GET", "/v1/kv/"+mark), noLeader)
			c.Put(mark, []byte("{}"))
			time.Sleep(8 * time.Second)
			next.ServeHTTP(w, r)
		}
		onLockWait := onEventOf(consulexec.EventLockWait, func(consulexec.Event) {
			c.failTimes(1, jobWrites, writeMark)
		})

		_, err := c.run(withID, consulexec.WithNodes("b"), onLockWait)

		checkErrorIs(t, err, consulexec.ErrStopped)
		c.checkStartedOn("a")
		_, err = holder.Wait()
		checkNoError(t, err)
	})
}

// Stop writes its mark and dies while the node misses the first offer. The second offer is due before the
// lock holder looks for the mark.
func TestStopThatFailsHalfwayStillPreventsTheNextOffer(t *testing.T) {
	t.Parallel()
	tests := kindsOfCalls()
	tests["a rollback"] = options{consulexec.WithRollbackOf(earlierID)}

	for name, opts := range tests {
		t.Run(name, func(t *testing.T) {
			withCluster(t, fleet(succeeds), func(t *testing.T, c *cluster) {
				c.pastRun(earlierID, onFleet)
				c.failTimes(1, eventFires, func(w http.ResponseWriter, r *http.Request, next http.Handler) {
					c.Put(recordFolder()+"stop", []byte("{}"))
					lostInGossip(w, r, next)
				})

				result := c.rollOut(opts...)

				checkErrorIs(t, result.Err(), consulexec.ErrStopped)
				c.checkStartedOn("")
			})
		})
	}
}

func TestNoNodeStartsWhileTheStopMarkCannotBeRead(t *testing.T) {
	t.Parallel()
	withCluster(t, uniformFleet(2, succeeds), func(t *testing.T, c *cluster) {
		mark := recordFolder() + "stop"
		hideMark := consulexec.OnExit(func(string, int) {
			c.Put(mark, []byte("{}"))
			c.failWritesTo(mark, noLeader)
			c.fail(exectest.Path("GET", "/v1/kv/"+mark), noLeader)
		})

		result := c.rollOut(batchesOfOne, hideMark)

		checkErrorIs(t, result.Err(), consulexec.ErrStopped)
		c.checkStartedOn("n01")
	})
}

// Anybody who may write to the record can lock it, with any session.
func TestStopDoesNotDestroyTheSessionOfAnotherProgram(t *testing.T) {
	t.Parallel()
	withCluster(t, fleet(succeeds), func(t *testing.T, c *cluster) {
		c.rollOut()
		session, _, err := c.Client().Session().Create(&api.SessionEntry{Name: "backup"}, nil)
		checkNoError(t, err)
		_, _, err = c.Client().KV().Acquire(&api.KVPair{Key: recordFolder() + "lock", Session: session}, nil)
		checkNoError(t, err)

		_, err = c.stop()

		checkErrorText(t, err, "of another program has locked")
		if left := c.Sessions(); !slices.Contains(left, session) {
			t.Errorf("the sessions %q are left, want the other program's %s among them", left, session)
		}
	})
}

func TestStopSurvivesTheLossOfItsSession(t *testing.T) {
	t.Parallel()
	withCluster(t, []nodeSpec{node("a", sleeps(10*time.Minute))}, func(t *testing.T, c *cluster) {
		c.runScenario(scenario{
			options:    options{withID},
			timeout:    time.Second,
			wantStates: "a: running",
			wantErr:    "deadline",
			wantErrIs:  []error{context.DeadlineExceeded},
		})

		c.failFor(40*time.Second, kvReads, hang)
		c.failFor(40*time.Second, sessionRenewals, hang)
		result, err := c.stop()

		checkNoError(t, err)
		checkStates(t, result, "a: killed")
	})
}

func TestStopSurvivesTheLossOfItsSessionBeforeItsMark(t *testing.T) {
	t.Parallel()
	withCluster(t, uniformFleet(2, sleeps(time.Minute)), func(t *testing.T, c *cluster) {
		var holder sync.WaitGroup
		holder.Go(func() { c.runUnchecked(withID, onFleet, batchesOfOne, asSlowCaller) })
		time.Sleep(time.Second)

		ofHolder := c.Sessions()
		c.failFor(10*time.Second, exectest.Path("GET", "/v1/kv/"+recordFolder()), noLeader)
		time.AfterFunc(time.Second, func() {
			for _, id := range c.Sessions() {
				if !slices.Contains(ofHolder, id) {
					c.DestroySession(id)
				}
			}
		})

		result, err := c.stop()

		checkNoError(t, err)
		checkStates(t, result, "n01: killed, n02: skipped")
		holder.Wait()
		c.checkStartedOn("n01")
	})
}

func TestStopThatMayNotCreateASessionChangesNothing(t *testing.T) {
	t.Parallel()
	withCluster(t, fleet(runsForever), func(t *testing.T, c *cluster) {
		c.runWithTimeout(time.Second, withID, onFleet)
		c.fail(sessionCreates, deny)

		_, err := c.stop()

		checkErrorIs(t, err, consulexec.ErrPermissionDenied)
		c.checkStatus("interrupted; n01: running")
	})
}

func TestStopRejectsInvalidArguments(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name    string
		id      string
		options options
		wantErr string
	}{
		{name: "no ID", id: "", wantErr: "the ID: is empty"},
		{name: "a selection", id: "x", options: options{consulexec.WithNodes("a")}, wantErr: "WithNodes"},
		{name: "a callback", id: "x", options: options{consulexec.OnDone(func() {})}, wantErr: "OnDone"},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			withCluster(t, []nodeSpec{node("a", succeeds)}, func(t *testing.T, c *cluster) {
				result, err := consulexec.Stop(t.Context(), test.id, append(test.options, c.client())...)

				checkFlag(t, "whether it is an OptionError",
					errors.As(err, new(*consulexec.OptionError)), true)
				checkErrorText(t, err, test.wantErr)
				if result == nil {
					t.Error("Stop returned no result, want one even with an error")
				}
				if left := append(c.Keys(""), c.Sessions()...); len(left) > 0 {
					t.Errorf("Consul has %q, want nothing written", left)
				}
			})
		})
	}
}

func TestStopOfAnUnusedIDBlocksLaterCalls(t *testing.T) {
	t.Parallel()
	withCluster(t, []nodeSpec{node("a", succeeds)}, func(t *testing.T, c *cluster) {
		// A second Stop must not hide that the ID may be mistyped.
		for range 2 {
			result, err := c.stop()
			checkErrorText(t, err,
				"nothing was stopped: no call has used this ID; in case a call with WithID(")
			checkErrorIs(t, err, consulexec.ErrUnknownID)
			checkFlag(t, "Submitted", result.Submitted, false)
		}

		// The ID is blocked at once, and still weeks later.
		for range 2 {
			result, err := c.run(withID)
			checkErrorIs(t, err, consulexec.ErrStopped)
			checkFlag(t, "Submitted", result.Submitted, false)
			checkFlag(t, "Retryable", result.Retryable, false)
			c.checkTimesRun(0, "a")
			time.Sleep(24 * 24 * time.Hour)
		}
	})
}

// A call whose first gate refuses deletes the record of its ID. It must not delete a
// request to stop that came in the meantime.
func TestStopOutlastsARefusalOfTheFirstGate(t *testing.T) {
	t.Parallel()
	withCluster(t, []nodeSpec{node("a", succeeds)}, func(t *testing.T, c *cluster) {
		gate := func(context.Context, []string, *consulexec.Result) error {
			_, err := c.stop()
			checkNoError(t, err)
			return errUnhealthy
		}
		c.run(withID, consulexec.WithGate(gate))

		_, err := c.run(withID)

		checkErrorIs(t, err, consulexec.ErrStopped)
		c.checkTimesRun(0, "a")
	})
}

// Stop ends the context of a gate. A run that the gate has started with it is only cancelled.
func TestStopCancelsARunInsideTheGate(t *testing.T) {
	t.Parallel()
	withCluster(t, []nodeSpec{node("a", succeeds)}, func(t *testing.T, c *cluster) {
		var stop sync.WaitGroup
		defer stop.Wait()

		gate := func(ctx context.Context, _ []string, _ *consulexec.Result) error {
			c.fail(fromToken("inner"), hang)
			stop.Go(func() {
				time.Sleep(time.Second)
				c.stop()
			})

			_, err := consulexec.Run(ctx, "check", c.client(),
				consulexec.WithID("inner", time.Hour), consulexec.WithToken("inner"))
			if !errors.Is(err, context.Canceled) {
				t.Errorf("the run in the gate returned %v, want the error of its context", err)
			}
			return err
		}

		_, err := c.run(withID, consulexec.WithGate(gate))

		checkErrorIs(t, err, consulexec.ErrStopped)
		c.checkTimesRun(0, "a")
	})
}

// hideSessionsFromStop treats Stop's token as one without a rule for the node of the sessions that
// exist now. If mayRead is true, it has a rule that lets it read them.
func (c *cluster) hideSessionsFromStop(mayRead bool) {
	for _, id := range c.Sessions() {
		matcherFor := func(verb string) matcher {
			return func(r *http.Request) bool {
				return fromToken(runToken)(r) && r.URL.Path == "/v1/session/"+verb+"/"+id
			}
		}
		c.fail(matcherFor("destroy"), deny)
		if !mayRead {
			c.fail(matcherFor("info"), exectest.FilteredByACLs)
		}
	}
}

func TestStopWorksWithoutPermissionForTheLockHoldersSession(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name    string
		mayRead bool
		onAck   func(*cluster) // in the lock holder
		within  time.Duration
	}{
		{name: "the session is hidden", onAck: func(*cluster) {}, within: 7 * time.Second},
		{name: "the session is read-only", mayRead: true, onAck: func(*cluster) {}, within: 7 * time.Second},
		{name: "a callback blocks", onAck: func(*cluster) { time.Sleep(time.Hour) }, within: 7 * time.Second},
		{
			name:   "the lock holder is cut off",
			onAck:  func(c *cluster) { c.failFor(time.Minute, fromToken(slowToken), refuse) },
			within: 30 * time.Second,
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			withCluster(t, uniformFleet(2, runsForever), func(t *testing.T, c *cluster) {
				var holder sync.WaitGroup
				holder.Go(func() {
					onAck := consulexec.OnAck(func(string) { test.onAck(c) })
					_, err := c.runUnchecked(withID, onFleet, batchesOfOne, asSlowCaller, onAck)
					checkErrorIs(t, err, consulexec.ErrStopped)
				})
				time.Sleep(time.Second)
				c.hideSessionsFromStop(test.mayRead)

				result, err := c.stop()

				checkNoError(t, err)
				checkStates(t, result, "n01: killed, n02: skipped")
				checkFlag(t, "whether the command is running", c.isRunning("n01"), false)
				if took := result.Ended.Sub(result.Started); took > test.within {
					t.Errorf("Stop took %v, want at most %v", took, test.within)
				}
				holder.Wait()
				c.checkStartedOn("n01")
			})
		})
	}
}

func TestLockHolderAlsoYieldsToStopAfterAWait(t *testing.T) {
	t.Parallel()
	withCluster(t, fleet(sleeps(time.Minute)), func(t *testing.T, c *cluster) {
		var holder sync.WaitGroup
		defer holder.Wait()
		holder.Go(func() { c.runUnchecked(withID, onFleet, approvingGate, asSlowCaller) })
		time.Sleep(time.Second)
		c.hideSessionsFromStop(false)

		result, err := c.stop()

		checkNoError(t, err)
		checkStates(t, result, "n01: killed")
	})
}

func TestCallWithAStoppedIDDoesNotKeepStopWaiting(t *testing.T) {
	t.Parallel()
	withCluster(t, uniformFleet(2, runsForever), func(t *testing.T, c *cluster) {
		c.runWithTimeout(time.Minute, withID, onFleet)
		c.Put(recordFolder()+"stop", []byte("{}"))
		c.Put(recordFolder()+"nodes/ff", nil) // no event could carry this name

		stopAndBlock := consulexec.OnAck(func(string) {
			c.hideSessionsFromStop(false)
			result, err := c.stop()
			checkNoError(t, err)
			checkStates(t, result, "n01: killed, n02: killed")
			if took := result.Ended.Sub(result.Started); took > 30*time.Second {
				t.Errorf("Stop took %v, want at most 30s", took)
			}
		})

		_, err := c.runUnchecked(withID, consulexec.WithNodes("n01"), asSlowCaller, stopAndBlock)
		checkErrorIs(t, err, consulexec.ErrStopped)
	})
}

// The command exits just before the lock holder finds the stop mark, and its agent dies then.
func TestLockHolderSavesItsOutcomesBeforeItYieldsToStop(t *testing.T) {
	t.Parallel()
	withCluster(t, fleet(sleeps(4500*time.Millisecond)), func(t *testing.T, c *cluster) {
		var holder sync.WaitGroup
		defer holder.Wait()
		holder.Go(func() {
			c.runUnchecked(withID, onFleet, asSlowCaller, consulexec.OnExit(func(string, int) {
				c.KillAgent("n01")
				time.Sleep(time.Minute)
			}))
		})
		time.Sleep(time.Second)
		c.hideSessionsFromStop(false)

		result, err := c.stop()

		checkNoError(t, err)
		checkStates(t, result, "n01: exit 0")
	})
}

func TestCallWithAStoppedIDAddsNoNodesToTheRecord(t *testing.T) {
	t.Parallel()
	withCluster(t, uniformFleet(2, succeeds), func(t *testing.T, c *cluster) {
		c.rollOut(consulexec.WithNodes("n01"))
		c.stop()

		checkStates(t, c.rollOut(), "n01: exit 0, n02: skipped")

		c.checkSummary("succeeded:1")
	})
}

func TestStopContactsOnlyNodesThatMayBeRunning(t *testing.T) {
	t.Parallel()
	refusing := node("n02", succeeds, exectest.RefuseJobs("no setsid"))
	nodes := append(fleet(succeeds), refusing, node("n03", runsForever))
	withCluster(t, nodes, func(t *testing.T, c *cluster) {
		var holder sync.WaitGroup
		holder.Go(func() { c.runUnchecked(withID, onFleet, asSlowCaller) })
		time.Sleep(5 * time.Second)
		c.KillAgent("n01")
		c.KillAgent("n02")

		result, err := c.stop()
		holder.Wait()
		checkNoError(t, err)
		checkStates(t, result, "n01: exit 0, n02: exit 126, n03: killed")

		events := c.countEvents()
		c.stop()
		result, _ = c.runUnchecked(withID, onFleet)
		checkStates(t, result, "n01: exit 0, n02: exit 126, n03: killed")
		checkFlag(t, "whether later calls fire an event", c.countEvents() > events, false)
	})
}

func TestStopNeitherFetchesNorMissesOutput(t *testing.T) {
	t.Parallel()
	texts := strings.Fields("1 2 3 4 5 6 7 8")
	nodes := []nodeSpec{node("ended", prints(texts[:3]...)), node("runs", prints(texts...))}
	withCluster(t, nodes, func(t *testing.T, c *cluster) {
		c.runWithTimeout(time.Second, withID)
		time.Sleep(4 * time.Second)

		result, err := c.stop()

		checkNoError(t, err)
		checkStates(t, result, "ended: exit 0, runs: killed")
		for _, n := range result.Nodes {
			checkText(t, "the output", string(n.Output), "")
		}
		checkNoError(t, result.Nodes[0].Err)
	})
}

func TestStopKillsAgainWhereTheCommandHasTimedOut(t *testing.T) {
	t.Parallel()
	nodes := withAgents(fleet(runsForever), exectest.Unkillable(), 1)
	withCluster(t, nodes, func(t *testing.T, c *cluster) {
		c.runUnchecked(withID, onFleet, consulexec.WithCommandTimeout(time.Minute))
		events := c.countEvents()

		result, err := c.stop()

		checkFlag(t, "whether Stop has fired an event", c.countEvents() > events, true)
		checkErrorIs(t, result.Nodes[0].Err, consulexec.ErrSurvivors)
		checkErrorText(t, err, "n01: processes of the command could not be killed")

		// So does a call with the stopped ID, even if it wants no output.
		events = c.countEvents()
		c.runUnchecked(withID, onFleet, consulexec.WithoutReplay())
		checkFlag(t, "whether the call has fired an event", c.countEvents() > events, true)
	})
}

func TestOutputOfReportsWhatStopCouldNotKill(t *testing.T) {
	t.Parallel()
	nodes := withAgents(fleet(printsAround(time.Hour)), exectest.Unkillable(), 1)
	withCluster(t, nodes, func(t *testing.T, c *cluster) {
		c.crashAfterAck("n01")
		_, err := c.stop()
		checkErrorIs(t, err, consulexec.ErrSurvivors)

		result, _ := c.outputOf()

		checkStates(t, result, "n01: lost")
		checkErrorIs(t, result.Nodes[0].Err, consulexec.ErrSurvivors)
		checkFlag(t, "whether it has output", len(result.Nodes[0].Output) > 0, true)
		checkFlag(t, "OutputMissing", result.Nodes[0].OutputMissing, false)
	})
}

func TestStopKillsAlthoughItCannotCheckAnExcludedName(t *testing.T) {
	t.Parallel()
	withCluster(t, fleet(runsForever), func(t *testing.T, c *cluster) {
		c.crashAfterAck("n01")
		c.fail(healthReads, deny)

		_, err := c.stop(consulexec.WithoutNodes("server"))

		checkNoError(t, err)
		checkFlag(t, "whether the command is running", c.isRunning("n01"), false)
	})
}

func TestStopWritesOffNodes(t *testing.T) {
	t.Parallel()
	withCluster(t, uniformFleet(3, runsForever), func(t *testing.T, c *cluster) {
		c.runWithTimeout(time.Minute, withID, consulexec.WithNodes("n01", "n02"))
		c.Leave("n01")

		result, err := c.stop(consulexec.WithoutNodes("n01", "typo"))
		checkFlag(t, "whether the typo is reported", errors.As(err, new(*consulexec.OptionError)), true)
		checkStates(t, result, "n01: lost, n02: killed")

		_, err = c.stop(consulexec.WithoutNodes("n01", "n03")) // the catalog has n03
		checkNoError(t, err)

		result, err = c.stop()
		checkStates(t, result, "n01: lost, n02: killed")
		checkErrorText(t, err, "n01")
	})
}

func TestStopThatFailsBeforeItsLockReportsNoNodeAsSkipped(t *testing.T) {
	t.Parallel()
	withCluster(t, uniformFleet(2, runsForever), func(t *testing.T, c *cluster) {
		c.crashAt(consulexec.EventAck, "n01", batchesOfOne)
		c.failWritesTo("/nodes/", deny)

		result, err := c.stop()

		checkErrorIs(t, err, consulexec.ErrPermissionDenied)
		checkStates(t, result, "")
	})
}

func TestStopKillsANodeThatOnlyACallHasWrittenOff(t *testing.T) {
	t.Parallel()
	withCluster(t, fleet(runsForever, succeeds), func(t *testing.T, c *cluster) {
		c.runWithTimeout(time.Second, withID, onFleet)
		c.rollOut(consulexec.WithoutNodes("n01"))

		_, err := c.stop()

		checkNoError(t, err)
		checkFlag(t, "whether the command is running", c.isRunning("n01"), false)
	})
}

func TestStoppedCallSaysWhoHasStoppedItAndWhy(t *testing.T) {
	t.Parallel()
	withCluster(t, fleet(succeeds), func(t *testing.T, c *cluster) {
		c.rollOut()
		c.stop(consulexec.WithReason("bad\nbuild"))
		c.stop(consulexec.WithReason("second"))

		err := c.rollOut().Err()

		want := regexp.MustCompile(`stopped by \S+@.+ at [-\d: ]+ \(bad\\nbuild\)$`)
		if !want.MatchString(fmt.Sprint(err)) {
			t.Errorf("got the error %v, want one that matches %v", err, want)
		}
	})
}

func TestStopOfASweptIDCannotKnowWhatIsRunning(t *testing.T) {
	t.Parallel()
	withCluster(t, fleet(sleeps(100*time.Hour), succeeds), func(t *testing.T, c *cluster) {
		c.crashAfterAck("n01")
		time.Sleep(27 * time.Hour)
		c.sweep()

		for range 2 {
			_, err := c.stop()
			checkErrorIs(t, err, consulexec.ErrIDExpired)
			checkErrorText(t, err, "commands may still be running: its record no longer says on which nodes")
		}

		// n01 must not be reported as skipped.
		result := c.rollOut()
		checkErrorIs(t, result.Err(), consulexec.ErrStopped)
		checkStates(t, result, "")
	})
}

func TestCallThatWakesAfterItsIDWasStoppedAndSweptIsStopped(t *testing.T) {
	t.Parallel()
	withCluster(t, uniformFleet(2, succeeds), func(t *testing.T, c *cluster) {
		gate := gateBefore("n02", func() {
			c.stop()
			time.Sleep(27 * time.Hour)
			c.sweep()
		})

		_, err := c.runUnchecked(withID, onFleet, batchesOfOne, gate)

		checkErrorIs(t, err, consulexec.ErrStopped)
		c.checkTimesRun(0, "n02")
	})
}

// Stop is a little slower than the call, so it never wins a race for the lock.
func TestStoppedCallThatCannotWriteJobsMakesWayForStop(t *testing.T) {
	t.Parallel()
	for name, action := range map[string]exectest.Action{"they fail": noLeader, "they hang": hang} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, []nodeSpec{node("a", runsForever)}, func(t *testing.T, c *cluster) {
				call := newExec(t, c.client(), withID, consulexec.WithToken("call"))
				checkNoError(t, call.Start(t.Context()))
				time.Sleep(time.Second)
				c.fail(func(r *http.Request) bool { return fromToken("call")(r) && kvWrites(r) }, action)
				c.Fault(exectest.Fault{Match: fromToken(runToken), Delay: 300 * time.Millisecond})

				stopped, err := c.stop()

				checkNoError(t, err)
				checkFlag(t, "whether the command is running", c.isRunning("a"), false)
				if took := stopped.Ended.Sub(stopped.Started); took > 35*time.Second {
					t.Errorf("Stop took %v, want about 30 s", took)
				}
				_, err = call.Wait()
				checkErrorIs(t, err, consulexec.ErrStopped)
			})
		})
	}
}

// Stop has written its mark and died, so nobody else kills the command.
func TestStoppedCallTriesToKillForItsTimeOfRecovery(t *testing.T) {
	t.Parallel()
	wantStates := map[time.Duration]string{110 * time.Second: "a: killed", time.Hour: "a: running"}
	for outage, want := range wantStates {
		withCluster(t, []nodeSpec{node("a", runsForever)}, func(t *testing.T, c *cluster) {
			time.AfterFunc(time.Second, func() {
				c.failFor(outage, kvWrites, noLeader)
				c.Put(recordFolder()+"stop", []byte("{}"))
			})

			result, err := c.runWithTimeout(130*time.Second, withID)

			checkStates(t, result, want)
			checkErrorIs(t, err, consulexec.ErrStopped)
		})
	}
}

// Stop writes its mark and dies. A slot is free before the lock holder looks for the mark.
func TestStopThatFailsHalfwayStillPreventsTheNextNode(t *testing.T) {
	t.Parallel()
	nodes := []nodeSpec{node("a", sleeps(time.Second)), node("b", succeeds)}
	withCluster(t, nodes, func(t *testing.T, c *cluster) {
		writeMark := consulexec.OnExit(func(string, int) { c.Put(recordFolder()+"stop", []byte("{}")) })

		result, err := c.run(withID, consulexec.WithConcurrency(1), writeMark)

		checkStates(t, result, "a: exit 0, b: skipped")
		checkErrorIs(t, err, consulexec.ErrStopped)
	})
}
