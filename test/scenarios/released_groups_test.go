package scenarios

import (
	"cmp"
	"testing"
	"time"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/testsupport/testenv"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

// This file has the released records that are about deploy groups. See released_records_test.go.

// A successor is a call under a new ID, after a released record.
type successor struct {
	options     options
	wantBatches string // such as "n01 | n02 n03"; empty if the call is refused
	wantErr     string // a part of the error's text; empty if the call must succeed
}

// haltAtSecondNode makes a run in which n01 succeeds, and n02 is unhealthy until afterwards.
func (c *cluster) haltAtSecondNode(id string, opts ...consulexec.Option) {
	c.breakWebAtStart("n02")
	c.pastRun(id, opts...)
	c.atStartOn("n02", nil)
	webPasses(c, "n02")
}

func releasedGroups() []releasedRecord {
	var (
		rollbackOfEarlier = consulexec.WithRollbackOf(earlierID)
		withoutSecond     = consulexec.WithoutNodes("n02")
		firstInstance     = exectest.WithService("web", "blue")
		secondInstance    = exectest.WithServiceInstance("web-2", "web", "blue")
		blueFleet         = withAgents(uniformFleet(3, succeeds), firstInstance, 1, 2, 3)
	)
	blueWeb := func(more ...consulexec.Option) options {
		return append(webInBatches("1", onBlue, instancesLike("^web")), more...)
	}

	return []releasedRecord{
		{
			name:    "superseded-by-its-rollback",
			nodes:   webFleet(3),
			options: webInBatches("1"),
			history: func(c *cluster, opts options) {
				c.haltAtSecondNode(runID, append(opts, onFleet)...)
				c.pastRun(undoID, rollingBack()...)
			},
			wantStatus:       "stopped; n01: exit 0, n02: unhealthy, n03: skipped",
			wantBatch:        "2 of 3",
			wantSupersededBy: undoID,
			wantContinueErr:  consulexec.ErrStopped,
			wantStoppedErr:   consulexec.ErrSuperseded,
			wantStopped:      "stopped; n01: exit 0, n02: unhealthy, n03: skipped",
			successors: []successor{
				{options: webInBatches("1", rollbackOfRun), wantBatches: "n02 | n01"},
			},
		},
		{
			name:    "stopped-and-superseded-by-a-deploy",
			nodes:   fleet(succeeds),
			options: options{inOneGroup},
			history: func(c *cluster, _ options) {
				c.pastRun(runID, onFleet, inOneGroup)
				c.stop(consulexec.WithReason("wrong release"))
				time.Sleep(time.Until(time.Now().Truncate(time.Minute).Add(time.Minute))) // see pastRun
				c.pastRun(undoID, onFleet, inOneGroup)
			},
			wantStatus:       "stopped; n01: exit 0",
			wantSupersededBy: undoID,
			wantContinueErr:  consulexec.ErrStopped,
			wantStoppedErr:   consulexec.ErrSuperseded,
			wantStopped:      "stopped; n01: exit 0",
			successors: []successor{
				{options: options{inOneGroup, rollbackOfRun}, wantErr: "superseded"},
			},
		},
		{
			// Only the group says that n02 is suspect, had the tag, and has to get two instances back.
			name:    "succeeded-without-a-suspect-node",
			nodes:   withAgents(blueFleet, secondInstance, 2),
			options: blueWeb(consulexec.WithNodes("n03")),
			history: func(c *cluster, opts options) {
				c.atStartOn("n02", func() { webDeregisters(c, "n02") })
				c.pastRun(earlierID, blueWeb()...)
				c.atStartOn("n02", func() { c.SetServices("n02", firstInstance) })
				completedCall(c, opts)
			},
			wantStatus:  "succeeded; n03: exit 0",
			wantBatch:   "1 of 1",
			wantStarted: "n03",
			wantStopped: "stopped; n03: exit 0",
			successors: []successor{
				{options: blueWeb(), wantBatches: "n02", wantErr: "only 1 of the 2 instances"},
			},
		},
		{
			// Only the group says that n01 is changed, so that a rollback has to take it.
			name:    "halted-retry",
			nodes:   webFleet(3),
			options: webInBatches("1"),
			history: func(c *cluster, opts options) {
				c.haltAtSecondNode(earlierID, opts...)
				c.haltAtSecondNode(runID, append(opts, onFleet)...)
			},
			wantStatus:    "halted; n01: skipped, n02: unhealthy, n03: skipped",
			wantBatch:     "1 of 3",
			wantContinued: "succeeded; n01: exit 0, n02: exit 0, n03: exit 0",
			wantStarted:   "n01 n03",
			wantStopped:   "stopped; n01: skipped, n02: unhealthy, n03: skipped",
			successors:    []successor{{options: webInBatches("1", rollbackOfRun), wantBatches: "n02 | n01"}},
		},
		{
			// Only the group says that the first rollback has resolved n02, which would otherwise go first.
			name:    "succeeded-second-rollback",
			nodes:   webFleet(3),
			options: webInBatches("1", rollbackOfEarlier, consulexec.WithNodes("n01")),
			history: func(c *cluster, opts options) {
				c.haltAtSecondNode(earlierID, webInBatches("1")...)
				c.pastRun(undoID, webInBatches("1", rollbackOfEarlier, withoutSecond)...)
				completedCall(c, opts)
			},
			wantStatus:  "succeeded; n01: exit 0",
			wantBatch:   "1 of 1",
			wantStarted: "n01",
			wantStopped: "stopped; n01: exit 0",
			successors: []successor{
				{options: webInBatches("1"), wantBatches: "n01 | n02 | n03"},
				{options: webInBatches("1", rollbackOfEarlier), wantBatches: "n02 | n01"},
			},
		},
		{
			// Only the group says that a command has to be killed before n02 may start.
			name:    "incomplete-after-an-unended-run",
			nodes:   fleet(succeeds, hangsIfAsked()),
			options: options{inOneGroup},
			history: func(c *cluster, opts options) {
				c.pastRun(earlierID, onFleet, inOneGroup, askToHang)
				c.KillAgent("n02")
				completedCall(c, opts)
				c.StartAgent("n02")
			},
			wantStatus:    "incomplete; n01: exit 0, n02: down",
			wantContinued: "succeeded; n01: exit 0, n02: exit 0",
			wantStarted:   "n01 n02",
			wantStopped:   "stopped; n01: exit 0, n02: down",
			wantRunning:   true,
			successors: []successor{
				{options: options{onFleet, inOneGroup, batchesOfOne}, wantBatches: "n02 | n01"},
			},
		},
		{
			// The call's field HasFloor says that no later call needs to wait for the checks of n02.
			name:    "succeeded-with-a-floor",
			nodes:   webFleet(3),
			options: webInBatches("1", withoutSecond),
			history: func(c *cluster, opts options) {
				c.haltAtSecondNode(earlierID, webInBatches("1")...)
				completedCall(c, opts)
			},
			wantStatus:  "succeeded; n01: exit 0, n03: exit 0",
			wantBatch:   "2 of 2",
			wantStarted: "n01 n03",
			wantStopped: "stopped; n01: exit 0, n03: exit 0",
		},
		{
			// Only the record says that n02 was excluded. That binds its calls, and resolves the suspect.
			name:    "succeeded-with-an-exclusion",
			nodes:   webFleet(3),
			options: webInBatches("1"),
			history: func(c *cluster, opts options) {
				c.haltAtSecondNode(earlierID, opts...)
				completedCall(c, append(opts, withoutSecond))
			},
			wantStatus:      "succeeded; n01: exit 0, n03: exit 0",
			wantBatch:       "2 of 2",
			wantContinueErr: consulexec.ErrIDConflict,
			wantStarted:     "n01 n03",
			wantStopped:     "stopped; n01: exit 0, n03: exit 0",
			successors:      []successor{{options: webInBatches("1"), wantBatches: "n01 | n02 | n03"}},
		},
	}
}

func TestReleasedRecordsCanBeSuperseded(t *testing.T) {
	testenv.RequireLong(t)
	for _, record := range releasedRecords() {
		for _, next := range record.successors {
			withReleasedRecord(t, record, func(t *testing.T, c *cluster) {
				const id = "deploy 8"
				var batches [][]string
				onBatch := testutil.OnBatch(func(_ int, nodes []string) { batches = append(batches, nodes) })

				c.command = cmp.Or(record.newCommand, c.command)
				_, err := c.runUnchecked(append(next.options, consulexec.WithID(id, time.Hour), onBatch)...)

				checkErrorText(t, err, next.wantErr)
				checkText(t, "the list of batches", spellBatches(batches), next.wantBatches)
				checkText(t, "SupersededBy", c.mustStatus().SupersededBy, cmp.Or(record.wantSupersededBy, id))
			})
		}
	}
}
