package deploys

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

// This file tests that the rules also hold for many nodes, for many batches and runs, and for long times.

// manyNodes are more than one transaction or event holds, and enough for brief polls.
const manyNodes = 101

// checkNumWith checks how many nodes have a release.
func (f *fleet) checkNumWith(release string, want int) {
	f.t.Helper()
	if got := strings.Count(f.releases(), release); got != want {
		f.t.Errorf("%d nodes have %s, want %d", got, release, want)
	}
}

func TestEachNodeOfALargeBatchIsJudgedAndRecorded(t *testing.T) {
	t.Parallel()
	withFleet(t, manyNodes, func(t *testing.T, f *fleet) {
		f.on("v1", registers())

		f.deploy("v1", allAtOnce, withoutFloor).mustFail()

		for _, node := range f.status("deploy-v1").Nodes {
			if node.State != consulexec.StateFailed {
				t.Fatalf("the record has the node %+v, want all to have failed", node)
			}
		}
	})
}

func TestLargeServiceIsReadAgainIfABatchIsHeldUp(t *testing.T) {
	t.Parallel()
	withFleet(t, manyNodes, func(_ *testing.T, f *fleet) {
		holdUp := atSecondBatch(func() {
			f.SetHealth("n1", service, api.HealthCritical)
			time.Sleep(10 * time.Second)
		})

		f.deploy("v1", holdUp).mustFail(consulexec.ErrHalted)

		f.checkNumWith("v1", 1)
	})
}

func TestCallEndsAnEarlierCommandOnManyNodes(t *testing.T) {
	t.Parallel()
	withFleet(t, manyNodes, func(_ *testing.T, f *fleet) {
		f.on("v1", succeedsSlowly)
		c := f.newCaller()
		f.after(slowTime/2, c.cancel)
		c.deploy("v1", allAtOnce, withoutFloor).mustFail(context.Canceled)
		f.checkNumWith("v1", manyNodes)

		f.rollBack("v1", allAtOnce, withoutFloor).mustSucceed()

		f.checkNumWith("v0", manyNodes)
	})
}

// The retired names make the record of v2 longer than one page.
func TestRollbackTakesAChangedNodeThatALargeDeployHasDropped(t *testing.T) {
	t.Parallel()
	withFleet(t, 3, func(_ *testing.T, f *fleet) {
		var retired []string
		for i := range 500 {
			retired = append(retired, fmt.Sprint("retired", i))
		}
		large := options{
			consulexec.WithNodes(append(retired, f.names...)...), consulexec.WithoutNodes(retired...),
		}
		f.failOnSecondNode()
		f.on("v2", fails)
		f.deploy("v2", large...).mustFail(consulexec.ErrHalted)
		f.KillAgent("n1")
		f.deploy("v2", with(large, withoutDown)...).mustFail(consulexec.ErrHalted)
		f.StartAgent("n1")

		f.rollBack("v2").mustSucceed()

		f.checkReleases("v0 v0 v0")
	})
}

// Each of six runs leaves its command on one node.
func TestCallRespectsTheCommandsOfManyEarlierRuns(t *testing.T) {
	t.Parallel()
	withFleet(t, 7, func(_ *testing.T, f *fleet) {
		for i, name := range f.names[:6] {
			release := fmt.Sprint("v", i+1)
			f.on(release, hangs)
			f.cancelDeployAt(name, release, consulexec.WithoutNodes(f.names[:i]...))
		}
		f.deploy("v7", consulexec.WithoutNodes(f.names[:6]...), withoutFloor).mustSucceed()
		f.freeze("n1")

		f.deploy("v8").mustFail().checkState("n1", consulexec.StateDown)

		f.checkReleases("v1 v8 v8 v8 v8 v8 v8")
	})
}

func TestFloorIsCheckedAgainAfterTheGateOfALateBatch(t *testing.T) {
	t.Parallel()
	withFleet(t, 7, func(_ *testing.T, f *fleet) {
		losesN7 := atGate("n6", func() { f.KillAgent("n7") })

		f.deploy("v1", oneByOne, consulexec.WithMinAvailable("6"), losesN7).mustFail(haltedAtFloor...)

		f.checkReleases("v1 v1 v1 v1 v1 v0 v0")
	})
}

