package recordstore

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/consul"
	"github.com/consulexec/consulexec/internal/nodes"
)

func TestOutcomeIsReadAsItWasSaved(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		const name = "Rack/Wéb 1"
		outcome := failed
		outcome.TimedOut = true
		outcome.Reasons = nodes.Because(nodes.OutputGap)
		outcome.AckedAt = time.Unix(1, 2)
		outcome.EndedAt = time.Unix(3, 4)
		call := c.newCall(withService("web")).begin(name)

		call.save(outcome, name)

		found := c.read()
		node := found.Acked[KeyOf(name)]
		checkEqual(t, "the node in the call", call.Acked[KeyOf(name)], node)
		checkEqual(t, "Name", node.Name, name)
		checkEqual(t, "Outcome", node.Outcome, outcome)
		checkEqual(t, "ServiceOf", found.ServiceOf(node), "web")
		checkEqual(t, "HasStarted", call.view.HasStarted(node), true)
	})
}

func TestOnlyAFinalOutcomeStays(t *testing.T) {
	tests := []struct {
		name                string
		first, second, want nodes.Outcome
	}{
		{name: "an exit follows an ack", first: running, second: failed, want: failed},
		{name: "a lost node answers", first: unreachable, second: succeeded, want: succeeded},
		{name: "an ack follows an exit", first: failed, second: running, want: failed},
		{name: "a second exit", first: failed, second: succeeded, want: failed},
		{name: "lost after its exit", first: succeeded, second: unreachable, want: succeeded},
	}
	for _, tt := range tests {
		runWithCluster(t, tt.name, func(t *testing.T, c *cluster) {
			call := c.newCall().begin("a")

			call.save(tt.first, "a")
			call.save(tt.second, "a")

			checkEqual(t, "the outcome", c.read().Acked["a"].Outcome, tt.want)
		})
	}
}

func TestNodeKeepsItsNameAndTheCallThatHasStartedIt(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		first := c.newCall().leaveAcks("Web")
		next := c.newCall(withHealthWait).begin()

		next.save(succeeded, "WEB")

		checkNames(t, "the nodes", c.keys(nodesFolder), nodeKey("Web"))
		node := c.read().Acked["web"]
		checkEqual(t, "the first call has started it", first.view.HasStarted(node), true)
		checkEqual(t, "Unverified", node.Unverified, false)
	})
}

func TestVerdictsApplyOnlyToSuccesses(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		call := c.newCall(withService("web"), withHealthWait).begin()
		call.save(succeeded, "Good", "Bad", "unjudged")
		call.save(failed, "failed")
		call.save(running, "running")

		call.writer.SetVerdict("Good", healthy)
		for _, name := range []string{"Bad", "failed", "running", "unknown"} {
			call.writer.SetVerdict(name, unhealthy)
		}
		call.flush()

		found := c.read()
		bad := Note{Unhealthy: &criticalCheck}
		checkEqual(t, "the healthy node", found.Acked["good"].Note, Note{})
		checkEqual(t, "the unhealthy node", found.Acked["bad"].Note, bad)
		checkEqual(t, "the unjudged node", found.Acked["unjudged"].Note, Note{Unverified: true})
		checkCounts(t, found.summary.Counts, Counts{
			nodes.StateSucceeded: 1, nodes.StateUnverified: 1, nodes.StateFailed: 2, nodes.StateRunning: 1,
		})
	})
}

func TestLaterVerdictReplacesAnEarlierOne(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		call := c.newCall().begin()
		call.save(succeeded, "a")

		fullDisk := nodes.Verdict{Kind: nodes.Unhealthy, Check: &nodes.Check{ID: "disk"}}
		for _, verdict := range []nodes.Verdict{unhealthy, fullDisk, healthy, unhealthy} {
			call.writer.SetVerdict("a", verdict)
			call.flush()

			checkEqual(t, "FailedCheck", c.read().Acked["a"].FailedCheck(), verdict.Check)
		}
	})
}

func TestOnlyUnsavedVerdictsGoToTheNextSession(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		call := c.newCall(withHealthWait).begin("a", "b")
		call.save(succeeded, "a", "b")

		call.writer.SetVerdict("a", healthy)
		call.flush()
		call.writer.SetVerdict("b", unhealthy)

		checkEqual(t, "the verdicts", call.writer.UnsavedVerdicts(), map[string]nodes.Verdict{"b": unhealthy})
	})
}

