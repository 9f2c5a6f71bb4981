package deploys

// This file tests a node that has come back with its name in another case: n2 was called N2.

import (
	"context"
	"errors"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/testsupport/catalogfault"
)

// beforeRename calls do while n2 still has its old name.
func (f *fleet) beforeRename(do func()) {
	reachByOldName := func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		r.URL.RawQuery = strings.ReplaceAll(r.URL.RawQuery, "N2", "n2")
		next.ServeHTTP(w, r)
	}
	defer f.Fault(exectest.Fault{Match: exectest.Path(http.MethodPut, "/v1/event/"), Do: reachByOldName})()
	defer f.Fault(catalogfault.OldName("n2", "N2"))()

	do()
}

func TestDeployWhileTheCatalogHasBothNames(t *testing.T) {
	t.Parallel()

	runOnFleet(t, "it and its rollback take the node", 3, func(_ *testing.T, f *fleet) {
		f.Fault(catalogfault.OldEntry("n2", "N2"))

		f.deploy("v1").mustSucceed().checkWarnings()
		f.checkReleases("v1 v1 v1")

		f.rollBack("v1").mustSucceed().checkWarnings()
		f.checkReleases("v0 v0 v0")
	})

	runOnFleet(t, "the floor counts it as up while it is a drained suspect", 4, func(_ *testing.T, f *fleet) {
		f.Fault(catalogfault.OldEntry("n2", "N2"))
		f.on("v1", failsDrained, "n2")
		f.deploy("v1", oneByOne).mustFail(consulexec.ErrHalted)
		f.SetHealth("n1", service, api.HealthCritical)
		f.KillAgent("n3")
		f.KillAgent("n4")
		f.on("v2", registers(service))

		f.deploy("v2", keepsHalf, withoutDown).mustSucceed()
		f.checkReleases("v2 v2 v0 v0")
	})

	runOnFleet(t, "the node is named if it comes too late", 3, func(_ *testing.T, f *fleet) {
		f.Fault(catalogfault.OldEntry("n2", "N2"))
		f.SetServices("n2")
		comesInLastBatch := atAck("n3", func() { f.register("n2", service) })

		f.deploy("v1", comesInLastBatch).mustSucceed().checkWarnings("has not run on n2")
	})
}

func TestRepeatRefusesTheOldNameOfAnExcludedNode(t *testing.T) {
	t.Parallel()
	withFleet(t, 3, func(_ *testing.T, f *fleet) {
		withoutOldName := consulexec.WithoutNodes("N3")
		rename := f.Fault(catalogfault.OldName("n3", "N3"))
		f.deploy("v1", withoutOldName).mustSucceed()
		rename()

		f.deploy("v1", withoutOldName).mustBeRefused().checkErrorSays(`is called "n3"`)

		f.checkReleases("v1 v1 v0")
	})
}