func TestEachOfManyBatchSizesIsUsed(t *testing.T) {
	t.Parallel()
	withFleet(t, 9, func(_ *testing.T, f *fleet) {
		deploy := f.deploy("v1", consulexec.WithBatches("1", "2", "2", "2", "1", "100%"))

		deploy.mustSucceed().checkBatches("n1 | n2 n3 | n4 n5 | n6 n7 | n8 | n9")
	})
}

// The canary crashes after the minimum time has passed since the end of the second of three outages.
func TestEachOutageOfAWaitBeginsTheMinimumTimeAgain(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(_ *testing.T, f *fleet) {
		outages := testutil.AtFirstWait(func() {
			for _, second := range []time.Duration{5, 15, 25} {
				f.after(second*time.Second, func() { f.failPolls(4) })
			}
			f.after(45*time.Second, func() { f.SetHealth("n1", service, api.HealthCritical) })
		})

		f.deploy("v1", consulexec.WithMinHealthyTime(20*time.Second), outages).mustFail(consulexec.ErrHalted)

		f.checkReleases("v1 v0")
	})
}

func TestEachLongOutagePostponesTheDeadlineInFull(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(_ *testing.T, f *fleet) {
		f.on("v1", takesOut(harms["critical"], "n1"), "n1")
		recoverAfterOutages := func() {
			for range 3 {
				reconnect := f.Fault(exectest.Fault{Match: healthReads, Do: exectest.RefuseConnection})
				time.Sleep(6 * time.Minute)
				reconnect()
				time.Sleep(2 * time.Second)
			}
			f.SetHealth("n1", service, api.HealthPassing)
		}
		outages := testutil.AtFirstWait(func() { f.after(time.Second/2, recoverAfterOutages) })

		f.deploy("v1", consulexec.WithRecovery(time.Hour), outages).mustSucceed()
	})
}

func TestLongTimesOfAWaitAreNotCutShort(t *testing.T) {
	t.Parallel()
	runOnFleet(t, "the minimum time", 2, func(_ *testing.T, f *fleet) {
		f.after(19*time.Minute, func() { f.SetHealth("n1", service, api.HealthCritical) })

		f.deploy("v1", consulexec.WithMinHealthyTime(20*time.Minute)).mustFail(consulexec.ErrHalted)

		f.checkReleases("v1 v0")
	})

	runOnFleet(t, "the deadline", 2, func(_ *testing.T, f *fleet) {
		f.on("v1", takesOut(harms["critical"], "n1"), "n1")
		f.after(34*time.Minute, func() { f.SetHealth("n1", service, api.HealthPassing) })

		f.deploy("v1", consulexec.WithHealthyDeadline(35*time.Minute)).mustSucceed()
	})

	runOnFleet(t, "the time for which a verified node may crash", 2, func(_ *testing.T, f *fleet) {
		const minTime = 3 * time.Minute
		opts := options{consulexec.WithMinHealthyTime(minTime), consulexec.WithHealthyDeadline(time.Hour)}
		crashes := atAck("n2", func() {
			f.SetHealth("n1", service, api.HealthCritical)
			f.after(minTime-5*time.Second, func() { f.SetHealth("n1", service, api.HealthPassing) })
		})

		f.deploy("v1", with(opts, crashes)...).mustSucceed()
	})
}

func TestGateMayTakeAMonth(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(t *testing.T, f *fleet) {
		c := f.newCaller()
		c.ctx = t.Context()
		slowGate := consulexec.WithGate(func(ctx context.Context, _ []string, _ *consulexec.Result) error {
			sleep(ctx, 30*day)
			return ctx.Err()
		})

		c.start("", "v1", with(rollout, slowGate)...).mustSucceed()

		f.checkReleases("v1 v1")
	})
}

func TestCallWaitsForAnEarlierCommandForOverAnHour(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(t *testing.T, f *fleet) {
		f.on("v1", func(ctx context.Context, _ *fleet, _ string) int {
			sleep(ctx, time.Hour+slowTime)
			return 0
		})
		f.cancelDeployAt("n1", "v1")
		c := f.newCaller()
		c.ctx = t.Context()

		c.deploy("v2").mustSucceed()

		f.checkReleases("v2 v2")
	})
}

func TestNodeIsStillSuspectAfterAYear(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(_ *testing.T, f *fleet) {
		f.on("v1", fails, "n2")
		f.deploy("v1").mustFail()
		time.Sleep(365 * day)

		f.deploy("v2").mustSucceed().checkBatches("n2 | n1")
	})
}