func TestWriterWritesNothingThatTheRecordHas(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		setAll := func(w *Writer) {
			w.SetAccepted()
			w.SetTargets(targetsIn(Down, "b"))
			w.SetOutcome("a", succeeded)
			w.SetVerdict("a", unhealthy)
		}
		first := c.newCall().lock()
		setAll(first.writer)
		checkEqual(t, "the requests for the changes", c.countRequests(first.flush), 1)

		setAll(first.writer)
		checkEqual(t, "the requests for a repetition", c.countRequests(first.flush), 0)
		first.finish()

		next := c.newCall().lock()
		setAll(next.writer)
		closeWriter := func() { must(t, next.writer.Close(t.Context())) }
		checkEqual(t, "the requests of the next call", c.countRequests(closeWriter), 0)
	})
}

func TestEachWriteTakesOneRequest(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		c.newCall().succeedOn("a")
		call := c.newCall().lock()

		for _, name := range []string{"b", "c"} {
			checkEqual(t, "the requests for "+name, c.countRequests(func() { call.save(failed, name) }), 1)
		}
	})
}

func TestWriterWithoutTheLockWritesNothing(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		call := c.newCall().begin("a")
		call.endSession()
		call.writer.SetOutcome("a", succeeded)

		checkError(t, call.writer.Flush(t.Context()), consul.ErrSessionLost)
		c.newCall().lock()
		checkError(t, call.writer.Close(t.Context()), consul.ErrSessionLost)

		checkNames(t, "the nodes", c.keys(nodesFolder))
	})
}

func TestLastWriteMayFollowTheEndOfItsSession(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		names := fleet(2 * consul.MaxTxnOps)
		call := c.newCall().leaveAcks(names...)
		for _, name := range names {
			call.writer.SetOutcome(name, succeeded)
		}

		must(t, call.writer.FlushLast(t.Context()))

		checkCounts(t, c.status().Counts, Counts{nodes.StateSucceeded: len(names)})
		checkEqual(t, "the results are new", c.has(newKey), true)
	})
}

func TestLastWriteAfterItsSessionSavesMereProgress(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		progress := nodes.Progress{Batch: 1, Batches: 2}
		call := c.newCall().leaveAcks("a")
		call.writer.SetProgress(progress)

		must(t, call.writer.FlushLast(t.Context()))

		checkEqual(t, "Progress", c.read().Progress(), progress)
	})
}

// Peek gives up if the lock keeps changing.
func TestLastWriteAfterItsSessionLeavesTheLockAlone(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		call := c.newCall().leaveAcks("a")
		call.writer.SetOutcome("a", succeeded)
		before := c.read().Contents.lock

		must(t, call.writer.FlushLast(t.Context()))

		checkEqual(t, "the lock", c.read().Contents.lock, before)
	})
}

func TestLastWriteComesTooLate(t *testing.T) {
	changes := map[string]func(*cluster){
		"after a checkpoint":         func(c *cluster) { c.takeOver() },
		"after the next call's lock": func(c *cluster) { c.newCall().lock() },
		"after the next call's end":  func(c *cluster) { c.newCall().leaveAcks("b") },
		"after the lock's deletion":  func(c *cluster) { c.delete(lockKey) },
		"after a stop mark":          func(c *cluster) { must(c.t, c.newCall().RequestStop(c.t.Context())) },
	}
	for name, change := range changes {
		runWithCluster(t, name, func(t *testing.T, c *cluster) {
			call := c.newCall().leaveAcks("a")
			call.writer.SetOutcome("a", succeeded)
			change(c)

			checkError(t, call.writer.Close(t.Context()), consul.ErrSessionLost)

			checkEqual(t, "a has succeeded", c.read().Acked["a"].Outcome.IsSuccess(), false)
		})
	}
}