func TestLaterCallsKnowARenamedNode(t *testing.T) {
	t.Parallel()
	errNotYet := errors.New("not yet")

	runOnFleet(t, "a rollback", 3, func(_ *testing.T, f *fleet) {
		f.beforeRename(func() { f.deploy("v1").mustSucceed() })

		f.rollBack("v1").mustSucceed().checkWarnings()
		f.checkReleases("v0 v0 v0")
	})

	for _, name := range []string{"n2", "N2"} {
		runOnFleet(t, "a rollback of "+name, 3, func(_ *testing.T, f *fleet) {
			f.beforeRename(func() { f.deploy("v1").mustSucceed() })

			f.rollBack("v1", consulexec.WithNodes("n1", name)).mustSucceed()
			f.checkReleases("v0 v0 v1")
		})
	}

	runOnFleet(t, "the rollback of a later deploy", 3, func(_ *testing.T, f *fleet) {
		f.on("v1", fails, "n3")
		f.beforeRename(func() { f.deploy("v1", oneByOne).mustFail() })
		f.on("v2", fails)
		f.deploy("v2", oneByOne).mustFail(consulexec.ErrHalted)
		f.checkReleases("v1 v1 v2")

		f.rollBack("v2").mustSucceed().checkWarnings()
		f.checkReleases("v0 v0 v0")
	})

	runOnFleet(t, "a call that only reports it", 3, func(_ *testing.T, f *fleet) {
		f.beforeRename(func() { f.deploy("v1", consulexec.WithNodeRegexp("N2")).mustSucceed() })

		f.deploy("v1", consulexec.WithNodeRegexp("n3")).checkState("n2", consulexec.StateSucceeded)
	})

	runOnFleet(t, "a call without the catalog", 3, func(t *testing.T, f *fleet) {
		f.beforeRename(func() { f.start("deploy-v1", "v1", consulexec.WithNodes("N2")).mustSucceed() })

		next := f.start("deploy-v1", "v1", consulexec.WithNodes("n2"), consulexec.WithoutDiscovery())
		if got := next.mustSucceed().wait().Nodes; len(got) != 1 {
			t.Errorf("the call has %d nodes, want 1", len(got))
		}
	})

	runOnFleet(t, "a call without the catalog that has both names", 3, func(t *testing.T, f *fleet) {
		f.start("deploy-v1", "v1", consulexec.WithNodes("n2")).mustSucceed()

		both := f.start("deploy-v1", "v1", consulexec.WithNodes("n2", "N2"), consulexec.WithoutDiscovery())
		for _, node := range both.wait().Nodes {
			if !node.Replayed {
				t.Errorf("%s is %q, want the recorded outcome", node.Node, node.State)
			}
		}
	})

	runOnFleet(t, "a resumed deploy", 3, func(_ *testing.T, f *fleet) {
		f.beforeRename(func() { f.deploy("v1", gate(0, errNotYet)).mustFail(errNotYet) })

		f.deploy("v1", gate(0, nil)).mustSucceed().checkWarnings()
		f.checkReleases("v1 v1 v1")
	})

	runOnFleet(t, "a rollback whose deploy has selected it by both names", 3, func(t *testing.T, f *fleet) {
		f.on("v1", fails, "n3")
		f.beforeRename(func() {
			f.deploy("v1", oneByOne).mustFail()
			f.deploy("v2", gate(0, errNotYet)).mustFail(errNotYet)
		})
		f.deploy("v2", gate(0, errNotYet)).mustFail(errNotYet)

		if got := f.rollBack("v2").mustSucceed().wait().Nodes; len(got) != 3 {
			t.Errorf("the rollback has %d nodes, want 3", len(got))
		}
	})

	byOldName := consulexec.WithNodeRegexp("n1|N2")
	runOnFleet(t, "a rollback that matches only the old name", 3, func(_ *testing.T, f *fleet) {
		f.beforeRename(func() { f.deploy("v1", byOldName).mustSucceed() })

		f.rollBack("v1", byOldName).mustFail().checkState("N2", consulexec.StateDown)
	})

	runOnFleet(t, "a resumed deploy that matches only the old name", 3, func(_ *testing.T, f *fleet) {
		f.beforeRename(func() { f.deploy("v1", byOldName, gate(0, errNotYet)).mustFail(errNotYet) })

		f.deploy("v1", byOldName, gate(0, nil)).mustFail().checkState("N2", consulexec.StateDown)
	})

	runOnFleet(t, "a resumed deploy that forgets to exclude it", 3, func(_ *testing.T, f *fleet) {
		f.beforeRename(func() { f.deploy("v1", consulexec.WithoutNodes("N2")).mustSucceed() })

		f.deploy("v1").checkMissing("WithoutNodes")
	})

	runOnFleet(t, "a resumed rollback that forgets to exclude it", 3, func(_ *testing.T, f *fleet) {
		both := consulexec.WithNodes("n1", "N2")
		f.beforeRename(func() {
			f.deploy("v1").mustSucceed()
			f.rollBack("v1", both, consulexec.WithoutNodes("N2")).mustSucceed()
		})

		f.rollBack("v1", both).checkMissing("WithoutNodes")

		f.rollBack("v1", consulexec.WithNodes("n2")).mustSucceed() // this catches up
		f.checkReleases("v0 v0 v1")
	})

	runOnFleet(t, "a resumed deploy while it lacks the service", 4, func(_ *testing.T, f *fleet) {
		f.beforeRename(func() { f.deploy("v1", gate(0, errNotYet)).mustFail(errNotYet) })
		f.SetServices("n2")

		f.deploy("v1", gate(0, nil)).mustFail().checkState("n2", consulexec.StateDown)
	})
}

