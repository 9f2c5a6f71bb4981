package recordstore

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/consul"
	"github.com/consulexec/consulexec/internal/nodes"
)

// takeOver returns a new call that has made the checkpoint of the last holder.
func (c *cluster) takeOver(options ...callOption) *testCall {
	c.t.Helper()
	call := c.newCall(options...)
	must(c.t, call.waitUnlocked(c.t.Context()))
	return call
}

func TestCheckpointTurnsAcksIntoNodes(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		call := c.newCall().begin("a", "b", "c", "d")
		call.ack("a", "b")
		call.save(failed, "a")
		c.acquire(call.layout().Ack("2", "c"), call.session)
		c.acquire(call.layout().Folder()+"d/exit", call.session)
		call.endSession()

		must(t, call.checkpoint(t.Context()))

		checkNames(t, "Acked in the call", call.AckedNames(), "a", "b", "c")
		checkNames(t, "the keys of the session", c.server.Keys(call.layout().Folder()))
		checkEqual(t, "the lock", c.get(lockKey), "")

		found := c.read()
		checkNames(t, "Acked", found.AckedNames(), "a", "b", "c")
		checkEqual(t, "the outcome of a", found.Acked["a"].Outcome, failed)
		checkTime(t, "the ack of b", found.Acked["b"].Outcome.AckedAt, time.Now())
		checkCounts(t, found.summary.Counts,
			Counts{nodes.StateFailed: 1, nodes.StateRunning: 2, nodes.StatePending: 1})
	})
}

func TestCheckpointCreditsAcksToTheCallThatHasDied(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		first := c.newCall(withService("web")).leaveAcks("a")

		next := c.newCall(withService("db")).lock()

		node := next.Acked["a"]
		checkEqual(t, "ServiceOf", next.ServiceOf(node), "web")
		checkEqual(t, "the first call has started it", first.view.HasStarted(node), true)
		checkEqual(t, "the next call has started it", next.view.HasStarted(node), false)
	})
}

func TestCheckpointAndPeekTellAcksFromFences(t *testing.T) {
	names := fleet(consul.MaxTxnOps + 6)
	fences := map[string][]string{
		"none":                    nil,
		"the first":               names[:1],
		"the last":                names[len(names)-1:],
		"some in one transaction": {names[1], names[4], names[5]},
		"across two transactions": names[acksPerTxn-1 : acksPerTxn+1],
		"a whole transaction":     names[:acksPerTxn],
		"all":                     names,
	}
	for name, fenced := range fences {
		runWithCluster(t, name, func(t *testing.T, c *cluster) {
			isFenced := func(node string) bool { return slices.Contains(fenced, node) }
			acked := slices.DeleteFunc(slices.Clone(names), isFenced)
			first := c.newCall().begin(names...)
			first.ack(acked...)
			first.fence(fenced...)
			first.endSession()

			reader := c.peek()
			must(t, first.checkpoint(t.Context()))

			checkNames(t, "Acked after Peek", reader.AckedNames(), acked...)
			checkNames(t, "Acked after Checkpoint", first.AckedNames(), acked...)
			checkNames(t, "Acked in the record", c.read().AckedNames(), acked...)
		})
	}
}

// The fence goes with its session, between the listing and the transaction.
func TestCheckpointRecordsNoFenceThatHasVanished(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		first := c.newCall().begin("a", "b")
		first.fence("a")
		first.ack("b")
		first.endSession()
		c.before(transactions, func() { c.server.Delete(first.layout().Ack("", "a")) })

		checkNames(t, "Acked", c.takeOver().AckedNames(), "b")
	})
}

func TestInterruptedCheckpointLosesNoAck(t *testing.T) {
	names := fleet(acksPerTxn + 1)
	const numTransactions = 3 // two with acks, and the end

	for n := 1; n <= numTransactions; n++ {
		runWithCluster(t, fmt.Sprint("death before transaction ", n), func(t *testing.T, c *cluster) {
			first := c.newCall().leaveAcks(names...)
			c.once(startingWith(n, transactions), exectest.Deny)
			checkError(t, first.checkpoint(t.Context()), consul.ErrPermissionDenied)

			next := c.takeOver()

			checkNames(t, "Acked", next.AckedNames(), names...)
			checkCounts(t, next.summary.Counts, Counts{nodes.StateRunning: len(names)})
		})

		runWithCluster(t, fmt.Sprint("no answer to transaction ", n), func(t *testing.T, c *cluster) {
			first := c.newCall().leaveAcks(names...)
			c.once(startingWith(n, transactions), exectest.DropResponse)

			must(t, first.checkpoint(t.Context()))

			checkNames(t, "Acked", first.AckedNames(), names...)
			checkCounts(t, c.read().summary.Counts, Counts{nodes.StateRunning: len(names)})
		})
	}
}