// No node has started, so the next call's checkpoint leaves the summary as it is.
func TestLastWriteFailsIfTheLockIsTakenAfterItsRead(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		call := c.newCall().begin("a")
		call.endSession()
		call.writer.SetTargets(targetsIn(Down, "a"))
		c.before(startingWith(2, transactions), func() { c.newCall().lock() })

		checkError(t, call.writer.FlushLast(t.Context()), consul.ErrSessionLost)

		checkCounts(t, c.read().count(), Counts{nodes.StatePending: 1})
	})
}

func TestAckIsNeededUntilItsWriteIsConfirmed(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		c.newCall().succeedOn("earlier")
		call := c.newCall().begin("Web")
		checkEqual(t, "NeedsAck for a node of an earlier call", call.writer.NeedsAck("earlier"), false)
		checkEqual(t, "NeedsAck for an unrecorded node", call.writer.NeedsAck("web"), true)

		call.writer.SetOutcome("Web", running)
		c.before(nil, func() {
			checkEqual(t, "NeedsAck during the write", call.writer.NeedsAck("web"), true)
		})
		call.flush()

		checkEqual(t, "NeedsAck after the write", call.writer.NeedsAck("web"), false)
	})
}

func TestOutcomeThatArrivesDuringAWriteIsSaved(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		call := c.newCall().begin("a")
		c.before(transactions, func() { call.writer.SetOutcome("a", failed) })

		call.save(running, "a")
		call.flush()

		checkEqual(t, "the outcome", c.read().Acked["a"].Outcome, failed)
	})
}

func TestChangeOfTheSameSizeDuringAWriteIsSaved(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		call := c.newCall().lock()
		call.writer.SetTargets(targetsIn(Skipped, "a"))
		c.before(transactions, func() { call.writer.SetTargets(targetsIn(Pending, "a")) })

		call.flush()
		call.flush()

		want := []*nodes.Node{{Name: "a", Phase: nodes.Waiting, ExitCode: -1}}
		checkEqual(t, "Nodes", string(marshal(c.status().Nodes)), string(marshal(want)))
	})
}

// All summaries here have the same time and counts, so that only their numbers differ.
func TestLateRequestDoesNotReplaceANewerOutcome(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		call := c.newCall().begin("a")
		call.save(unreachable, "a")

		var late []byte
		c.once(transactions, func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			late, _ = io.ReadAll(r.Body)
			exectest.Deny(w, r, next)
		})
		call.writer.SetOutcome("a", nodes.Outcome{State: "abandoned"})
		checkError(t, call.writer.Flush(t.Context()), consul.ErrPermissionDenied)
		call.save(failed, "a")

		response := httptest.NewRecorder()
		c.server.ServeHTTP(response, httptest.NewRequest("PUT", "/v1/txn", bytes.NewReader(late)))

		checkEqual(t, "the status of the late request", response.Code, http.StatusConflict)
		checkEqual(t, "the outcome", c.read().Acked["a"].Outcome, failed)
	})
}

func TestWriteSucceedsAfterTheSummaryHasChanged(t *testing.T) {
	changes := map[string]func(*cluster){
		"by a write whose answer is lost": func(c *cluster) { c.once(transactions, exectest.DropResponse) },
		"deleted":                         func(c *cluster) { c.delete(summaryKey) },
		"twice": func(c *cluster) {
			c.put(summaryKey, "1")
			c.before(startingWith(2, transactions), func() { c.put(summaryKey, "2") })
		},
	}
	for name, change := range changes {
		runWithCluster(t, name, func(t *testing.T, c *cluster) {
			call := c.newCall().begin("a")
			change(c)

			call.save(failed, "a")

			checkCounts(t, c.read().summary.Counts, Counts{nodes.StateFailed: 1})
		})
	}
}

func TestWriteFailsIfTheSummaryKeepsChanging(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		call := c.newCall().begin("a")
		c.always(transactions, func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			c.put(summaryKey, fmt.Sprint(len(c.server.Requests())))
			next.ServeHTTP(w, r)
		})
		call.writer.SetOutcome("a", failed)

		err := call.writer.Flush(t.Context())

		if err == nil || errors.Is(err, consul.ErrSessionLost) {
			t.Errorf("got the error %v, want one that does not end the session", err)
		}
	})
}

