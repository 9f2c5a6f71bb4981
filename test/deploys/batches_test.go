package deploys

// This file tests what a deploy does between its batches.

import (
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

// failPolls lets the next polls of the service's health fail.
func (f *fleet) failPolls(times int) {
	polls := exectest.Path(http.MethodGet, "/v1/health/service/")
	f.Fault(exectest.Fault{Match: polls, Times: times, Do: exectest.RefuseConnection})
}

// No wait follows a batch in which no node has succeeded.
func TestHealthIsReadAgainAfterABatchThatFailsAtOnce(t *testing.T) {
	t.Parallel()
	withFleet(t, 3, func(_ *testing.T, f *fleet) {
		f.on("v1", fails, "n1")
		breaksN3 := atAck("n1", func() { f.SetHealth("n3", service, api.HealthCritical) })
		opts := options{consulexec.WithoutNodes("n3"), consulexec.WithMaxFailures(2), breaksN3}

		f.deploy("v1", opts...).mustFail(haltedAtFloor...).checkErrorSays("failed or lost: n1")

		f.checkReleases("v1 v0 v0")
	})
}

func TestConcurrencyDoesNotSplitABatch(t *testing.T) {
	t.Parallel()
	withFleet(t, 4, func(_ *testing.T, f *fleet) {
		deploy := f.deploy("v1", consulexec.WithBatches("2"), consulexec.WithConcurrency(1))

		deploy.mustSucceed().checkBatches("n1 n2 | n3 n4")
	})
}

func TestNoWaitBeginsAtTheFailureLimit(t *testing.T) {
	t.Parallel()
	withFleet(t, 3, func(t *testing.T, f *fleet) {
		f.on("v1", fails, "n2")
		noWait := testutil.AtFirstWait(func() { t.Error("a wait for health has begun, want none") })

		f.deploy("v1", consulexec.WithBatches("2"), noWait).mustFail(consulexec.ErrHalted)
	})
}

func TestBatchThatHasLostANodeAtItsGateMayBeHeldUp(t *testing.T) {
	t.Parallel()
	withFleet(t, 3, func(_ *testing.T, f *fleet) {
		dies := atGate("n2", func() { f.KillAgent("n2") })
		holdsUp := testutil.OnBatch(func(int, []string) { time.Sleep(time.Minute) })

		f.deploy("v1", withoutDown, dies, holdsUp).mustSucceed()

		f.checkReleases("v1 v0 v1")
	})
}

func TestBatchStartsEvenIfHealthGrowsOldDuringEachWrite(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(_ *testing.T, f *fleet) {
		f.Fault(exectest.Fault{Match: exectest.Path(http.MethodPut, "/v1/kv/"), Delay: 6 * time.Second})
		f.Fault(exectest.Fault{Match: exectest.Path(http.MethodPut, "/v1/txn"), Delay: 6 * time.Second})

		f.deploy("v1").mustSucceed()

		f.checkReleases("v1 v1")
	})
}

func TestDrainedCanaryCountsDespiteAFailedPoll(t *testing.T) {
	t.Parallel()
	withFleet(t, 3, func(_ *testing.T, f *fleet) {
		drains := atGate("n1", func() {
			f.SetHealth("n1", service, api.HealthMaint)
			f.failPolls(1)
		})
		f.on("v1", registers(service))

		f.deploy("v1", drains).mustSucceed().checkBatches("n1 | n2 n3")
	})
}

func TestFloorCountsAVerifiedNodeThatALaterCallExcludes(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(_ *testing.T, f *fleet) {
		f.deploy("v1", consulexec.WithNodes("n1")).mustSucceed()

		f.deploy("v1", consulexec.WithNodes("n2"), consulexec.WithoutNodes("n1")).mustSucceed()

		f.checkReleases("v1 v1")
	})
}

func TestFloorIgnoresNodesThatACallHasStartedForOtherInstances(t *testing.T) {
	t.Parallel()
	withFleet(t, 3, func(_ *testing.T, f *fleet) {
		f.register("n1", "admin")
		first := consulexec.WithNodes("n1")
		f.deploy("v1", first).mustSucceed()

		rest := consulexec.WithNodes("n2", "n3")
		f.deploy("v1", rest, keepsHalf, consulexec.WithServiceIDRegexp("^web$")).mustSucceed()
		f.deploy("v1", first).mustSucceed()

		f.checkReleases("v1 v1 v1")
	})
}

func TestWaitForTheFloor(t *testing.T) {
	t.Parallel()

	// After the canary, the floor holds up n2 until n3 and n4 have recovered, after one and two minutes.
	deploy := func(f *fleet, more ...consulexec.Option) *call {
		othersBreak := atAck("n1", func() {
			f.SetHealth("n3", service, api.HealthCritical)
			f.SetHealth("n4", service, api.HealthCritical)
		})
		f.after(time.Minute, func() { f.SetHealth("n3", service, api.HealthPassing) })
		f.after(2*time.Minute, func() { f.SetHealth("n4", service, api.HealthPassing) })

		return f.start("", "v1", slices.Concat(rollout, more, options{
			othersBreak,
			consulexec.WithNodes("n1", "n2"),
			consulexec.WithMinAvailable("3"),
			consulexec.WithHealthyDeadline(3 * time.Minute),
		})...)
	}

	runOnFleet(t, "is not cut short by an earlier outage", 4, func(_ *testing.T, f *fleet) {
		deploy(f, testutil.AtFirstWait(func() { f.failPolls(2) })).mustSucceed()
	})

	runOnFleet(t, "outlasts a few failed polls", 4, func(_ *testing.T, f *fleet) {
		f.after(20*time.Second, func() { f.failPolls(6) })

		deploy(f).mustSucceed()
	})

	runOnFleet(t, "reports each change", 4, func(t *testing.T, f *fleet) {
		var got []string
		recordWaits := consulexec.OnEvent(func(event consulexec.Event) {
			if event.Type == consulexec.EventHealthWait {
				got = append(got, strings.Join(event.Nodes, " "))
			}
		})

		deploy(f, recordWaits).mustSucceed()

		if want := []string{"n1", "n3 n4", "n4", "n1 n2"}; !slices.Equal(got, want) {
			t.Errorf("the run has waited for %q, want %q", got, want)
		}
	})
}