func TestSlowCheckpointUndoesNothingOfTheNextCall(t *testing.T) {
	const numRequests = 5 // two for the record, the listing, and two transactions

	for n := 1; n <= numRequests; n++ {
		runWithCluster(t, fmt.Sprint("overtaken at request ", n), func(t *testing.T, c *cluster) {
			slow := c.newCall().leaveAcks("a")
			c.before(startingWith(n, nil), func() {
				next := c.newCall().begin("a", "b")
				next.save(failed, "a")
				next.ack("b")
				next.endSession()

				// Any agent can write the old ack again, so that its absence is no protection.
				c.server.Put(slow.layout().Ack("", "a"), nil)
			})

			must(t, slow.close(t.Context(), true))

			checkNames(t, "Acked in the slow call", slow.AckedNames(), "a", "b")
			checkEqual(t, "the outcome of a", c.read().Acked["a"].Outcome, failed)
			checkEqual(t, "the results are new", c.has(newKey), true)
		})
	}
}

func TestCheckpointLeavesTheSessionOfTheNextHolderAlone(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		first := c.newCall().leaveAcks("a")
		next := c.newCall().begin("b")
		next.ack("b")

		must(t, first.checkpoint(t.Context()))
		next.endSession()

		checkNames(t, "Acked in the first call", first.AckedNames(), "a")
		checkNames(t, "Acked", c.takeOver().AckedNames(), "a", "b")
	})
}

func TestCheckpointWritesNothingWithoutAHead(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		call := c.newCall().leaveAcks("a")
		c.delete(headKey)

		must(t, call.checkpoint(t.Context()))

		checkNames(t, "the nodes", c.keys(nodesFolder))
	})
}

func TestCheckpointIgnoresAcksOfNodesWithoutAnOffer(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		first := c.newCall().begin("a", "excluded", "z")
		first.writer.SetExcluded([]string{"excluded"})
		first.flush()
		first.ack("a", "excluded", "forged", "z")
		first.endSession()

		checkNames(t, "Acked", c.takeOver().AckedNames(), "a", "z")
	})
}

func TestCheckpointRecordsAnAckThatTheCallNoLongerExpected(t *testing.T) {
	for _, state := range []TargetState{Pending, Down, Silent, Skipped} {
		runWithCluster(t, string(state), func(t *testing.T, c *cluster) {
			first := c.newCall(withMaxNodes(1)).begin("a")
			first.writer.SetTargets(targetsIn(state, "late"))
			first.save(succeeded, "a")
			first.ack("late")
			first.endSession()

			checkNames(t, "Acked", c.takeOver().AckedNames(), "a", "late")
		})
	}
}

func TestCheckpointRecordsEveryAckIfNamesMayBeMissing(t *testing.T) {
	const secondPage = targetsFolder + "1"
	damages := map[string]func(*cluster){
		"a page is missing":      func(c *cluster) { c.delete(secondPage) },
		"all pages are missing":  func(c *cluster) { c.delete(targetsFolder) },
		"a page is damaged":      func(c *cluster) { c.put(secondPage, "?") },
		"the summary is missing": func(c *cluster) { c.delete(summaryKey) },
		"the summary is damaged": func(c *cluster) { c.put(summaryKey, "?") },

		// In these, the summary counts no node that is missing.
		"a page between two others is damaged": func(c *cluster) { c.put(targetsFolder+"05", "?") },
		"all pages and counts are missing": func(c *cluster) {
			c.delete(targetsFolder)
			c.put(summaryKey, string(marshal(summary{Updated: time.Now()})))
		},
	}
	for name, damage := range damages {
		runWithCluster(t, name, func(t *testing.T, c *cluster) {
			call := c.newCall().begin(fleet(maxPageTargets + 1)...)
			call.writer.SetExcluded([]string{"n0001"}) // it must not make up for a missing name
			call.save(succeeded, "n0000")
			call.ack("unknown")
			call.endSession()
			damage(c)

			must(t, call.checkpoint(t.Context()))

			checkNames(t, "Acked", c.read().AckedNames(), "n0000", "unknown")
		})
	}
}

