package recordstore

import (
	"testing"
)

func (c *cluster) predecessor() *Predecessor {
	c.t.Helper()
	p, err := ReadPredecessor(c.t.Context(), c.newClient(), testPrefix, testID)
	must(c.t, err)
	return p
}

func TestRunIsAtWorkWhileACallMayContinue(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		check := func(when string, want bool) {
			t.Helper()
			got, err := IsAtWork(t.Context(), c.newClient(), testPrefix, testID)
			must(t, err)
			checkEqual(t, "at work "+when, got, want)
		}

		call := c.newCall().begin("a")
		check("with the lock", true)
		checkEqual(t, "the run at work", c.predecessor().RunAtWork(), testID)
		call.endSession()
		check("without the lock", false)
		call.showAtGate(Approval)
		check("at the gate", true)
		c.markStopped()
		check("after a stop", false)
	})
}

func TestRunIsUnfinishedUntilItSucceedsOrIsStopped(t *testing.T) {
	for name, end := range map[string]func(*cluster){
		"stopped":   (*cluster).stop,
		"succeeded": func(c *cluster) { c.newCall().succeedOn("a") },
	} {
		runWithCluster(t, name, func(t *testing.T, c *cluster) {
			c.newCall().leaveAcks("a")
			before := c.predecessor()
			checkEqual(t, "unfinished at first", before.IsUnfinished(), true)

			end(c)
			p := c.predecessor()
			checkEqual(t, "unfinished", p.IsUnfinished(), false)
			checkEqual(t, "stopped", p.IsStopped(), name == "stopped")
			checkEqual(t, "unchanged", p.IsUnchangedFrom(before), name == "stopped")

			c.expire()
			checkEqual(t, "unfinished after the sweep", c.predecessor().IsUnfinished(), false)
		})
	}
}

func TestPredecessorKnowsHowItsNodesWereSelected(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		call := c.newCall(withService("web"), withBatches).begin("acked", "pending", "dropped", "excluded")
		call.writer.SetUnselected([]string{"dropped"})
		call.writer.SetExcluded([]string{"excluded"})
		call.save(succeeded, "acked")

		p := c.predecessor()
		checkNames(t, "the dropped nodes", p.Dropped(), "dropped")
		checkNames(t, "the excluded nodes", p.run().Excluded, "excluded")
		checkEqual(t, "it vouches for acked", p.VouchesFor("acked"), true)
		checkEqual(t, "it vouches for ACKED", p.VouchesFor("ACKED"), false)
		checkEqual(t, "started with all instances", p.HasStartedWith(""), true)
		checkEqual(t, "started with some instances", p.HasStartedWith("blue"), false)
		checkEqual(t, "missing in a rollback", p.MissingInRollback(nil),
			[]Option{{Name: "WithBatches", Values: []string{"1"}}})

		isSelected := map[string]bool{"acked": true, "pending": true, "dropped": false, "unknown": false}
		for name, want := range isSelected {
			checkEqual(t, name+" is selected for web", p.HasSelectedWith(name, "WithService", "web"), want)
			checkEqual(t, name+" is selected for db", p.HasSelectedWith(name, "WithService", "db"), false)
		}
	})
}
