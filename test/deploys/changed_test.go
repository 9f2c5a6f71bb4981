package deploys

import (
	"context"
	"testing"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
)

// This file tests the warning about nodes on which an unsuccessful run may have left its release.

const leavesOutN1 = "leaves out n1,"

// failOnSecondNode makes a deploy of v1 that succeeds on n1, fails on n2, and skips the other nodes.
func (f *fleet) failOnSecondNode(more ...consulexec.Option) {
	f.t.Helper()
	f.on("v1", fails, "n2")
	f.deploy("v1", with(more, oneByOne)...).mustFail(consulexec.ErrHalted).checkBatches("n1 | n2")
}

func TestNodeStaysChangedUntilARunThatCoversItSucceeds(t *testing.T) {
	t.Parallel()
	withoutN1 := consulexec.WithoutNodes("n1")
	others := consulexec.WithNodeRegexp("n[23]")
	tests := map[string]struct {
		history      func(*fleet)
		wantWarnings []string
	}{
		"a success has started it": {
			history: func(f *fleet) { f.deploy("v2").mustSucceed() },
		},
		"a rollback has started it": {
			history: func(f *fleet) { f.rollBack("v1").mustSucceed() },
		},
		"a success has excluded it": {
			history: func(f *fleet) { f.deploy("v2", withoutN1).mustSucceed().checkWarnings(cutsShort) },
		},
		"a success has left it out": {
			history: func(f *fleet) {
				f.deploy("v2", others).mustSucceed().checkWarnings(cutsShort, leavesOutN1)
			},
			wantWarnings: []string{leavesOutN1},
		},
		"it was down during two successes": {
			history: func(f *fleet) {
				f.KillAgent("n1")
				f.deploy("v2", withoutDown).mustSucceed()
				f.deploy("v2", withoutDown, withID("again")).mustSucceed()
				f.StartAgent("n1")
			},
			wantWarnings: []string{leavesOutN1},
		},
		"an earlier call has left it out": {
			history:      func(f *fleet) { f.deploy("v3", consulexec.WithNodeRegexp("n2")).mustSucceed() },
			wantWarnings: []string{leavesOutN1},
		},
		"a rollback has left it out": {
			history:      func(f *fleet) { f.rollBack("v1", others).mustSucceed() },
			wantWarnings: []string{leavesOutN1},
		},
		"the run that has started it has missed a node that was down": {
			history: func(f *fleet) {
				f.KillAgent("n3")
				f.deploy("v2").mustFail()
				f.StartAgent("n3")
			},
			wantWarnings: []string{"has not succeeded", leavesOutN1},
		},
		"the run that has started it has missed a silent node": {
			history: func(f *fleet) {
				thaw := f.freeze("n3")
				f.deploy("v2").mustFail()
				thaw()
			},
			wantWarnings: []string{"has not succeeded", leavesOutN1},
		},
		"a success has started it, and was stopped later": {
			history: func(f *fleet) {
				f.deploy("v2").mustSucceed()
				f.stop("deploy-v2")
			},
		},
		"the run that has started it was cancelled at its gate": {
			history: func(f *fleet) {
				c := f.newCaller()
				c.deploy("v2", oneByOne, atGate("n3", c.cancel)).mustFail(context.Canceled)
			},
			wantWarnings: []string{"has not succeeded", leavesOutN1},
		},
		"it was gone during the rollback of a success": {
			history: func(f *fleet) {
				f.deploy("v2").mustSucceed()
				f.Leave("n1")
				f.rollBack("v2").mustFail()
			},
			wantWarnings: []string{"has not succeeded", leavesOutN1},
		},
		"a failure has excluded it": {
			history: func(f *fleet) {
				f.on("v2", fails, "n3")
				f.deploy("v2", withoutN1).mustFail()
			},
			wantWarnings: []string{"has not succeeded", leavesOutN1},
		},
	}
	for name, test := range tests {
		runOnFleet(t, name, 3, func(_ *testing.T, f *fleet) {
			f.failOnSecondNode()
			test.history(f)

			f.deploy("v3", others).mustSucceed().checkWarnings(test.wantWarnings...)
		})
	}
}

func TestDeployNamesAChangedNodeThatDropsOut(t *testing.T) {
	t.Parallel()
	tests := map[string]func(*fleet){
		"without the service":  func(f *fleet) { f.SetServices("n1") },
		"down":                 func(f *fleet) { f.KillAgent("n1") },
		"gone":                 func(f *fleet) { f.Leave("n1") },
		"drained":              func(f *fleet) { f.SetHealth("n1", service, api.HealthMaint) },
		"dies during the call": func(f *fleet) { f.after(installTime, func() { f.KillAgent("n1") }) },
	}
	for name, test := range tests {
		runOnFleet(t, name, 3, func(_ *testing.T, f *fleet) {
			f.failOnSecondNode()
			test(f)

			want := []string{cutsShort, "n1"}
			if name == "down" { // the selection names it, and that precedes the takeover
				want = []string{"n1", cutsShort}
			}
			f.deploy("v2", consulexec.WithoutDown()).mustSucceed().checkWarnings(want...)

			f.checkReleases("v1 v2 v2")
		})
	}
}

func TestRunWithoutAWaitAlsoNamesTheNodesThatItLeavesOut(t *testing.T) {
	t.Parallel()
	withFleet(t, 3, func(_ *testing.T, f *fleet) {
		f.failOnSecondNode()
		f.KillAgent("n3")

		plain := f.start("plain", "v2", inGroupOfService, consulexec.WithNodeRegexp("n[23]"), withoutDown)

		plain.mustSucceed().checkWarnings("n3", cutsShort, leavesOutN1)
	})
}

func TestGroupForgetsANodeThatHasLeftAfterASuccess(t *testing.T) {
	t.Parallel()
	withFleet(t, 3, func(_ *testing.T, f *fleet) {
		f.failOnSecondNode()
		f.Leave("n1")
		f.deploy("v2").mustSucceed().checkWarnings(cutsShort, leavesOutN1)

		f.deploy("v3").mustSucceed().checkWarnings()
	})
}

func TestDrainedNodeThatGetsTheLastTurnIsNotLeftOut(t *testing.T) {
	t.Parallel()
	withFleet(t, 3, func(_ *testing.T, f *fleet) {
		f.failOnSecondNode()
		f.SetHealth("n1", service, api.HealthMaint)
		endMaintenance := atAck("n2", func() { f.SetHealth("n1", service, api.HealthPassing) })

		f.deploy("v2", endMaintenance).mustSucceed().checkWarnings(cutsShort)

		f.checkReleases("v2 v2 v2")
	})
}