// Once a has started, b is no longer needed. That is not a missing page.
func TestSecondHalfOfACheckpointStillIgnoresForgedAcks(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		first := c.newCall(withMaxNodes(1)).begin("a", "b")
		first.ack("a", "forged")
		first.endSession()
		c.once(startingWith(2, transactions), exectest.Deny)
		checkError(t, first.checkpoint(t.Context()), consul.ErrPermissionDenied)

		checkNames(t, "Acked", c.takeOver().AckedNames(), "a")
	})
}

func TestCheckpointRecordsTheSpellingOfTheOffer(t *testing.T) {
	tests := []struct {
		name                       string
		listed, unlisted, excluded []string
		ack, want                  string
	}{
		{name: "another case", listed: []string{"Web"}, ack: "wEB", want: "Web"},
		{name: "a cleaned path", listed: []string{"a//b"}, ack: "a/b", want: "a//b"},
		{name: "a typo", listed: []string{"web"}, unlisted: []string{"WEB"}, ack: "WEB", want: "web"},
		{name: "one of two", unlisted: []string{"WEB", "web"}, ack: "web", want: "web"},
		{name: "neither of two", unlisted: []string{"WEB", "web"}, ack: "Web", want: "WEB"},
		{name: "renamed", unlisted: []string{"WEB"}, excluded: []string{"web"}, ack: "web", want: "WEB"},
	}
	for _, tt := range tests {
		runWithCluster(t, tt.name, func(t *testing.T, c *cluster) {
			first := c.newCall().begin(slices.Concat(tt.listed, tt.excluded)...)
			for _, name := range tt.unlisted {
				first.writer.SetTargets([]Target{{Name: name, State: Pending}})
			}
			first.writer.SetExcluded(tt.excluded)
			first.flush()
			first.ack(tt.ack)
			first.endSession()

			next := c.takeOver()

			checkNames(t, "Acked", next.AckedNames(), tt.want)
			checkEqual(t, "HasAcked", next.HasAcked(tt.ack), true)
			checkNames(t, "Awaited", next.view.Awaited())
		})
	}
}

func TestCloseDeletesAnUnusedRecord(t *testing.T) {
	for _, returnsResults := range []bool{false, true} {
		runWithCluster(t, fmt.Sprint("returnsResults=", returnsResults), func(t *testing.T, c *cluster) {
			c.newCall(withID("other")).succeedOn("a")
			otherKeys := c.server.Keys("")
			call := c.newCall().begin("a")
			call.fence("a")
			call.endSession()

			must(t, call.close(t.Context(), returnsResults))

			checkNames(t, "the keys", c.server.Keys(""), otherKeys...)
		})
	}
}

func TestCloseKeepsARecordThatOthersNeed(t *testing.T) {
	needs := map[string]func(*cluster){
		"stopped":                 (*cluster).stop,
		"swept":                   (*cluster).expire,
		"a call is at its gate":   func(c *cluster) { c.newCall().showAtGate(Approval) },
		"a call waits for health": func(c *cluster) { c.newCall().showAtGate(Health) },
		"stopped during Close":    func(c *cluster) { c.before(transactions, c.stop) },
		"taken over during Close": func(c *cluster) { c.before(transactions, func() { c.newCall().lock() }) },
	}
	for name, need := range needs {
		runWithCluster(t, name, func(t *testing.T, c *cluster) {
			call := c.newCall().begin("a")
			call.endSession()
			need(c)

			must(t, call.close(t.Context(), true))

			checkEqual(t, "the head exists", c.has(headKey), true)
		})
	}
}

func TestAcksAreNewUnlessTheirOwnCallReturnsThem(t *testing.T) {
	for _, returnsResults := range []bool{false, true} {
		runWithCluster(t, fmt.Sprint("returnsResults=", returnsResults), func(t *testing.T, c *cluster) {
			must(t, c.newCall().leaveAcks("a").close(t.Context(), returnsResults))

			checkEqual(t, "the results are new", c.has(newKey), !returnsResults)
		})
	}

	runWithCluster(t, "the call continues", func(t *testing.T, c *cluster) {
		must(t, c.newCall().leaveAcks("a").checkpoint(t.Context()))

		checkEqual(t, "the results are new", c.has(newKey), true)
	})
}

