package deploys

// This file tests a live node that was deregistered. Its service is back, but not its check serfHealth.

import (
	"errors"
	"net/http"
	"testing"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/testsupport/catalogfault"
)

func TestLiveNodeWithoutItsCheckRunsTheCommandOrIsReported(t *testing.T) {
	t.Parallel()
	const lacksCheck = "n3 lacks its check serfHealth"
	noCheck := catalogfault.NoAgentCheck("n3")

	runOnFleet(t, "a run that does not wait for health starts it", 3, func(_ *testing.T, f *fleet) {
		f.Fault(noCheck)

		f.start("plain", "v1", consulexec.WithService(service)).mustSucceed()
		f.checkReleases("v1 v1 v1")
	})

	runOnFleet(t, "a deploy fails until it is repeated", 3, func(_ *testing.T, f *fleet) {
		restoreCheck := f.Fault(noCheck)
		node, _ := f.deploy("v1").mustFail().wait().Node("n3")
		if !errors.Is(node.Err, consulexec.ErrIneligible) {
			f.t.Errorf("n3 has the error %v, want ErrIneligible", node.Err)
		}
		f.checkReleases("v1 v1 v0")

		restoreCheck()
		f.deploy("v1").mustSucceed()
		f.checkReleases("v1 v1 v1")
	})

	runOnFleet(t, "a deploy starts it if the check returns in time", 3, func(_ *testing.T, f *fleet) {
		inListOfAgents := noCheck
		inListOfAgents.Match = exectest.Path(http.MethodGet, "/v1/health/state/")
		f.Fault(inListOfAgents)

		f.deploy("v1").mustSucceed()
		f.checkReleases("v1 v1 v1")
	})

	runOnFleet(t, "WithMaxNodes spares it, as in maintenance", 3, func(_ *testing.T, f *fleet) {
		f.Fault(noCheck)

		pick := f.start("pick", "v1", consulexec.WithService(service), consulexec.WithMaxNodes(3))

		pick.mustFail().checkState("n3", consulexec.StateDown)
	})

	runOnFleet(t, "WithMaxNodes spares it even if it is named", 3, func(_ *testing.T, f *fleet) {
		f.Fault(noCheck)
		named := consulexec.WithNodes("n3", "n2")

		f.start("", "v1", consulexec.WithService(service), named, consulexec.WithMaxNodes(1)).mustSucceed()

		f.checkReleases("v0 v1 v0")
	})

	runOnFleet(t, "WithoutDown does not drop it if it is silent", 3, func(_ *testing.T, f *fleet) {
		f.Fault(noCheck)
		f.freeze("n3")

		plain := f.start("plain", "v1", consulexec.WithService(service), withoutDown)

		plain.mustFail().checkState("n3", consulexec.StateNoResponse)
	})

	runOnFleet(t, "a warning names it if gossip cannot be asked", 3, func(_ *testing.T, f *fleet) {
		f.Fault(noCheck)
		f.Fault(exectest.Fault{Match: exectest.Path(http.MethodGet, "/v1/agent/members"), Do: exectest.Deny})

		const leavesOut = "the selection leaves out n3"
		f.start("plain", "v1", consulexec.WithService(service)).mustSucceed().checkWarnings(leavesOut)
		f.deploy("v2").mustSucceed().checkWarnings(leavesOut)
		f.deploy("v3", consulexec.WithoutNodes("n3")).mustSucceed().checkWarnings()
	})

	runOnFleet(t, "a deploy names it if its agent comes too late", 3, func(_ *testing.T, f *fleet) {
		restoreCheck := f.Fault(noCheck)
		f.KillAgent("n3")
		returns := atAck("n1", func() {
			restoreCheck()
			f.StartAgent("n3")
			f.register("n3", service)
		})

		f.deploy("v1", returns).mustSucceed().checkWarnings("has not run on n3")
	})

	runOnFleet(t, "WithoutDown warns of it", 3, func(_ *testing.T, f *fleet) {
		f.Fault(noCheck)

		f.deploy("v1", withoutDown).mustSucceed().checkWarnings(lacksCheck)
	})

	runOnFleet(t, "also in a run without a group", 3, func(_ *testing.T, f *fleet) {
		f.Fault(noCheck)

		pick := f.start("", "v1", consulexec.WithService(service), consulexec.WithMaxNodes(3), withoutDown)

		pick.mustSucceed().checkWarnings(lacksCheck)
	})

	runOnFleet(t, "the floor counts it as a node of the service", 3, func(_ *testing.T, f *fleet) {
		f.Fault(noCheck)

		deploy := f.deploy("v1", keepsHalf, withoutDown)

		deploy.mustFail(consulexec.ErrHalted, consulexec.ErrMinAvailable)
		deploy.checkErrorSays("2 of 3 nodes of web healthy")
		f.checkReleases("v0 v0 v0")
	})

	runOnFleet(t, "also if its instance is one of those that count", 3, func(_ *testing.T, f *fleet) {
		f.Fault(noCheck)

		f.deploy("v1", keepsHalf, consulexec.WithServiceIDRegexp("^web$")).mustFail(haltedAtFloor...)
		f.checkReleases("v0 v0 v0")
	})

	runOnFleet(t, "or if a rollback's expression matches no instance", 3, func(_ *testing.T, f *fleet) {
		f.deploy("v1").mustSucceed()
		f.Fault(noCheck)

		f.rollBack("v1", keepsHalf, consulexec.WithServiceIDRegexp("typo")).mustFail(haltedAtFloor...)
		f.checkReleases("v1 v1 v1")
	})

	runOnFleet(t, "but not if it has only instances that do not count", 3, func(_ *testing.T, f *fleet) {
		f.Fault(noCheck)
		f.register("n3", "admin")

		f.deploy("v1", keepsHalf, consulexec.WithServiceIDRegexp("^web$")).mustSucceed()
	})

	runOnFleet(t, "a rollback fails even with WithoutDown", 3, func(_ *testing.T, f *fleet) {
		f.deploy("v1").mustSucceed()
		f.Fault(noCheck)

		f.rollBack("v1", withoutDown).mustFail().checkState("n3", consulexec.StateDown)
		f.checkReleases("v0 v0 v1")
	})

	runOnFleet(t, "a deploy names it if its service comes too late", 3, func(_ *testing.T, f *fleet) {
		f.Fault(noCheck)
		f.SetServices("n3")
		comesInLastBatch := atAck("n2", func() { f.register("n3", service) })

		f.deploy("v1", comesInLastBatch).mustSucceed().checkWarnings("has not run on n3")
	})
}

func TestExternalNodeOfTheServiceCostsADeployOneRequest(t *testing.T) {
	t.Parallel()
	withCustomFleet(t, 3, nodeOptions{"n3": exectest.External()}, func(t *testing.T, f *fleet) {
		f.deploy("v1").mustSucceed().checkWarnings()
		f.checkReleases("v1 v1 v0")

		count := 0
		for _, request := range f.Requests() {
			if request.Path == "/v1/agent/members" {
				count++
			}
		}
		if count != 1 {
			t.Errorf("got %d requests for the members, want 1", count)
		}
	})
}
