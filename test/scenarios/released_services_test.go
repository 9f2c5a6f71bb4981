package scenarios

import (
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
)

// This file has the released records of runs that watch all services. See released_records_test.go.

// withSpareNode returns a history during which the server provides the services too. The release that
// wrote the record had no floors, which would otherwise change the batches.
func withSpareNode(history func(*cluster, options)) func(*cluster, options) {
	return func(c *cluster, opts options) {
		c.SetServices("server", hasWeb, exectest.WithService("cache"))
		history(c, opts)
		c.SetServices("server")
	}
}

// releasedServices returns the records that list the services of their nodes by name alone.
func releasedServices() []releasedRecord {
	const allSucceeded = "succeeded; n01: exit 0, n02: exit 0, n03: exit 0"
	hasCache := exectest.WithService("cache")
	secondCache := exectest.WithServiceInstance("cache-2", "cache")
	withCaches := func() []nodeSpec { return withAgents(webFleet(3), hasCache, 1, 2, 3) }

	return []releasedRecord{
		{
			// The name in the record stands for one of the two instances that n01 had.
			name:    "waiting-for-health-with-two-instances",
			nodes:   withAgents(withCaches(), secondCache, 1, 2, 3),
			options: checked(),
			history: withSpareNode(func(c *cluster, opts options) {
				callThatDiesAfter(minHealthyTime/2)(c, opts)
				c.SetHealth("n01", "cache-2", api.HealthCritical)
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
			// n01 is verified, so the record lists only the service that was failing there.
			name:    "halted-by-a-lost-service-after-a-failing-one",
			nodes:   withCaches(),
			options: checked(batchesOfOne),
			history: withSpareNode(func(c *cluster, opts options) {
				c.SetHealth("n01", "cache", api.HealthCritical)
				c.atStartOn("n02", func() { c.SetServices("n02", hasWeb) })
				completedCall(c, opts)
				c.atStartOn("n02", nil)
				c.SetServices("n01")
				c.SetServices("n02", hasWeb, hasCache)
			}),
			wantStatus:    "halted; n01: exit 0, n02: unhealthy, n03: skipped",
			wantBatch:     "2 of 3",
			wantErr:       "service cache was passing",
			wantContinued: allSucceeded,
			wantStarted:   "n01 n02 n03",
			wantStopped:   "stopped; n01: exit 0, n02: unhealthy, n03: skipped",
			successors:    []successor{{options: checked(rollbackOfRun), wantBatches: "n02 | n01"}},
		},
		{
			// The record has no services of n02, so the one that it has lost since does not count.
			name:    "interrupted-at-a-gate-without-a-service",
			nodes:   withCaches(),
			options: checked(gateBefore("n02", func() { time.Sleep(time.Minute) })),
			history: withSpareNode(func(c *cluster, opts options) {
				callThatDiesAfter(time.Minute)(c, opts)
				c.SetServices("n02", hasWeb)
			}),
			wantStatus:    "interrupted; n01: exit 0, n02: pending, n03: pending",
			wantBatch:     "1 of 2",
			wantContinued: allSucceeded,
			wantStarted:   "n01 n02 n03",
			wantStopped:   "stopped; n01: exit 0, n02: skipped, n03: skipped",
			successors:    []successor{{options: checked(rollbackOfRun), wantBatches: "n01"}},
		},
		{
			// The rollback began without watching services, so it may still remove one.
			name:    "interrupted-rollback-without-a-service",
			nodes:   withCaches(),
			options: checked(consulexec.WithRollbackOf(earlierID)),
			history: withSpareNode(func(c *cluster, opts options) {
				c.pastRun(earlierID, checked(onFleet)...)
				c.crashAt(consulexec.EventAck, "n01", opts...)
				c.atStartOn("n02", func() { c.SetServices("n02", hasWeb) })
			}),
			wantStatus:    "interrupted; n01: pending, n02: pending, n03: pending",
			wantBatch:     "1 of 2",
			wantContinued: allSucceeded,
			wantStarted:   "n01 n02 n03",
			wantStopped:   "stopped; n01: unverified, n02: skipped, n03: skipped",
		},
	}
}

// releasedBaselines returns the records that also count instances, and keep the lists of verified nodes.
func releasedBaselines() []releasedRecord {
	const allSucceeded = "succeeded; n01: exit 0, n02: exit 0, n03: exit 0"
	hasCache := exectest.WithService("cache")
	secondCache := exectest.WithServiceInstance("cache-2", "cache")
	withCaches := func() []nodeSpec { return withAgents(webFleet(3), hasCache, 1, 2, 3) }
	rollback := checked(batchesOfOne, rollbackOfRun)

	return []releasedRecord{
		{
			// Only the record says that n02 had two instances.
			name:    "halted-by-a-lost-instance-after-a-verified-node",
			nodes:   withAgents(withCaches(), secondCache, 1, 2, 3),
			options: checked(batchesOfOne),
			history: func(c *cluster, opts options) {
				c.atStartOn("n02", func() { c.SetServices("n02", hasWeb, hasCache) })
				completedCall(c, opts)
				c.atStartOn("n02", nil)
			},
			wantStatus:      "halted; n01: exit 0, n02: unhealthy, n03: skipped",
			wantBatch:       "2 of 3",
			wantErr:         "only 1 of the 2 instances",
			wantContinueErr: consulexec.ErrHalted,
			wantStarted:     "n01 n02",
			wantStopped:     "stopped; n01: exit 0, n02: unhealthy, n03: skipped",
			successors: []successor{
				{options: rollback, wantBatches: "n02", wantErr: "only 1 of the 2 instances"},
			},
		},
		{
			// Only the record says that n02 had the service cache when the gate was asked.
			name:    "interrupted-at-a-gate-that-removed-a-service",
			nodes:   withCaches(),
			options: checked(batchesOfOne, gateBefore("n02", func() { time.Sleep(time.Minute) })),
			history: func(c *cluster, opts options) {
				callThatDiesAfter(time.Minute)(c, opts)
				c.SetServices("n02", hasWeb)
			},
			wantStatus:      "interrupted; n01: exit 0, n02: pending, n03: pending",
			wantBatch:       "1 of 3",
			wantContinued:   "halted; n01: exit 0, n02: unhealthy, n03: skipped",
			wantContinueErr: consulexec.ErrHalted,
			wantStarted:     "n01 n02",
			wantStopped:     "stopped; n01: exit 0, n02: skipped, n03: skipped",
			successors:      []successor{{options: rollback, wantBatches: "n01"}},
		},
		{
			// The run has succeeded, so the services that have died since do not count.
			name:    "succeeded-with-services-that-died-later",
			nodes:   withCaches(),
			options: checked(batchesOfOne),
			history: func(c *cluster, opts options) {
				completedCall(c, opts)
				for _, name := range c.names {
					c.SetServices(name, hasWeb)
					c.atStartOn(name, func() { c.SetServices(name, hasWeb, hasCache) })
				}
			},
			wantStatus:  allSucceeded,
			wantBatch:   "3 of 3",
			wantStarted: "n01 n02 n03",
			wantStopped: "stopped; n01: exit 0, n02: exit 0, n03: exit 0",
			successors:  []successor{{options: rollback, wantBatches: "n01 | n02 | n03"}},
		},
		{
			name:    "interrupted-rollback-that-watches-services",
			nodes:   withCaches(),
			options: checked(batchesOfOne, consulexec.WithRollbackOf(earlierID)),
			history: func(c *cluster, opts options) {
				c.pastRun(earlierID, checked(batchesOfOne, onFleet)...)
				c.crashAt(consulexec.EventAck, "n02", opts...)
			},
			wantStatus:    "interrupted; n01: exit 0, n02: pending, n03: pending",
			wantBatch:     "2 of 3",
			wantContinued: allSucceeded,
			wantStarted:   "n01 n02 n03",
			wantStopped:   "stopped; n01: exit 0, n02: unverified, n03: skipped",
		},
	}
}