func TestAcksStayNewForACallThatHasOnlyRecordedThem(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		call := c.newCall().succeedOn("a")
		c.newCall().leaveAcks("b")

		must(t, call.waitUnlocked(t.Context()))
		must(t, call.close(t.Context(), true))

		checkEqual(t, "the results are new", c.has(newKey), true)
	})
}

func TestCloseReturnsSavedAndUnsavedResultsTogether(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		call := c.newCall().begin("a", "b")
		call.save(succeeded, "a")
		call.ack("b")
		call.endSession()

		must(t, call.close(t.Context(), true))

		checkEqual(t, "the results are new", c.has(newKey), false)
	})
}

func TestCallThatEndsAtItsGateClearsOnlyItsOwnMark(t *testing.T) {
	tests := []struct {
		name           string
		meanwhile      func(other *testCall)
		returnsResults bool
		wantNew        bool
	}{
		{name: "it returns its results", returnsResults: true},
		{name: "it returns no results", wantNew: true},
		{
			name:           "another call has left an ack",
			meanwhile:      func(other *testCall) { other.leaveAcks("b") },
			returnsResults: true,
			wantNew:        true,
		},
		{
			name: "another call has left an outcome",
			meanwhile: func(other *testCall) {
				other.begin("b").save(failed, "b")
				other.endSession()
			},
			returnsResults: true,
			wantNew:        true,
		},
	}
	for _, tt := range tests {
		runWithCluster(t, tt.name, func(t *testing.T, c *cluster) {
			call := c.newCall().begin("a")
			call.save(succeeded, "a")
			call.endSession()
			must(t, call.checkpoint(t.Context()))
			if tt.meanwhile != nil {
				tt.meanwhile(c.newCall())
			}

			must(t, call.close(t.Context(), tt.returnsResults))

			checkEqual(t, "the results are new", c.has(newKey), tt.wantNew)
		})
	}
}

// Readers show the time of the summary as that of the last change.
func TestCheckpointWithoutNewCountsKeepsTheSummary(t *testing.T) {
	runWithCluster(t, "by the holder", func(t *testing.T, c *cluster) {
		call := c.newCall().begin("a")
		call.ack("a")
		call.save(succeeded, "a")
		before := c.get(summaryKey)
		call.endSession()

		must(t, call.checkpoint(t.Context()))
		must(t, call.close(t.Context(), true))

		checkEqual(t, "the summary", c.get(summaryKey), before)
	})

	runWithCluster(t, "by the next call", func(t *testing.T, c *cluster) {
		c.newCall().begin("a").endSession()
		before := c.get(summaryKey)

		c.takeOver()

		checkEqual(t, "the summary", c.get(summaryKey), before)
	})
}

// A checkpoint deletes the folder of the last holder's session. "ids" is the folder of all records.
func TestForgedLockDeletesNothing(t *testing.T) {
	for _, session := range []string{"ids", "other", ""} {
		runWithCluster(t, session, func(t *testing.T, c *cluster) {
			call := c.newCall().begin("a", "b")
			call.save(succeeded, "a")
			call.finish()
			victim := c.store.sessionFolder(session) + "b/ack"
			c.server.Put(victim, nil)
			c.put(lockKey, string(marshal(holder{Session: session})))

			must(t, call.checkpoint(t.Context()))
			checkNames(t, "Acked", c.takeOver().AckedNames(), "a")
			c.expire()

			checkNames(t, "the foreign key", c.server.Keys(victim), victim)
		})
	}
}

func TestOwnCheckpointCountsTheAcksThatADeadCallHasRecorded(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		call := c.newCall().leaveAcks("a")
		c.once(startingWith(2, transactions), exectest.Deny)
		checkError(t, c.newCall().waitUnlocked(t.Context()), consul.ErrPermissionDenied)

		must(t, call.close(t.Context(), true))

		checkCounts(t, c.read().summary.Counts, Counts{nodes.StateRunning: 1})
	})
}
