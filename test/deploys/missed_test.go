package deploys

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
)

// This file tests the rollback of a deploy that missed n1, which an earlier deploy had changed.

// missFirstNode changes n1 and n2 with v1. n1 then leaves the catalog, and v2 fails on n2.
func (f *fleet) missFirstNode(more ...consulexec.Option) {
	f.t.Helper()
	f.failOnSecondNode()
	f.Leave("n1")
	f.on("v2", fails)
	f.deploy("v2", more...).mustFail(consulexec.ErrHalted)
}

// checkIncomplete checks that one node is down, and that all others have succeeded.
func (c *call) checkIncomplete(f *fleet, down string) {
	c.t.Helper()
	c.mustFail().checkState(down, consulexec.StateDown)
	if result := c.wait(); !result.Done || !result.Retryable {
		c.t.Errorf("got Done %t and Retryable %t, want both", result.Done, result.Retryable)
	}

	status := f.status(c.ID())
	numSucceeded := status.Counts[consulexec.StateSucceeded]
	if status.State != consulexec.RunIncomplete || numSucceeded != status.Total-1 {
		c.t.Errorf("the run is %q with %v, want it to lack one node", status.State, status.Counts)
	}
}

func TestRollbackIsIncompleteUntilAChangedNodeHasRebooted(t *testing.T) {
	t.Parallel()
	stages := map[string]func(*fleet){
		"still absent": func(*fleet) {},
		"back without the service": func(f *fleet) {
			f.SetServices("n1")
			f.StartAgent("n1")
		},
		"back, and down again": func(f *fleet) {
			f.StartAgent("n1")
			f.KillAgent("n1")
		},
	}
	for name, reach := range stages {
		runOnFleet(t, name, 3, func(t *testing.T, f *fleet) {
			f.missFirstNode()
			reach(f)

			plan, err := f.plan("v0", consulexec.WithRollbackOf("deploy-v2"))
			must(t, err)
			if len(plan.Down) != 1 || plan.Down[0].Node != "n1" {
				t.Errorf("the plan has %v as down, want n1", plan.Down)
			}
			for range 2 {
				rollback := f.rollBack("v2")
				rollback.checkIncomplete(f, "n1")
				rollback.checkWarnings()
			}
			f.checkReleases("v1 v0 v0")

			f.StartAgent("n1")
			f.register("n1", service)
			f.rollBack("v2").mustSucceed().checkBatches("n1")
			f.checkReleases("v0 v0 v0")
		})
	}
}

func TestRollbackIsIncompleteIfANodeLackedOnlyItsServiceDuringTheDeploy(t *testing.T) {
	t.Parallel()
	withFleet(t, 3, func(_ *testing.T, f *fleet) {
		f.failOnSecondNode()
		f.SetServices("n1")
		f.deploy("v2").mustSucceed()

		f.rollBack("v2").checkIncomplete(f, "n1")

		f.checkReleases("v1 v0 v0")
	})
}

func TestRollbackCanExcludeAMachineThatOnlyTheGroupRemembers(t *testing.T) {
	t.Parallel()
	withFleet(t, 3, func(t *testing.T, f *fleet) {
		f.missFirstNode()
		for _, release := range []string{"v3", "v4"} {
			f.on(release, fails)
			f.deploy(release).mustFail(consulexec.ErrHalted).checkWarnings("has not succeeded", leavesOutN1)
		}
		f.rollBack("v4").checkIncomplete(f, "n1")
		f.rollBack("v4", consulexec.WithoutNodes("m1")).mustBeRefused().checkErrorSays("no node is known")

		f.rollBack("v4", consulexec.WithoutNodes("n1")).mustSucceed().checkWarnings(leavesOutN1)

		if got := f.status("undo-v4").State; got != consulexec.RunSucceeded {
			t.Errorf("the rollback is %q, want it to have succeeded", got)
		}
		f.deploy("v5").mustSucceed().checkWarnings()
		f.rollBack("v5").mustSucceed().checkWarnings()
	})
}

