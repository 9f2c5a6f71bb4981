package recordstore

import (
	"testing"
	"time"

	"github.com/consulexec/consulexec/internal/nodes"
)

// checkReadersFail checks the errors of ReadStatus, PeekAtNodes and List.
func (c *cluster) checkReadersFail(want error) {
	c.t.Helper()

	_, err := c.readStatus()
	checkError(c.t, err, want)
	checkError(c.t, c.peekAtNodes(c.t.Context()), want)
	_, err = c.readList()
	checkError(c.t, err, want)
}

func TestStatusHasWhatCallsHaveSaved(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		created := time.Now()
		down := Target{Name: "b", State: Down, Reason: nodes.Reason{Code: nodes.AgentDown, Detail: "why"}}
		call := c.newCall(withBatches, func(call *Call) { call.MaxFailures = 2 }).begin("a", "b", "c")
		time.Sleep(time.Minute)
		call.writer.SetTargets([]Target{down})
		call.writer.SetExcluded([]string{"c"})
		call.save(failed, "a")

		status := c.status()

		checkEqual(t, "ID", status.ID, testID)
		checkEqual(t, "User", status.User, testUser)
		checkEqual(t, "Reason", status.Reason, "release 57")
		checkEqual(t, "Options", status.Options, call.view.call.Options)
		checkEqual(t, "MaxFailures", status.MaxFailures, 2)
		checkTime(t, "Created", status.Created, created)
		checkTime(t, "Updated", status.Updated, time.Now())
		checkTime(t, "Expires", status.Expires, created.Add(testTTL))
		checkEqual(t, "Nodes", string(marshal(status.Nodes)), string(marshal([]*nodes.Node{
			failed.Node("a"),
			{Name: "b", Phase: nodes.Down, ExitCode: -1, Reasons: nodes.Reasons{down.Reason}},
		})))
		checkCounts(t, status.Counts, Counts{nodes.StateFailed: 1, nodes.StateDown: 1})
	})
}

func TestStatusMayLackAcksBetweenACrashAndItsCheckpoint(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		call := c.newCall().lock()
		checkEqual(t, "IsLocked", c.status().IsLocked, true)
		checkEqual(t, "MayLackAcks under the lock", c.status().MayLackAcks, false)

		call.endSession()
		checkEqual(t, "IsLocked after the crash", c.status().IsLocked, false)
		checkEqual(t, "MayLackAcks after the crash", c.status().MayLackAcks, true)

		c.takeOver()
		checkEqual(t, "MayLackAcks after the checkpoint", c.status().MayLackAcks, false)

		c.newCall().succeedOn("a")
		c.newCall().leaveAcks("b")
		checkEqual(t, "MayLackAcks after a later crash", c.status().MayLackAcks, true)
	})
}

func TestRunningNodeIsUnwatchedOnlyWithoutALockHolder(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		call := c.newCall().begin("a")
		call.save(running, "a")
		checkEqual(t, "unwatched under the lock", c.status().Nodes[0].Reasons.Has(nodes.Unwatched), false)

		call.endSession()
		checkEqual(t, "unwatched after the crash", c.status().Nodes[0].Reasons.Has(nodes.Unwatched), true)
	})
}

func TestTombstoneHasCountsButNoOutput(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		c.newCall(withOtherCommand).succeedOn("a", "b")
		checkError(t, c.peekAtNodes(t.Context()), nil)

		c.expire()

		checkCounts(t, c.status().Counts, Counts{nodes.StateSucceeded: 2})
		checkError(t, c.peekAtNodes(t.Context()), ErrExpired)
	})
}

func TestSuccessThatContradictsTheSummaryIsDamage(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		c.newCall().begin("a").save(failed, "a")
		c.put(nodeKey("a"), string(Node{Outcome: succeeded}.value()))

		_, err := c.readStatus()

		checkError(t, err, ErrInvalid)
	})
}

func TestMissingKeysMakeNoSuccess(t *testing.T) {
	tests := []struct {
		name    string
		outcome *nodes.Outcome // of b; nil if it is pending
		missing []string
	}{
		{name: "a pending node", missing: []string{targetsFolder}},
		{name: "a running node", outcome: &running, missing: []string{targetsFolder, nodeKey("b")}},
		{name: "a failed node", outcome: &failed, missing: []string{targetsFolder, nodeKey("b")}},
		{name: "a succeeded node", outcome: &succeeded, missing: []string{targetsFolder, nodeKey("b")}},
		{name: "the head and the summary", missing: []string{headKey, summaryKey}},
		{name: "the head and the nodes", missing: []string{headKey, nodesFolder}},
	}
	for _, tt := range tests {
		runWithCluster(t, tt.name, func(t *testing.T, c *cluster) {
			call := c.newCall().begin("a", "b")
			call.save(succeeded, "a")
			if tt.outcome != nil {
				call.save(*tt.outcome, "b")
			}
			call.finish()

			for _, prefix := range tt.missing {
				c.delete(prefix)
			}

			_, err := c.readStatus()
			checkError(t, err, ErrInvalid)
		})
	}
}
