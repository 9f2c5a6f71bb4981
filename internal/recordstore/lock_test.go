package recordstore

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/consul"
)

func TestFirstLockCreatesTheRecord(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		call := c.newCall(withBatches).lock()

		head := c.head()
		checkEqual(t, "RunName", head.RunName, call.view.call.RunName)
		checkEqual(t, "RunName in the call", call.view.Head.RunName, head.RunName)
		checkEqual(t, "TTL", head.TTL, testTTL)
		checkTime(t, "Created", head.Created, time.Now())
		c.checkIndexes(time.Now(), time.Now().Add(testTTL))

		found := c.read()
		process := fmt.Sprintf("%s[%d]", testUser, os.Getpid())
		want := holder{Session: call.session, Call: call.view.digest, Process: process}
		checkEqual(t, "the value of the lock", found.view.Contents.lock.holder, want)
		checkEqual(t, "the session of the lock", found.view.Contents.lock.session, call.session)
	})
}

func TestLaterLockKeepsTheRecord(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		first := c.newCall().succeedOn("a")
		c.edit(headKey, "{", `{"FieldOfALaterRelease":1,`)
		head := c.get(headKey)
		keys := c.server.Keys("")

		later := c.newCall(func(call *Call) { call.TTL = day }).lock()

		checkEqual(t, "the head", c.get(headKey), head)
		checkNames(t, "the keys", c.server.Keys(""), keys...)
		checkEqual(t, "RunName", later.view.Head.RunName, first.view.Head.RunName)
		checkNames(t, "Acked", later.AckedNames(), "a")
	})
}

func TestTryLockFailsIfTheRecordHasChanged(t *testing.T) {
	tests := []struct {
		name    string
		isFirst bool
		change  func(*cluster)
	}{
		{name: "another call holds the lock", change: func(c *cluster) { c.newCall().lock() }},
		{name: "another call has finished", change: func(c *cluster) { c.newCall().succeedOn("b") }},
		{name: "another call has crashed", change: func(c *cluster) { c.newCall().leaveAcks("b") }},
		{name: "stopped", change: (*cluster).stop},
		{name: "swept", change: (*cluster).expire},
		{name: "deleted", change: func(c *cluster) { c.delete("") }},
		{name: "created", isFirst: true, change: func(c *cluster) { c.newCall().succeedOn("b") }},
		{name: "created, with only a lock left", isFirst: true, change: func(c *cluster) {
			c.newCall().leaveAcks("b")
			c.delete(headKey)
		}},
		{name: "created, with no lock left", isFirst: true, change: func(c *cluster) {
			c.newCall().succeedOn("b")
			c.delete(lockKey)
		}},
	}
	for _, tt := range tests {
		runWithCluster(t, tt.name, func(t *testing.T, c *cluster) {
			if !tt.isFirst {
				c.newCall().succeedOn("a")
			}
			call := c.newCall()
			must(t, call.waitUnlocked(t.Context()))
			tt.change(c)
			start := time.Now()

			locked, err := call.tryLock()

			must(t, err)
			checkEqual(t, "tryLock", locked, false)
			checkEqual(t, "the pause before the next attempt", time.Since(start), contentionDelay)

			closeCall := func() { must(t, call.close(t.Context(), true)) }
			checkEqual(t, "the requests of Close", c.countRequests(closeCall), 0)
		})
	}
}

func TestSecondSessionDoesNotLockARecordThatWasJustSwept(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		call := c.newCall().leaveAcks("a")
		must(t, call.waitUnlocked(t.Context()))
		c.expire()

		locked, err := call.tryLock()

		must(t, err)
		checkEqual(t, "tryLock", locked, false)
	})
}

// beginWait saves the successes of so many nodes, and gives up the lock as a call does before a wait. The
// unsaved nodes have only acknowledged the command, and one more is pending.
func (call *testCall) beginWait(numSaved int, unsaved ...string) *testCall {
	call.c.t.Helper()
	call.begin(append(fleet(numSaved+1), unsaved...)...)
	call.save(succeeded, fleet(numSaved)...)
	call.ack(unsaved...)
	call.endSession()
	must(call.c.t, call.checkpoint(call.c.t.Context()))
	return call
}