func TestRollbackThatNamesTheMissedNodeReportsItOnce(t *testing.T) {
	t.Parallel()
	withFleet(t, 3, func(_ *testing.T, f *fleet) {
		f.missFirstNode()

		rollback := f.rollBack("v2", consulexec.WithNodes("n1", "n2"))

		rollback.checkIncomplete(f, "n1")
		rollback.checkErrorSays("has left the catalog")
	})
}

func TestNodeThatIsLeftAloneOnPurposeCausesOnlyAWarning(t *testing.T) {
	t.Parallel()
	tests := map[string]struct{ deploy, rollback options }{
		"the deploy excludes it":    {deploy: options{consulexec.WithoutNodes("n1")}},
		"the deploy selects by tag": {deploy: options{consulexec.WithTagRegexp("live")}},
		"the rollback excludes it":  {rollback: options{consulexec.WithoutNodes("n1")}},
		"the rollback names others": {rollback: options{consulexec.WithNodes("n2")}},
		"it does not match":         {rollback: options{consulexec.WithNodeRegexp("n[23]")}},
		"WithoutDown":               {rollback: options{withoutDown}},
	}
	for name, test := range tests {
		runOnFleet(t, name, 3, func(_ *testing.T, f *fleet) {
			f.missFirstNode(test.deploy...)

			f.rollBack("v2", test.rollback...).mustSucceed().checkWarnings("n1")

			f.checkReleases("v1 v0 v0")
		})
	}

	runOnFleet(t, "a run of another service has changed it", 3, func(_ *testing.T, f *fleet) {
		f.SetServices("n1", exectest.WithService("api"))
		f.on("v1", fails)
		f.start("api", "v1", consulexec.WithService("api"), inGroupOfService).mustFail()
		f.Leave("n1")
		f.deploy("v2").mustSucceed()

		f.rollBack("v2").mustSucceed().checkWarnings(leavesOutN1)
	})
}

// Commit 91b4a3da stored no names in a group.
func TestRollbackReportsAMissedNodeWhoseNameIsNotKnown(t *testing.T) {
	t.Parallel()
	rollBackWithoutName := func(t *testing.T, f *fleet) (alias string) {
		t.Helper()
		f.missFirstNode()
		f.setField(f.Keys("_rexec/ids/groups/")[0], "Names", nil)

		rollback := f.rollBack("v2")
		nodes := rollback.wait().Nodes
		isAlias := func(n consulexec.NodeResult) bool { return strings.HasPrefix(n.Node, "unknown-node-") }
		i := slices.IndexFunc(nodes, isAlias)
		if i < 0 {
			t.Fatalf("got the nodes %v, want one with an alias", nodes)
		}
		rollback.checkIncomplete(f, nodes[i].Node)
		f.checkReleases("v1 v0 v0")
		return nodes[i].Node
	}
	checkSuccess := func(t *testing.T, f *fleet, rollback *call) {
		t.Helper()
		rollback.mustSucceed()
		if status := f.status("undo-v2"); status.State != consulexec.RunSucceeded {
			t.Errorf("the rollback is %q with %v, want it to have succeeded", status.State, status.Counts)
		}
	}

	runOnFleet(t, "excluded by its alias", 3, func(t *testing.T, f *fleet) {
		alias := rollBackWithoutName(t, f)
		checkSuccess(t, f, f.rollBack("v2", consulexec.WithoutNodes(alias)))
		f.deploy("v3").mustSucceed().checkWarnings()
	})

	runOnFleet(t, "excluded by its name", 3, func(t *testing.T, f *fleet) {
		rollBackWithoutName(t, f)
		checkSuccess(t, f, f.rollBack("v2", consulexec.WithoutNodes("n1")))
	})

	runOnFleet(t, "it returns", 3, func(t *testing.T, f *fleet) {
		alias := rollBackWithoutName(t, f)
		f.StartAgent("n1")
		f.rollBack("v2", consulexec.WithoutNodes(alias)).mustBeRefused().
			checkErrorSays(fmt.Sprintf("this node is called %q", "n1"))

		checkSuccess(t, f, f.rollBack("v2"))
		f.checkReleases("v0 v0 v0")
	})
}