// Consul's limits are 64 operations, which exectest enforces, and 512 KB.
func TestLargeWritesFitIntoTransactions(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		reason := nodes.Reason{Code: nodes.Refused, Detail: strings.Repeat("\x00", 500)} // 3 KB in JSON
		large := failed
		large.Reasons = slices.Repeat(nodes.Reasons{reason}, 8)
		names := fleet(150)
		call := c.newCall().begin()

		call.save(running, names...)
		call.save(large, names[:20]...)

		checkCounts(t, c.status().Counts, Counts{nodes.StateRunning: 130, nodes.StateFailed: 20})
		for _, request := range c.server.Requests() {
			checkAtMost(t, "the bytes of a request", len(request.Body), 512<<10)
		}
	})
}

func TestFitIntoTransaction(t *testing.T) {
	small := &api.KVTxnOp{Key: "k"}
	half := &api.KVTxnOp{Key: "k", Value: make([]byte, maxWriteBytes/2-1)}
	huge := &api.KVTxnOp{Key: "k", Value: make([]byte, maxWriteBytes)}

	checkEqual(t, "up to the limit", fitIntoTransaction([]*api.KVTxnOp{half, half, small}), 2)
	checkEqual(t, "beyond the limit by itself", fitIntoTransaction([]*api.KVTxnOp{huge, small}), 1)
}

func TestHalfOfAWriteShowsInTheRecord(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		names := fleet(consul.MaxTxnOps)
		call := c.newCall().begin()
		for _, name := range names {
			call.writer.SetOutcome(name, succeeded)
		}
		c.once(startingWith(2, transactions), exectest.Deny)

		checkError(t, call.writer.Close(t.Context()), consul.ErrPermissionDenied)

		checkEqual(t, "IsAhead", c.read().summary.IsAhead, true)
		checkEqual(t, "the results are new", c.has(newKey), true)
		checkCounts(t, c.status().Counts, Counts{nodes.StateSucceeded: len(c.keys(nodesFolder))})

		checkEqual(t, "the requests for the rest", c.countRequests(call.flush), 1)
		checkEqual(t, "IsAhead after the rest", c.read().summary.IsAhead, false)
		checkNames(t, "Acked", c.read().AckedNames(), names...)
	})
}

func TestWritesDoNotOverlap(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		call := c.newCall().begin("a")
		c.before(transactions, func() { time.Sleep(5 * time.Second) })
		call.writer.SetOutcome("a", running)
		c.start(func(ctx context.Context) { checkError(t, call.writer.Flush(ctx), nil) })

		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		waited := elapsed(func() { checkError(t, call.writer.Flush(ctx), context.DeadlineExceeded) })
		checkEqual(t, "the wait of a write with a timeout", waited, time.Second)

		call.save(failed, "a")
		time.Sleep(time.Minute)
		checkEqual(t, "the outcome", c.read().Acked["a"].Outcome, failed)
	})
}

func TestRunCollectsChangesForOneWrite(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		call := c.newCall().lock()
		c.start(call.writer.Run)

		for _, outcome := range []nodes.Outcome{running, failed} {
			time.Sleep(time.Minute)
			numRequests := c.countRequests(func() {
				call.writer.SetOutcome("a", outcome)
				time.Sleep(900 * time.Millisecond)
				call.writer.SetOutcome("b", outcome)
				time.Sleep(500 * time.Millisecond)
			})

			checkEqual(t, "the requests", numRequests, 1)
			checkEqual(t, "the outcome of b", c.read().Acked["b"].Outcome, outcome)
			checkEqual(t, "the results are new", c.has(newKey), true)
		}
	})
}

func TestRunWritesProgressWithoutOtherChanges(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		progress := nodes.Progress{Batch: 1, Batches: 3}
		call := c.newCall().lock()
		c.start(call.writer.Run)

		call.writer.SetProgress(progress)
		time.Sleep(2 * time.Second)

		checkEqual(t, "Progress", c.status().Progress, progress)
	})
}

func TestRunOutlastsAnythingButTheLossOfTheLock(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		call := c.newCall().lock()
		hasReturned := c.start(call.writer.Run)
		repair := c.always(transactions, exectest.Deny)
		call.writer.SetOutcome("a", running)
		time.Sleep(time.Minute)

		repair()
		time.Sleep(2 * time.Second)
		checkNames(t, "Acked", c.read().AckedNames(), "a")

		call.endSession()
		call.writer.SetOutcome("a", failed)
		time.Sleep(2 * time.Second)
		checkEqual(t, "has returned", hasReturned(), true)
	})
}

