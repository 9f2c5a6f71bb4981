package deploys

import (
	"testing"
	"time"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

// This file tests what the floors of a rollback learn from the run that it undoes.

func TestRollbackHoldsANodeForAnyServiceOfItsOldBaseline(t *testing.T) {
	t.Parallel()
	runOnLayout(t, "a member that the patch repaired", "- zk,a zk,b zk!,c", func(_ *testing.T, f *fleet) {
		f.on("v1", becomes("zk,c").script(), "n4")
		f.patch("patch").mustSucceed()

		f.undoPatch("undo", consulexec.WithBatches("3")).mustSucceed().checkBatches("n1 n2 | n3 | n4")
	})
	runOnLayout(t, "after a switchover", "primary,a primary!,b", func(_ *testing.T, f *fleet) {
		f.patch("patch", named("n2 n1"), liftsFloors).mustSucceed()
		f.provide("primary!,a primary,b")

		f.undoPatch("undo").mustBeHeld("service primary can't spare n2").checkBatches("n1")
	})
	runOnLayout(t, "but not for one that the patch added", "a b", func(_ *testing.T, f *fleet) {
		f.patch("patch").mustSucceed()
		f.provide("a,new b,new!")

		f.undoPatch("undo").mustSucceed()
	})
}

func TestDeadMemberThatLeavesInItsTurnStaysOut(t *testing.T) {
	t.Parallel()
	const (
		layout = "- zk! zk zk"
		isHeld = "zk can't spare n3, n4, because it serves on only 2 of 3 nodes"
	)
	laterCalls := map[string]consulexec.Option{
		"excluded":  consulexec.WithoutNodes("n2"),
		"tolerated": consulexec.WithMaxFailures(2),
	}
	for name, option := range laterCalls {
		runOnLayout(t, name, layout, func(_ *testing.T, f *fleet) {
			f.on("v1", leavesCluster.script(), "n2")
			f.patch("patch", oneByOne).mustFail(consulexec.ErrHalted)

			f.patch("patch", oneByOne, option).mustBeHeld(isHeld, "get n2 back").checkBatches("")
		})
	}

	repairsAndLoses := func(f *fleet) {
		f.on("v1", becomes("zk").script(), "n2")
		f.patch("patch", oneByOne).mustSucceed()
		f.on("v0", leavesCluster.script(), "n2")
	}
	for name, option := range laterCalls {
		runOnLayout(t, name+" in a rollback", layout, func(_ *testing.T, f *fleet) {
			repairsAndLoses(f)
			f.undoPatch("undo", oneByOne).mustFail(consulexec.ErrHalted)

			f.undoPatch("undo", oneByOne, option).mustBeHeld(isHeld).checkBatches("")
		})
	}
	runOnLayout(t, "in one call of a rollback", layout, func(_ *testing.T, f *fleet) {
		repairsAndLoses(f)

		f.undoPatch("undo", oneByOne, laterCalls["tolerated"]).mustBeHeld(isHeld).checkBatches("n1 | n2")
	})
}

func TestNodeThatLeavesWithoutFailingHoldsNothing(t *testing.T) {
	t.Parallel()
	runOnLayout(t, "before it acknowledges", "- db db", func(_ *testing.T, f *fleet) {
		scalesIn := testutil.OnBatch(func(_ int, batch []string) {
			if batch[0] == "n2" {
				f.Leave("n2")
			}
		})

		f.patch("patch", oneByOne, withoutDown, scalesIn).mustSucceed()

		f.checkReleases("v1 v0 v1")
	})
	runOnLayout(t, "and returns after its job has ended", "a,job - - job", func(_ *testing.T, f *fleet) {
		f.on("v1", change(func(f *fleet, _ string) {
			f.provideOn("n1", "a")
			f.Leave("n1")
			f.after(3*time.Second, func() { f.StartAgent("n1") })
		}).script(), "n2")

		f.patch("patch", oneByOne).mustSucceed()
	})
}

// leavesCluster is a reboot from which the node does not return.
var leavesCluster change = func(f *fleet, node string) {
	f.after(minHealthyTime/2, func() { f.Leave(node) })
}

func TestRollbackCountsANodeThatItsRunDroveAway(t *testing.T) {
	t.Parallel()
	const isHeld = "zk can't spare n1, because it serves on only 2 of 3 nodes (n2 has left the catalog): " +
		"get n2 back, or in a quorum, replace what has left; otherwise accept an outage"
	losesSecond := func(f *fleet) {
		f.on("v1", leavesCluster.script(), "n2")
		f.patch("patch", oneByOne).mustFail(consulexec.ErrHalted).checkBatches("n1 | n2")
	}

	selections := map[string]options{
		"selected": nil,
		"excluded": {consulexec.WithoutNodes("n2")},
		"left out": {withoutDown},
		"unnamed":  {named("n1")},
	}
	for name, selection := range selections {
		runOnLayout(t, name, "zk zk zk", func(_ *testing.T, f *fleet) {
			losesSecond(f)

			f.undoPatch("undo", selection...).mustBeHeld(isHeld).checkBatches("")
		})
	}

	runOnLayout(t, "until it is back", "zk zk zk", func(_ *testing.T, f *fleet) {
		losesSecond(f)
		f.undoPatch("undo").mustBeHeld(isHeld)
		f.StartAgent("n2")

		f.undoPatch("undo").mustSucceed().checkBatches("n2 | n1")
	})
	runOnLayout(t, "or is replaced", "zk zk zk -", func(_ *testing.T, f *fleet) {
		losesSecond(f)
		f.provideOn("n4", "zk")

		f.undoPatch("undo", consulexec.WithoutNodes("n2")).mustSucceed().checkBatches("n1")
	})
	runOnLayout(t, "for a service that was dead there", "zk a zk", func(_ *testing.T, f *fleet) {
		f.on("v1", becomes("a,zk!").to("n2").script(), "n1")
		losesSecond(f)

		f.undoPatch("undo").mustBeHeld(isHeld).checkBatches("")
	})
	runOnLayout(t, "that left after its own wait", "zk zk zk", func(_ *testing.T, f *fleet) {
		f.on("v1", leavesCluster.to("n2").script(), "n1")
		f.patch("patch", named("n2 n1 n3")).mustFail(consulexec.ErrHalted).checkBatches("n2 | n1")

		f.undoPatch("undo").mustBeHeld(isHeld).checkBatches("")
	})
	runOnLayout(t, "that leaves during the rollback", "- zk zk zk", func(_ *testing.T, f *fleet) {
		f.on("v1", fails, "n3")
		f.patch("patch", oneByOne).mustFail(consulexec.ErrHalted)
		f.on("v0", leavesCluster.to("n3").script(), "n1")

		undo := f.undoPatch("undo", oneByOne, consulexec.WithoutNodes("n3"))

		undo.mustBeHeld("n3 has left the catalog").checkBatches("n1")
	})
	runOnLayout(t, "but not one that left after the run", "zk zk zk", func(_ *testing.T, f *fleet) {
		f.patch("patch").mustSucceed()
		f.Leave("n2")

		f.undoPatch("undo", consulexec.WithoutNodes("n2")).mustSucceed().checkBatches("n1 | n3")
	})
	runOnLayout(t, "nor an excluded one that is still there", "db db", func(_ *testing.T, f *fleet) {
		f.on("v1", leaves(exectest.WithService("other")).script(), "n2")
		f.patch("patch").mustFail()

		f.undoPatch("undo", consulexec.WithoutNodes("n2")).mustSucceed().checkBatches("n1")
	})
}
