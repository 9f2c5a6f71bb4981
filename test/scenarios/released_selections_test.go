package scenarios

import (
	"time"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

// This file has the released records whose nodes a new run would select or judge by other rules. See
// released_records_test.go.

// interruptedWithFilter describes an interrupted run whose filter selects nodes that lack the key "tier".
// Which nodes had the key is not in the record, so the history can give it to them while the run begins.
func interruptedWithFilter(name, filter string) releasedRecord {
	record := interruptedRecord(name, "x", consulexec.WithFilter(filter))
	record.history = func(c *cluster, opts options) {
		setMeta := func(meta map[string]string) {
			for _, name := range c.names {
				c.SetMeta(name, meta)
			}
		}
		setMeta(map[string]string{"tier": "front"})
		cancelledCall(c, opts)
		setMeta(nil)
	}
	return record
}

func releasedSelections() []releasedRecord {
	const allSucceeded = "succeeded; n01: exit 0, n02: exit 0, n03: exit 0"
	mixedFleet := withAgents(webFleet(3), exectest.WithService("cache"), 1, 3)

	return []releasedRecord{
		interruptedWithFilter("interrupted-with-not-matches", `Meta.tier not matches "^back"`),
		interruptedWithFilter("interrupted-with-matches", `Meta.tier matches "^front"`),
		interruptedWithFilter("interrupted-with-not-equal", `Meta.tier != "back"`),
		{
			// The record names no service, so the one that has failed on n01 does not count.
			name:    "waiting-for-health-without-a-service",
			nodes:   mixedFleet,
			options: checked(),
			history: withSpareNode(func(c *cluster, opts options) {
				callThatDiesAfter(minHealthyTime/2)(c, opts)
				webDeregisters(c, "n01")
			}),
			wantStatus:    "waiting_for_health; n01: unverified, n02: pending, n03: pending",
			wantBatch:     "1 of 2",
			wantUntil:     firstPollAfter + minHealthyTime,
			wantContinued: allSucceeded,
			wantStarted:   "n01 n02 n03",
			wantStopped:   "stopped; n01: unverified, n02: skipped, n03: skipped",
			successors:    []successor{{options: checked(rollbackOfRun), wantBatches: "n01"}},
		},
		{
			// Only the record says that n01 had the service cache.
			name:    "halted-by-a-lost-service",
			nodes:   mixedFleet,
			options: checked(),
			history: withSpareNode(func(c *cluster, opts options) {
				c.atStartOn("n01", func() { c.SetServices("n01", hasWeb) })
				completedCall(c, opts)
			}),
			wantStatus:      "halted; n01: unhealthy, n02: skipped, n03: skipped",
			wantBatch:       "1 of 2",
			wantErr:         "service cache was passing",
			wantContinueErr: consulexec.ErrHalted,
			wantStarted:     "n01",
			wantStopped:     "stopped; n01: unhealthy, n02: skipped, n03: skipped",
			successors: []successor{
				{options: checked(rollbackOfRun), wantBatches: "n01", wantErr: "service cache was passing"},
			},
		},
		{
			// Only the record says that n01 had a check.
			name:    "halted-by-a-lost-check",
			nodes:   webFleet(2),
			options: checkedWeb(),
			history: func(c *cluster, opts options) {
				c.atStartOn("n01", func() { c.Fault(testutil.WithoutChecks("n01")) })
				completedCall(c, opts)
			},
			wantStatus:      "halted; n01: unhealthy, n02: skipped",
			wantBatch:       "1 of 2",
			wantErr:         "has lost its health check",
			wantContinueErr: consulexec.ErrHalted,
			wantStarted:     "n01",
			wantStopped:     "stopped; n01: unhealthy, n02: skipped",
			successors: []successor{
				{options: checkedWeb(), wantBatches: "n01", wantErr: "has lost its health check"},
			},
		},
		{
			// Only the group's list of names says what n01, which has left the catalog, is called.
			name:    "halted-after-a-changed-node-has-left",
			nodes:   webFleet(4),
			options: webInBatches("1", withoutFloor),
			history: func(c *cluster, opts options) {
				c.haltAtSecondNode(earlierID, opts...)
				c.Leave("n01")
				time.Sleep(time.Minute)

				c.breakWebAtStart("n02")
				c.pastRun(runID, opts...) // without onFleet, the run is for the whole service
				completedCall(c, opts)
				c.atStartOn("n02", nil)
				webPasses(c, "n02")
			},
			wantStatus:    "halted; n02: unhealthy, n03: skipped, n04: skipped",
			wantBatch:     "1 of 3",
			wantContinued: "succeeded; n02: exit 0, n03: exit 0, n04: exit 0",
			wantStarted:   "n03 n04",
			wantStopped:   "stopped; n02: unhealthy, n03: skipped, n04: skipped",
			successors: []successor{
				{options: webInBatches("1", withoutFloor, rollbackOfRun), wantBatches: "n02", wantErr: "n01"},
			},
		},
	}
}