func TestWhatCountsAsANewResult(t *testing.T) {
	setTarget := func(state TargetState, name string) func(*Writer) {
		return func(w *Writer) { w.SetTargets(targetsIn(state, name)) }
	}
	tests := []struct {
		name    string
		change  func(*Writer)
		wantNew bool
	}{
		{name: "an ack", change: func(w *Writer) { w.SetOutcome("b", running) }, wantNew: true},
		{name: "a verdict", change: func(w *Writer) { w.SetVerdict("a", unhealthy) }},
		{name: "a pending node", change: setTarget(Pending, "b")},
		{name: "a node that is missed", change: setTarget(Down, "b"), wantNew: true},
		{name: "a node that is missed again", change: setTarget(Silent, "missed")},
		{name: "a node that is down after its turn", change: setTarget(Down, "a")},
		{name: "a node that is missed again after its exclusion", change: func(w *Writer) {
			w.SetExcluded([]string{"missed"})
			w.SetTargets(targetsIn(Down, "missed"))
		}},
	}
	for _, tt := range tests {
		runWithCluster(t, tt.name, func(t *testing.T, c *cluster) {
			first := c.newCall().begin("a")
			first.writer.SetOutcome("a", succeeded)
			first.writer.SetTargets(targetsIn(Down, "missed"))
			first.finish()
			call := c.newCall().lock()

			tt.change(call.writer)
			call.flush()

			checkEqual(t, "the results are new", c.has(newKey), tt.wantNew)
			checkEqual(t, "IsReplayed", call.writer.IsReplayed(), !tt.wantNew)
			must(t, call.writer.Close(t.Context()))
			checkEqual(t, "the results are new after Close", c.has(newKey), false)
		})
	}
}

func TestResultsOfADeadCallAreNewOnce(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		first := c.newCall().begin("a")
		checkEqual(t, "IsReplayed without any node", first.writer.IsReplayed(), false)
		first.save(succeeded, "a")
		first.endSession()

		second := c.newCall().lock()
		checkEqual(t, "IsReplayed in the second call", second.writer.IsReplayed(), false)
		second.finish()

		checkEqual(t, "IsReplayed in the third call", c.newCall().lock().writer.IsReplayed(), true)
	})
}

func TestStoppedRecordTakesOnlyOutcomes(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		c.newCall().leaveAcks("a")
		c.stop()

		c.newCall(withBatches).begin("b").save(failed, "a")

		status := c.status()
		checkCounts(t, status.Counts, Counts{nodes.StateFailed: 1})
		checkEqual(t, "Options", status.Options, nil)
	})
}

func TestIndexOfSkipsResultsWithoutAKey(t *testing.T) {
	results := api.TxnResults{nil, {}, {KV: &api.KVPair{Key: "a", ModifyIndex: 7}}}

	checkEqual(t, "the index of a", indexOf("a", results), 7)
	checkEqual(t, "the index of b", indexOf("b", results), 0)
}

// The race detector is what checks the mutex here.
func TestWriterTakesChangesWhileItWrites(t *testing.T) {
	changes := map[string]func(*Writer){
		"SetAccepted": (*Writer).SetAccepted,
		"SetOutcome":  func(w *Writer) { w.SetOutcome("b", failed) },
		"SetVerdict":  func(w *Writer) { w.SetVerdict("a", unhealthy) },
		"SetTargets":  func(w *Writer) { w.SetTargets(targetsIn(Down, "b")) },
	}
	for name, change := range changes {
		runWithCluster(t, name, func(t *testing.T, c *cluster) {
			call := c.newCall().lock()
			call.writer.SetOutcome("a", succeeded)

			var writes sync.WaitGroup
			writes.Go(func() { checkError(t, call.writer.Flush(t.Context()), nil) })
			change(call.writer)
			writes.Wait()
			call.flush()

			checkCounts(t, c.status().Counts, call.count())
		})
	}
}