func TestLargeRecordIsNotReadAgainAfterAWait(t *testing.T) {
	tests := []struct {
		name      string
		numSaved  int
		unsaved   []string
		before    func(*cluster)
		wantReads int
	}{
		{name: "large", numSaved: minNodesToSkipRead},
		{name: "small", numSaved: minNodesToSkipRead - 1, wantReads: 1},
		{name: "with a new ack", numSaved: minNodesToSkipRead, unsaved: []string{"a"}, wantReads: 1},
		{
			name: "without a pending node", numSaved: minNodesToSkipRead, wantReads: 1,
			before: func(c *cluster) { c.newCall().succeedOn(fleet(minNodesToSkipRead + 1)[1:]...) },
		},
		{
			name: "with the results of another call", wantReads: 1,
			before: func(c *cluster) { c.newCall().beginWait(minNodesToSkipRead) },
		},
	}
	for _, tt := range tests {
		runWithCluster(t, tt.name, func(t *testing.T, c *cluster) {
			if tt.before != nil {
				tt.before(c)
			}
			call := c.newCall().beginWait(tt.numSaved, tt.unsaved...)

			reads := c.countRequests(func() { must(t, call.waitUnlocked(t.Context())) })
			locked, err := call.tryLock()

			must(t, err)
			checkEqual(t, "the reads", reads, tt.wantReads)
			checkEqual(t, "tryLock", locked, true)
		})
	}
}

func TestLargeRecordIsReadAgainIfItHasChangedDuringAWait(t *testing.T) {
	changes := map[string]func(*cluster){
		"another call has finished": func(c *cluster) { c.newCall().succeedOn("b") },
		"another call has crashed":  func(c *cluster) { c.newCall().leaveAcks("b") },
		"stopped":                   (*cluster).stop,
		"deleted":                   func(c *cluster) { c.delete("") },
	}
	for name, change := range changes {
		runWithCluster(t, name, func(t *testing.T, c *cluster) {
			call := c.newCall().beginWait(minNodesToSkipRead)
			change(c)
			must(t, call.waitUnlocked(t.Context()))

			locked, err := call.tryLock()
			must(t, err)
			checkEqual(t, "the first tryLock", locked, false)

			call.lock()
			found := c.read()
			checkNames(t, "the nodes", call.AckedNames(), found.AckedNames()...)
			checkEqual(t, "the stop mark", call.StoppedBy, found.StoppedBy)
		})
	}
}

func TestLargeRecordLosesNoAckIfItIsReadDuringAWait(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		call := c.newCall().beginWait(minNodesToSkipRead)
		c.newCall().leaveAcks("b")
		must(t, call.Read(t.Context()))

		checkEqual(t, "b has started", call.lock().HasAcked("b"), true)
	})
}

func TestLargeRecordThatIsDamagedRefusesTheNextSession(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		call := c.newCall().beginWait(minNodesToSkipRead).lock()
		c.put(callsFolder+"other", "{")
		call.endSession()
		must(t, call.checkpoint(t.Context()))

		checkError(t, call.waitUnlocked(t.Context()), ErrInvalid)
	})
}

func TestTryLockTakesOneRequest(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		c.always(startingWith(2, transactions), exectest.Deny)

		call := c.newCall().lock()

		checkEqual(t, "the session of the lock", c.read().view.Contents.lock.session, call.session)
	})
}

func TestTryLockSucceedsIfOnlyItsAnswerIsLost(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		c.once(transactions, exectest.DropResponse)

		call := c.newCall().lock()

		checkEqual(t, "the session of the lock", c.read().view.Contents.lock.session, call.session)
	})
}

func TestCloseDeletesTheRecordOfALockWithoutAnyAnswer(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		call := c.read()
		repair := c.always(transactions, exectest.DropResponse)
		locked, err := call.tryLock()
		checkEqual(t, "tryLock", locked, false)
		checkError(t, err, consul.ErrUnavailable)
		checkEqual(t, "the salt in the call", call.view.Head.Salt, c.head().Salt)
		repair()

		call.endSession()
		must(t, call.close(t.Context(), false))

		checkNames(t, "the keys", c.server.Keys(""))
	})
}

func TestUnusedRecordBindsNobody(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		first := c.newCall(withBatches).begin("a")
		first.writer.SetTargets(targetsIn(Down, "a"))
		first.flush()
		first.endSession()
		time.Sleep(2 * testTTL)

		next := c.newCall(withOtherCommand).lock()

		checkNames(t, "the keys", c.keys(""), headKey, lockKey)
		checkEqual(t, "RunName", c.head().RunName, next.view.call.RunName)
		checkEqual(t, "Knows", next.Knows("a"), false)
		c.checkIndexes(time.Now(), time.Now().Add(testTTL))
		if bytes.Equal(next.view.Head.Salt, first.view.Head.Salt) {
			t.Errorf("both uses of the ID have the salt %x", next.view.Head.Salt)
		}
	})
}

func TestUnusedRecordBindsNobodyToItsGroup(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		c.newCall(func(call *Call) { call.Group = "staging" }).begin("a").endSession()

		next := c.newCall(func(call *Call) { call.Group = "production" })

		checkError(t, next.waitUnlocked(t.Context()), nil)
	})
}

