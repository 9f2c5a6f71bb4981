package deploys

// This file tests the floor of a rollback whose nodes lost the service after the deploy had succeeded.

import (
	"testing"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
)

func TestRollbackKeepsItsFloorHoweverTheServiceDied(t *testing.T) {
	t.Parallel()
	deaths := map[string]change{
		"critical":     func(f *fleet, node string) { f.SetHealth(node, service, api.HealthCritical) },
		"deregistered": dropsService,
	}
	repairs := retags("live").script()

	for name, dies := range deaths {
		runOnFleet(t, name+" on four of ten", 10, func(_ *testing.T, f *fleet) {
			f.deploy("v1", keepsHalf).mustSucceed()
			for _, node := range f.names[:4] {
				dies(f, node)
			}
			f.on("v0", repairs)

			undo := f.rollBack("v1", keepsHalf, allAtOnce)
			undo.mustSucceed().checkBatches("n1 n2 n3 n4 n10 | n5 n6 n7 n8 n9")
		})

		runOnFleet(t, name+" beside a dead machine", 3, func(_ *testing.T, f *fleet) {
			f.deploy("v1", keepsHalf).mustSucceed()
			dies(f, "n1")
			f.KillAgent("n2")
			f.on("v0", repairs)

			undo := f.rollBack("v1", keepsHalf, allAtOnce)
			undo.mustFail(haltedAtFloor...).checkErrorSays("2 of 3 nodes of web healthy")
			f.checkReleases("v0 v1 v1")

			f.StartAgent("n2")
			f.rollBack("v1", keepsHalf, allAtOnce).mustSucceed()
			f.checkReleases("v0 v0 v0")
		})
	}
}

// Counting these nodes would slow a rollback after a scale-in, or halt it.
func TestRollbackDoesNotCountDeregisteredNodesThatItLeavesAlone(t *testing.T) {
	t.Parallel()
	tests := map[string]struct {
		remove change
		option consulexec.Option
	}{
		"away":         {remove: func(f *fleet, node string) { f.Leave(node) }, option: withoutDown},
		"excluded":     {remove: dropsService, option: consulexec.WithoutNodes("n5", "n6")},
		"not selected": {remove: dropsService, option: consulexec.WithNodeRegexp("^n[1-4]$")},
	}
	for name, test := range tests {
		runOnFleet(t, name, 6, func(_ *testing.T, f *fleet) {
			f.deploy("v1", keepsHalf).mustSucceed()
			test.remove(f, "n5")
			test.remove(f, "n6")

			f.rollBack("v1", keepsHalf, allAtOnce, test.option).mustSucceed().checkBatches("n1 n2 | n3 n4")
		})
	}
}

func TestNewDeployNeitherCountsNorRepairsDeregisteredNodes(t *testing.T) {
	t.Parallel()
	withFleet(t, 6, func(_ *testing.T, f *fleet) {
		f.deploy("v1", keepsHalf).mustSucceed()
		dropsService(f, "n5")
		dropsService(f, "n6")

		f.deploy("v2", keepsHalf, allAtOnce).mustSucceed().checkBatches("n1 n2 | n3 n4")
		f.checkReleases("v2 v2 v2 v2 v1 v1")
	})
}