func TestExclusionByTheOldNameIsRefused(t *testing.T) {
	t.Parallel()
	const wantErr = `WithoutNodes("N2"): this node is called "n2": give that name`
	oldName := consulexec.WithoutNodes("N2")
	newName := consulexec.WithoutNodes("n2")

	runOnFleet(t, "in the next deploy", 3, func(_ *testing.T, f *fleet) {
		f.beforeRename(func() { f.deploy("v1", oldName).mustSucceed() })

		f.deploy("v2", oldName).mustBeRefused().checkErrorSays(wantErr)
		f.deploy("v2", newName).mustSucceed()
		f.checkReleases("v2 v0 v2")
	})

	runOnFleet(t, "a typo for a changed node that WithNodes names", 3, func(_ *testing.T, f *fleet) {
		f.on("v1", fails, "n2")
		f.deploy("v1", oneByOne).mustFail(consulexec.ErrHalted)

		f.deploy("v2", consulexec.WithNodes("n1", "n2"), oldName).mustBeRefused().checkErrorSays(wantErr)
	})

	runOnFleet(t, "a typo for a node whose command is to be spared", 3, func(t *testing.T, f *fleet) {
		var wasKilled atomic.Bool
		f.killDeployAt("n2", "v1", func(ctx context.Context, _ *fleet, _ string) int {
			wasKilled.Store(!sleep(ctx, 10*time.Minute))
			return 0
		})
		time.Sleep(time.Minute)
		_, err := consulexec.Stop(t.Context(), "deploy-v1", consulexec.WithClient(f.Client()), newName)
		must(t, err)

		f.deploy("v2", oldName).mustBeRefused().checkErrorSays(wantErr)
		if wasKilled.Load() {
			t.Error("the refused call has killed the command on n2")
		}
	})

	runOnFleet(t, "but not if it drops a typo of WithNodes", 3, func(_ *testing.T, f *fleet) {
		f.deploy("v1", consulexec.WithNodes("n1", "N2")).mustFail()

		f.deploy("v1", consulexec.WithNodes("n1", "n2"), oldName).mustSucceed()
		f.checkReleases("v1 v1 v0")
	})

	runOnFleet(t, "and a dropped typo does not exclude the node", 3, func(_ *testing.T, f *fleet) {
		f.deploy("v1", consulexec.WithNodes("n1", "N2")).mustFail()
		f.deploy("v1", consulexec.WithNodes("n1"), oldName).mustSucceed()

		f.deploy("v1", consulexec.WithNodes("n1", "n2")).mustSucceed()
		f.checkReleases("v1 v1 v0")
	})

	runOnFleet(t, "a typo in a rollback without the catalog", 3, func(_ *testing.T, f *fleet) {
		f.start("deploy-v1", "v1", consulexec.WithNodes("n1", "n2")).mustSucceed()
		undo := options{
			consulexec.WithRollbackOf("deploy-v1"),
			consulexec.WithoutDiscovery(),
			consulexec.WithNodes("n1", "N2"),
		}

		f.start("undo-v1", "v0", with(undo, oldName)...).mustBeRefused().checkErrorSays(wantErr)
		f.start("undo-v1", "v0", with(undo, newName)...).mustSucceed()
		f.checkReleases("v0 v1 v0")
	})

	runOnFleet(t, "in a rollback", 3, func(_ *testing.T, f *fleet) {
		f.beforeRename(func() { f.deploy("v1").mustSucceed() })
		both := consulexec.WithNodes("n1", "N2")

		f.rollBack("v1", both, oldName).mustBeRefused().checkErrorSays(wantErr)
		f.rollBack("v1", both, newName).mustSucceed()
		f.checkReleases("v0 v1 v1")
	})
}