func TestRepeatStartsOverIfTheUnusedRecordCannotHelpIt(t *testing.T) {
	for name, leave := range map[string]func(*cluster){
		"it awaits no node": func(c *cluster) { c.newCall().begin().endSession() },
		"it is damaged": func(c *cluster) {
			c.newCall().begin("a").endSession()
			c.put(callsFolder+"other", "{")
		},
	} {
		runWithCluster(t, name, func(t *testing.T, c *cluster) {
			leave(c)

			c.newCall().lock()

			checkNames(t, "the keys", c.keys(""), headKey, lockKey)
		})
	}
}

func TestStartingOverWithinTheHourKeepsTheEntryForExpiry(t *testing.T) {
	withCluster(t, func(_ *testing.T, c *cluster) {
		c.newCall().lock().endSession()

		c.newCall().lock()

		c.checkIndexes(time.Now(), time.Now().Add(testTTL))
	})
}

func TestWaitingCallStartsOverIfTheHolderStartsNothing(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		first := c.newCall().begin("a")
		next := c.read()
		first.finish()

		next.lock()

		checkEqual(t, "RunName", c.head().RunName, next.view.call.RunName)
	})
}

func TestWaitingCallKeepsItsOwnTTLIfTheHolderCrashesBeforeAnyAck(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		first := c.newCall().begin("a")
		waiting := c.read(func(call *Call) { call.TTL = day })
		first.endSession()

		waiting.lock()

		checkEqual(t, "the TTL", c.head().TTL, day)
	})
}

func TestSecondSessionKeepsTheUnusedRecordOfItsCall(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		call := c.newCall().begin("a")
		call.endSession()
		must(t, call.checkpoint(t.Context()))

		call.lock()

		checkNames(t, "Awaited", c.read().view.Awaited(), "a")
	})
}

// The nodes know the run by the name in the head.
func TestSecondSessionWritesADeletedHeadAgain(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		c.newCall().succeedOn("a")
		call := c.newCall().begin("b")
		head := c.get(headKey)
		call.endSession()
		c.delete(headKey)

		call.lock()

		checkEqual(t, "the head", c.get(headKey), head)
		checkNames(t, "Acked", call.AckedNames(), "a")
		checkNames(t, "Awaited", c.read().view.Awaited(), "b")
	})
}

// startWaiting has a call wait for the lock in the background.
func (call *testCall) startWaiting() (hasReturned func() bool) {
	return call.c.start(func(ctx context.Context) { checkError(call.c.t, call.waitUnlocked(ctx), nil) })
}

// checkWaitIsCheap lets two minutes pass, and counts the requests of a wait that has just begun.
func (c *cluster) checkWaitIsCheap() {
	c.t.Helper()
	aMinute := func() { time.Sleep(time.Minute) }

	checkAtMost(c.t, "the requests in the first minute", c.countRequests(aMinute), 7)
	checkAtMost(c.t, "the requests in the second minute", c.countRequests(aMinute), 3)
}

func TestWaitUnlockedBlocksUntilTheSessionEnds(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		first := c.newCall().begin("a", "b")
		next := c.newCall()
		hasReturned := next.startWaiting()

		c.checkWaitIsCheap()
		checkEqual(t, "has returned under the lock", hasReturned(), false)

		first.ack("a")
		first.endSession()

		checkEqual(t, "has returned", hasReturned(), true)
		checkNames(t, "Acked", next.AckedNames(), "a")
	})
}

func TestWaitUnlockedNamesAHolderWhoseSessionIsHidden(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		first := c.newCall().lock()
		c.once(sessionReads, exectest.FilteredByACLs)
		var log strings.Builder
		next := c.newCall()
		next.store.client.Log = slog.New(slog.NewTextHandler(&log, nil))

		hasReturned := next.startWaiting()

		checkEqual(t, "has returned under the lock", hasReturned(), false)
		checkEqual(t, "the log has the holder", strings.Contains(log.String(), testUser), true)
		first.endSession()
	})
}

func TestWaitUnlockedEndsIfTheRecordIsDeleted(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		c.newCall().lock()
		hasReturned := c.newCall().startWaiting()

		c.delete("")

		checkEqual(t, "has returned", hasReturned(), true)
	})
}

func TestWaitUnlockedOutlastsAnOutageForItsRetryTime(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		c.newCall().lock()
		c.always(c.readsOf(lockKey), exectest.Respond(http.StatusInternalServerError, "No cluster leader"))
		call := c.newCall()

		waited := elapsed(func() { checkError(t, call.waitUnlocked(t.Context()), consul.ErrUnavailable) })

		checkEqual(t, "the wait", waited.Round(time.Minute), call.view.call.RetryFor)
	})
}

