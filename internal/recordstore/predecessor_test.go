package recordstore

import (
	"testing"

	"github.com/consulexec/consulexec/internal/rollout"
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

func TestSuccessorThatCollectsOutcomesLeavesNoTrace(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		c.newCall(withBatches).leaveAcks("a")
		asSuccessor := func(call *Call) { call.Successor = "next" }

		c.newCall(asSuccessor, withOption("WithNodes", "a")).begin().endSession()

		checkEqual(t, "IsAwaited", c.status().IsAwaited, false)
		checkEqual(t, "Options", c.status().Options, []Option{{Name: "WithBatches", Values: []string{"1"}}})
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

// A success would clear the suspects that the run has excluded.
func TestRunWithoutNodesHasNotSucceeded(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		call := c.newCall().begin("a")
		call.writer.SetExcluded([]string{"a"})
		call.flush()

		checkEqual(t, "HasSucceeded", c.predecessor().run().HasSucceeded, false)
	})
}

func TestGroupLearnsThatARunHasLostItsNodes(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		c.newCall().succeedOn("a")
		c.expire()

		checkEqual(t, "IsSwept", c.predecessor().run().IsSwept, true)
	})
}

func TestNodeThatIsWrittenOffKeepsItsSelectorsAndInstances(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		call := c.newCall(withService("web")).begin()
		call.writer.SetTargets([]Target{{Name: "a", State: Pending, Baseline: rollout.Baseline{Passing: 2}}})
		call.save(running, "a")
		call.writer.SetExcluded([]string{"a"})
		call.flush()

		p := c.predecessor()
		checkEqual(t, "it is selected for web", p.HasSelectedWith("a", "WithService", "web"), true)
		checkEqual(t, "its instances", p.run().Started["a"].Passing, 2)
	})
}

func TestNameOutsideOfTheCatalogCountsOnlyIfItHasStarted(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		call := c.newCall().begin()
		call.writer.SetTargets([]Target{{Name: "acked", State: Pending}, {Name: "typo", State: Down}})
		call.writer.SetUnselected([]string{"typo"})
		call.save(succeeded, "acked")

		p := c.predecessor()
		checkEqual(t, "it vouches for acked", p.VouchesFor("acked"), true)
		checkEqual(t, "it vouches for typo", p.VouchesFor("typo"), false)
		checkNames(t, "the dropped nodes", p.Dropped())
	})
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