// An agent counts a query as a connection until its wait is over, even if the client has hung up.
func TestCallsThatGiveUpWaitingLeaveFewQueriesBehind(t *testing.T) {
	const callInterval = 50 * time.Millisecond // the rate at which a pool admits calls
	for _, givesUpAfter := range []time.Duration{100 * time.Millisecond, 2400 * time.Millisecond} {
		withCluster(t, func(t *testing.T, c *cluster) {
			c.newCall().lock()
			var numCounted, peak atomic.Int32
			c.always(c.readsOf(lockKey), func(w http.ResponseWriter, r *http.Request, next http.Handler) {
				wait, _ := time.ParseDuration(r.URL.Query().Get("wait"))
				peak.Store(max(peak.Load(), numCounted.Add(1)))
				time.AfterFunc(wait, func() { numCounted.Add(-1) })
				next.ServeHTTP(w, r)
			})

			var calls sync.WaitGroup
			for range 30 * time.Second / callInterval {
				call := c.newCall()
				ctx, cancel := context.WithCancel(t.Context())
				time.AfterFunc(givesUpAfter, cancel)
				calls.Go(func() { checkError(t, call.waitUnlocked(ctx), context.Canceled) })
				time.Sleep(callInterval)
			}
			calls.Wait()

			checkAtMost(t, "the connections of the agent's 200", int(peak.Load()), 100)
		})
	}
}

func TestWaitUnlockedOutlastsAProxyThatDropsSlowAnswers(t *testing.T) {
	for _, limit := range []time.Duration{5 * time.Second, 30 * time.Second} {
		withCluster(t, func(t *testing.T, c *cluster) {
			first := c.newCall().lock()
			c.always(c.readsOf(lockKey), func(w http.ResponseWriter, r *http.Request, next http.Handler) {
				if wait, _ := time.ParseDuration(r.URL.Query().Get("wait")); wait >= limit {
					<-r.Context().Done()
				}
				next.ServeHTTP(w, r)
			})
			withShortRetries := func(call *Call) { call.RetryFor = time.Second }
			hasReturned := c.newCall(withShortRetries).startWaiting()

			time.Sleep(10 * time.Minute)
			checkEqual(t, "has returned under the lock", hasReturned(), false)

			first.endSession()
			time.Sleep(time.Minute)
			checkEqual(t, "has returned", hasReturned(), true)
		})
	}
}

func TestRefusedCallDoesNotWaitForTheLock(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		c.newCall(withBatches).begin("a")
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()

		checkError(t, c.newCall().waitUnlocked(ctx), ErrSafeguards)
		checkError(t, c.newCall(withBatches, withOtherCommand).waitUnlocked(ctx), ErrConflict)
	})
}

func TestCheckFailsUnlessTheCallMayOffer(t *testing.T) {
	changes := map[string]func(*testCall){
		"the session has ended": (*testCall).endSession,
		"stopped":               func(call *testCall) { call.c.markStopped() },
		"deleted":               func(call *testCall) { call.c.delete("") },
		"another call has the lock": func(call *testCall) {
			call.endSession()
			call.c.newCall().lock()
		},
	}
	for name, change := range changes {
		runWithCluster(t, name, func(t *testing.T, c *cluster) {
			call := c.newCall().lock()
			must(t, call.Check(t.Context(), call.session))

			change(call)

			checkError(t, call.Check(t.Context(), call.session), consul.ErrSessionLost)
		})
	}
}

func TestParseHolderTrustsNoField(t *testing.T) {
	const session = "01234567-89ab-cdef-0123-456789abcdef"
	const digest = "0123456789abcdef"
	tests := []struct{ value, want holder }{
		{value: holder{Session: session, Call: digest}, want: holder{Session: session, Call: digest}},
		{value: holder{Session: "ids", Call: digest}},
		{value: holder{Session: session + "/.."}},
		{value: holder{Session: "../" + session}},
		{value: holder{Session: session, Call: digest + "/"}, want: holder{Session: session}},
		{value: holder{Session: session, Call: "/" + digest}, want: holder{Session: session}},
		{
			value: holder{Session: session, Successor: []byte(longText)},
			want:  holder{Session: session, Successor: []byte(longText[:maxTextLength])},
		},
		{
			value: holder{Session: session, Process: longText},
			want:  holder{Session: session, Process: longText[:maxTextLength]},
		},
	}
	for _, tt := range tests {
		value := marshal(tt.value)
		checkEqual(t, string(value), parseHolder(value), tt.want)
	}

	checkEqual(t, "a wrong type", parseHolder([]byte(`{"Session":"`+session+`","Call":1}`)), holder{})
}
