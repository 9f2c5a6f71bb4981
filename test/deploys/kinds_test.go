package deploys

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

// This file tests that no kind of rollout is exempt from the rules for batches, health and the floor. Package
// scenarios has the details of each rule, for a plain deploy.

// A rollOutFunc starts a rollout of v1, by default one node at a time.
type rollOutFunc func(more ...consulexec.Option) *call

// A rolloutKind is a way to roll out v1.
type rolloutKind struct {
	name    string
	history func(*fleet) // may be nil
	id      string
	options options
}

var (
	// manyOptions select all nodes, and limit nothing that the tests look at.
	manyOptions = options{
		consulexec.WithNodes("n1", "n2", "n3", "n4"),
		consulexec.WithServiceIDRegexp("web"),
		consulexec.WithTagRegexp("live"),
		consulexec.WithFilter("Node != server"),
		consulexec.WithoutServers(),
		consulexec.WithConcurrency(2),
		consulexec.WithCommandTimeout(time.Hour),
		withoutDown,
	}

	// ungatedKinds are for the tests that bring their own gate.
	ungatedKinds = []rolloutKind{
		{
			name:    "without an ID",
			options: options{consulexec.WithRecovery(time.Minute), consulexec.WithKillOnCancel()},
		},
		{name: "with many options", id: "deploy", options: manyOptions},
		{
			name: "with a suspect canary", id: "deploy",
			history: func(f *fleet) {
				f.on("v0", fails)
				f.deploy("v0").mustFail(consulexec.ErrHalted)
			},
		},
		{
			name: "a rollback", id: "undo",
			history: func(f *fleet) { f.deploy("v0", allAtOnce).mustSucceed() },
			options: with(manyOptions, consulexec.WithRollbackOf("deploy-v0")),
		},
	}

	// resumableKinds are for the tests that make several calls, and bring their own names or gate.
	resumableKinds = []rolloutKind{
		{name: "a deploy", id: "deploy"},
		{
			name: "a rollback", id: "undo",
			history: func(f *fleet) { f.deploy("v0", allAtOnce).mustSucceed() },
			options: options{consulexec.WithRollbackOf("deploy-v0"), withoutDown},
		},
	}

	allKinds = append(ungatedKinds,
		rolloutKind{name: "with a gate", id: "deploy", options: options{gate(0, nil)}})
)

// forEachKind runs a test for each kind of rollout. The four nodes begin with v0, and with the passing
// instances web-a and web-b.
func forEachKind(t *testing.T, kinds []rolloutKind, test func(*fleet, rollOutFunc)) {
	t.Parallel()
	for _, kind := range kinds {
		runOnFleet(t, kind.name, 4, func(_ *testing.T, f *fleet) {
			for _, node := range f.names {
				f.register(node, "web-a", "web-b")
			}
			if kind.history != nil {
				kind.history(f)
			}

			test(f, func(more ...consulexec.Option) *call {
				return f.start(kind.id, "v1", slices.Concat(with(rollout, oneByOne), kind.options, more)...)
			})
		})
	}
}

var (
	keepsThree    = consulexec.WithMinAvailable("3")
	withoutFloor  = consulexec.WithMinAvailable("0")
	haltedAtFloor = []error{consulexec.ErrHalted, consulexec.ErrMinAvailable}

	repairs = registers("web-a", "web-b")
)

// harms are the ways in which a node with the instances web-a and web-b can become unhealthy.
var harms = map[string]func(f *fleet, node string){
	"critical":      func(f *fleet, node string) { f.SetHealth(node, service, api.HealthCritical) },
	"warning":       func(f *fleet, node string) { f.SetHealth(node, service, api.HealthWarning) },
	"node warning":  func(f *fleet, node string) { f.SetHealth(node, "", api.HealthWarning) },
	"lost instance": func(f *fleet, node string) { f.register(node, "web-a") },
	"drained":       absences["drained"],
	"crashed":       absences["crashed"],
}

// forEachHarm is forEachKind for each of harms. The test gets a function that does it to n1.
func forEachHarm(t *testing.T, kinds []rolloutKind, test func(*fleet, rollOutFunc, func())) {
	t.Parallel()
	for name, harm := range harms {
		t.Run(name, func(t *testing.T) {
			forEachKind(t, kinds, func(f *fleet, rollOut rollOutFunc) {
				test(f, rollOut, func() { harm(f, "n1") })
			})
		})
	}
}

// atGate returns a gate that approves. It calls do once, before the batch that begins with this node.
func atGate(node string, do func()) consulexec.Option {
	do = sync.OnceFunc(do)
	return consulexec.WithGate(func(_ context.Context, next []string, _ *consulexec.Result) error {
		if next[0] == node {
			do()
		}
		return nil
	})
}

// atSecondBatch calls do when that batch is announced, and has yet to get the job.
func atSecondBatch(do func()) consulexec.Option {
	return testutil.OnBatch(func(number int, _ []string) {
		if number == 2 {
			do()
		}
	})
}

// healthReads matches the requests for the checks of the service.
var healthReads = exectest.Path(http.MethodGet, "/v1/health/service/")

func (f *fleet) denyHealthReads() {
	f.Fault(exectest.Fault{Match: healthReads, Do: exectest.Deny})
}

// Batches and gates.

func TestEveryKindHasACanaryThatServes(t *testing.T) {
	forEachKind(t, allKinds, func(f *fleet, rollOut rollOutFunc) {
		f.SetHealth("n1", service, api.HealthCritical)
		f.on("v1", repairs, "n1")
		f.on("v1", fails, "n2")

		rollOut(consulexec.WithBatches("1", "100%"), withoutFloor).mustFail(consulexec.ErrHalted)

		f.checkReleases("v1 v1 v0 v0")
	})
}

// The warning on n1 takes back the first approval of n2.
func TestEveryKindHasOneCanaryThatServesEvenIfItIsApprovedTwice(t *testing.T) {
	forEachKind(t, resumableKinds, func(f *fleet, rollOut rollOutFunc) {
		f.SetHealth("n1", service, api.HealthCritical)
		f.on("v1", repairs, "n1")
		f.on("v1", fails, "n2")
		flaps := atGate("n2", func() {
			f.SetHealth("n1", service, api.HealthWarning)
			f.after(minHealthyTime/2, func() { f.SetHealth("n1", service, api.HealthPassing) })
		})

		rollOut(consulexec.WithBatches("1", "100%"), flaps).mustFail(consulexec.ErrHalted)

		f.checkReleases("v1 v1 v0 v0")
	})
}

func TestEveryKindLimitsTheConcurrencyWithinABatch(t *testing.T) {
	forEachKind(t, allKinds, func(f *fleet, rollOut rollOutFunc) {
		f.on("v1", fails)

		rollOut(allAtOnce, consulexec.WithConcurrency(1)).mustFail(consulexec.ErrHalted)

		f.checkReleases("v1 v0 v0 v0")
	})
}

func TestEveryKindCountsAFailureThatIsWrittenOff(t *testing.T) {
	forEachKind(t, resumableKinds, func(f *fleet, rollOut rollOutFunc) {
		f.on("v1", fails, "n1")
		rollOut().mustFail(consulexec.ErrHalted)

		rollOut(consulexec.WithoutNodes("n1")).mustFail(consulexec.ErrHalted)

		f.checkReleases("v1 v0 v0 v0")
	})
}

func TestEveryKindMustRepeatAnExclusion(t *testing.T) {
	forEachKind(t, resumableKinds, func(f *fleet, rollOut rollOutFunc) {
		rollOut(consulexec.WithNodeRegexp("n[12]"), consulexec.WithoutNodes("n2")).mustSucceed()
		all := consulexec.WithNodeRegexp("n")

		rollOut(all).checkMissing("WithoutNodes")
		rollOut(all, f.drainUntilFirstWait("n2")).checkMissing("WithoutNodes")

		f.checkReleases("v1 v0 v0 v0")
	})
}

// Without the list of acks, neither the call nor Stop can tell that n1 has started.
func TestEveryKindAdmitsThatANodeMayHaveStartedJustBeforeAStop(t *testing.T) {
	forEachKind(t, resumableKinds, func(f *fleet, rollOut rollOutFunc) {
		stopped := rollOut(consulexec.OnSubmit(func() { time.Sleep(slowTime) })).mustBeAccepted()
		time.Sleep(installTime)
		listsKeys := func(r *http.Request) bool { return r.URL.Query().Has("keys") }
		f.Fault(exectest.Fault{Match: listsKeys, Do: exectest.Deny})

		_, err := consulexec.Stop(f.t.Context(), stopped.ID(), consulexec.WithClient(f.Client()))

		checkErrorIs(f.t, err, consulexec.ErrPermissionDenied)
		stopped.checkState("n1", consulexec.StateLost)
		f.checkReleases("v1 v0 v0 v0")
	})
}

func TestEveryKindLeavesItsGateForAStopThatFollowsAnOutage(t *testing.T) {
	forEachKind(t, resumableKinds, func(f *fleet, rollOut rollOutFunc) {
		waiting := rollOut(gate(day, nil), consulexec.WithRecovery(time.Second)).mustBeAccepted()
		markReads := exectest.Path(http.MethodGet, "/v1/kv/"+recordFolder(waiting.ID())+"stop")
		reconnect := f.Fault(exectest.Fault{Match: markReads, Do: exectest.RefuseConnection})
		time.Sleep(slowTime)
		reconnect()

		f.stop(waiting.ID())

		waiting.mustFail(consulexec.ErrStopped)
		f.checkReleases("v0 v0 v0 v0")
	})
}

func TestEveryKindAsksAGateThatMayDrainEachBatch(t *testing.T) {
	forEachKind(t, ungatedKinds, func(f *fleet, rollOut rollOutFunc) {
		var atGates []string
		drain := func(_ context.Context, next []string, _ *consulexec.Result) error {
			atGates = append(atGates, f.releases())
			f.SetHealth(next[0], service, api.HealthMaint)
			return nil
		}
		f.on("v1", repairs)

		rollOut(consulexec.WithBatches("2"), consulexec.WithGate(drain)).mustSucceed()

		if want := []string{"v0 v0 v0 v0", "v1 v1 v0 v0"}; !slices.Equal(atGates, want) {
			f.t.Errorf("the gate has seen the releases %q, want %q", atGates, want)
		}
		f.checkReleases("v1 v1 v1 v1")
	})
}

func TestEveryKindSparesANodeThatEntersMaintenance(t *testing.T) {
	forEachKind(t, allKinds, func(f *fleet, rollOut rollOutFunc) {
		f.on("v1", takesOut(absences["drained"], "n3"), "n1")

		rollOut(consulexec.WithBatches("2")).wait()

		f.checkReleases("v1 v1 v0 v1")
	})
}

func TestEveryKindSparesABrokenNodeThatEntersMaintenance(t *testing.T) {
	forEachKind(t, allKinds, func(f *fleet, rollOut rollOutFunc) {
		f.SetHealth("n1", service, api.HealthCritical)
		f.SetHealth("n2", service, api.HealthCritical)
		f.on("v1", repairs)

		rollOut(atAck("n1", func() { f.SetHealth("n2", service, api.HealthMaint) })).wait()

		f.checkReleases("v1 v0 v1 v1")
	})
}

func TestEveryKindSparesANodeWithOneInstanceInMaintenance(t *testing.T) {
	forEachKind(t, allKinds, func(f *fleet, rollOut rollOutFunc) {
		drainsOneInstance := atAck("n1", func() { f.SetHealth("n3", "web-b", api.HealthMaint) })

		rollOut(consulexec.WithBatches("2"), drainsOneInstance).wait()

		f.checkReleases("v1 v1 v0 v1")
	})
}

func TestEveryKindSparesANodeThatEntersMaintenanceWhileItsBatchIsHeldUp(t *testing.T) {
	forEachKind(t, ungatedKinds, func(f *fleet, rollOut rollOutFunc) {
		holdUp := atSecondBatch(func() {
			f.SetHealth("n3", "", api.HealthMaint)
			time.Sleep(10 * time.Second)
		})

		rollOut(consulexec.WithBatches("2"), withoutFloor, holdUp).wait()

		f.checkReleases("v1 v1 v0 v1")
	})
}

// drainUntilFirstWait puts a node into maintenance, so that it goes last. The option ends that.
func (f *fleet) drainUntilFirstWait(node string) consulexec.Option {
	f.SetHealth(node, service, api.HealthMaint)
	return testutil.AtFirstWait(func() { f.SetHealth(node, service, api.HealthPassing) })
}

func TestEveryKindAsksTheGateAboutANodeThatGoesLast(t *testing.T) {
	forEachKind(t, ungatedKinds, func(f *fleet, rollOut rollOutFunc) {
		sparesN2 := consulexec.WithGate(func(_ context.Context, next []string, _ *consulexec.Result) error {
			if slices.Contains(next, "n2") {
				return errors.New("declined")
			}
			return nil
		})

		rollOut(allAtOnce, withoutFloor, sparesN2, f.drainUntilFirstWait("n2")).mustFail()

		f.checkReleases("v1 v0 v1 v1")
	})
}

// Waits for health.

func TestEveryKindHaltsIfTheCanaryTurnsUnhealthyInItsWait(t *testing.T) {
	forEachHarm(t, allKinds, func(f *fleet, rollOut rollOutFunc, harmCanary func()) {
		justInTime := testutil.AtFirstWait(func() { f.after(minHealthyTime-time.Second/2, harmCanary) })

		rollOut(justInTime).mustFail(consulexec.ErrHalted).checkState("n1", consulexec.StateFailed)

		f.checkReleases("v1 v0 v0 v0")
	})
}

func TestEveryKindHaltsIfARepairDoesNotLast(t *testing.T) {
	forEachKind(t, allKinds, func(f *fleet, rollOut rollOutFunc) {
		f.SetHealth("n1", service, api.HealthCritical)
		f.SetHealth("n2", service, api.HealthCritical)
		f.on("v1", func(ctx context.Context, f *fleet, node string) int {
			f.after(minHealthyTime-time.Second/2, func() { f.SetHealth(node, service, api.HealthCritical) })
			return repairs(ctx, f, node)
		})

		rollOut().mustFail(consulexec.ErrHalted)

		f.checkReleases("v1 v0 v0 v0")
	})
}

// The node had no passing instance before, so it cannot fail for having lost one.
func TestEveryKindHaltsIfARepairedNodeLaterGetsAWarning(t *testing.T) {
	forEachKind(t, resumableKinds, func(f *fleet, rollOut rollOutFunc) {
		f.SetHealth("n1", service, api.HealthCritical)
		f.on("v1", repairs, "n1")
		f.on("v1", takesOut(harms["warning"], "n1"), "n2")

		rollOut().mustFail(consulexec.ErrHalted)

		f.checkReleases("v1 v1 v0 v0")
	})
}

func TestEveryKindWaitsForAnEarlierCanaryBeforeItTakesABrokenNode(t *testing.T) {
	forEachKind(t, resumableKinds, func(f *fleet, rollOut rollOutFunc) {
		rollOut(consulexec.WithNodes("n1")).mustSucceed()
		f.SetHealth("n2", service, api.HealthCritical)
		f.after(minHealthyTime-time.Second/2, func() { f.SetHealth("n1", service, api.HealthCritical) })

		rollOut(consulexec.WithNodes("n2")).mustFail(consulexec.ErrHalted)

		f.checkReleases("v1 v0 v0 v0")
	})
}

func TestEveryKindFailsIfANodeThatGoesLastTurnsUnhealthy(t *testing.T) {
	forEachHarm(t, resumableKinds, func(f *fleet, rollOut rollOutFunc, harm func()) {
		harmInWait := atAck("n1", func() { f.after(2*installTime, harm) })

		last := rollOut(allAtOnce, withoutFloor, f.drainUntilFirstWait("n1"), harmInWait)

		last.mustFail().checkState("n1", consulexec.StateFailed)
	})
}

func TestEveryKindHaltsIfTheCanaryTurnsUnhealthyAtTheGate(t *testing.T) {
	forEachHarm(t, ungatedKinds, func(f *fleet, rollOut rollOutFunc, harmCanary func()) {
		rollOut(atGate("n2", harmCanary)).mustFail(consulexec.ErrHalted)

		f.checkReleases("v1 v0 v0 v0")
	})
}

func TestEveryKindJudgesARelapseAtTheGateEvenBelowTheFailureLimit(t *testing.T) {
	forEachKind(t, resumableKinds, func(f *fleet, rollOut rollOutFunc) {
		relapse := atGate("n2", func() { f.register("n1", "web-a") })

		rollOut(relapse, keepsThree, consulexec.WithMaxFailures(2)).mustFail(haltedAtFloor...)

		f.checkReleases("v1 v0 v0 v0")
	})
}

func TestEveryKindSeesARelapseAtTheGateAfterAnOutageOfAnyLength(t *testing.T) {
	t.Parallel()
	for numPolls := 9; numPolls <= 11; numPolls++ { // a recheck gives up after 10 s
		t.Run(fmt.Sprint(numPolls), func(t *testing.T) {
			forEachKind(t, resumableKinds, func(f *fleet, rollOut rollOutFunc) {
				relapse := atGate("n2", func() {
					f.SetHealth("n1", service, api.HealthCritical)
					f.failPolls(numPolls)
				})

				rollOut(relapse).mustFail(consulexec.ErrHalted)

				f.checkReleases("v1 v0 v0 v0")
			})
		})
	}
}

func TestEveryKindHaltsIfTheCanaryOfAnEarlierCallTurnsUnhealthy(t *testing.T) {
	forEachHarm(t, resumableKinds, func(f *fleet, rollOut rollOutFunc, harmCanary func()) {
		rollOut(consulexec.WithNodes("n1")).mustSucceed()

		rollOut(consulexec.WithNodes("n2"), atGate("n2", harmCanary)).mustFail(consulexec.ErrHalted)

		f.checkReleases("v1 v0 v0 v0")
	})
}

func TestEveryKindHaltsIfTheCanaryDropsOutBetweenTwoCalls(t *testing.T) {
	t.Parallel()
	for name, absence := range absences {
		t.Run(name, func(t *testing.T) {
			forEachKind(t, resumableKinds, func(f *fleet, rollOut rollOutFunc) {
				rollOut(consulexec.WithNodeRegexp("n1")).mustSucceed()
				absence(f, "n1")

				rollOut(consulexec.WithNodeRegexp("n"), withoutDown).mustFail(consulexec.ErrHalted)

				f.checkReleases("v1 v0 v0 v0")
			})
		})
	}
}

func TestEveryKindDemandsTheInstancesOfANodeThatOnlyServed(t *testing.T) {
	forEachKind(t, allKinds, func(f *fleet, rollOut rollOutFunc) {
		f.register("n1", "web-a", "web-b", "web-c")
		f.SetHealth("n1", "web-c", api.HealthCritical)
		f.on("v1", registers("web-a"))

		rollOut().mustFail(consulexec.ErrHalted)

		f.checkReleases("v1 v0 v0 v0")
	})
}

func TestDeployDemandsEachOfManyInstances(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(_ *testing.T, f *fleet) {
		ids := strings.Split("abcdefghijklmnopqrstuvwxyz", "")
		f.register("n1", ids...)
		f.on("v1", registers(ids[1:]...))

		f.deploy("v1").mustFail(consulexec.ErrHalted)

		f.checkReleases("v1 v0")
	})
}

// The group knows only of the one instance that n1 had before it became suspect.
func TestDeployDemandsTheInstancesThatItsGateDeregistersOnASuspect(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(_ *testing.T, f *fleet) {
		f.on("v1", fails)
		f.deploy("v1").mustFail(consulexec.ErrHalted)
		f.register("n1", "web-a", "web-b")
		f.on("v2", registers("web-a"))

		f.deploy("v2", atGate("n1", func() { f.SetServices("n1") })).mustFail(consulexec.ErrHalted)

		f.checkReleases("v2 v0")
	})
}

func TestEveryKindDemandsTheInstancesOfANodeThatGoesLast(t *testing.T) {
	forEachKind(t, allKinds, func(f *fleet, rollOut rollOutFunc) {
		f.on("v1", registers("web-a"), "n2")

		last := rollOut(allAtOnce, withoutFloor, f.drainUntilFirstWait("n2"))

		last.mustFail().checkState("n2", consulexec.StateFailed)
	})
}

func TestEveryKindJudgesItsLastBatchBelowTheFailureLimit(t *testing.T) {
	forEachKind(t, allKinds, func(f *fleet, rollOut rollOutFunc) {
		f.on("v1", hangs, "n1")
		f.after(5*time.Second, func() { f.Reboot("n1") })
		f.on("v1", fails, "n2")
		f.on("v1", registers("web-a"), "n3")

		last := rollOut(allAtOnce, withoutFloor, consulexec.WithMaxFailures(4)).mustFail()

		last.checkState("n1", consulexec.StateLost)
		last.checkState("n3", consulexec.StateFailed)
		last.checkState("n4", consulexec.StateSucceeded)
	})
}

func TestEveryKindFailsIfABrokenNodeOnlyImprovesToAWarning(t *testing.T) {
	forEachKind(t, allKinds, func(f *fleet, rollOut rollOutFunc) {
		f.SetHealth("n1", service, api.HealthCritical)
		improve := atAck("n1", func() { f.SetHealth("n1", service, api.HealthWarning) })

		rollOut(improve).mustFail(consulexec.ErrHalted)

		f.checkReleases("v1 v0 v0 v0")
	})
}

func TestEveryKindFailsIfTheCanaryKeepsItsWarning(t *testing.T) {
	forEachKind(t, allKinds, func(f *fleet, rollOut rollOutFunc) {
		f.SetHealth("n1", service, api.HealthWarning)

		rollOut().mustFail(consulexec.ErrHalted)

		f.checkReleases("v1 v0 v0 v0")
	})
}

// The deadline is beyond the caller's context.
func TestEveryKindFailsEarlyIfTheCanaryCrashesInTheLastBatch(t *testing.T) {
	forEachKind(t, allKinds, func(f *fleet, rollOut rollOutFunc) {
		f.on("v1", takesOut(harms["critical"], "n1"), "n4")

		last := rollOut(allAtOnce, consulexec.WithHealthyDeadline(day))

		last.mustFail().checkState("n1", consulexec.StateFailed)
	})
}

// The deadline is beyond the caller's context, and web-b keeps serving.
func TestEveryKindFailsEarlyIfARepairedInstanceCrashes(t *testing.T) {
	forEachKind(t, resumableKinds, func(f *fleet, rollOut rollOutFunc) {
		crash := func() { f.SetHealth("n1", "web-a", api.HealthCritical) }
		crash()
		f.on("v1", repairs)
		onlyA := consulexec.WithServiceIDRegexp("web-a")

		last := rollOut(onlyA, consulexec.WithHealthyDeadline(day), atAck("n2", crash))

		last.mustFail(consulexec.ErrHalted)
		f.checkReleases("v1 v1 v0 v0")
	})
}

func TestLongMinimumTimeIsAppliedAsStrictlyAsAShortOne(t *testing.T) {
	t.Parallel()
	const minTime = 2 * time.Minute
	opts := options{consulexec.WithMinHealthyTime(minTime), consulexec.WithHealthyDeadline(time.Minute)}
	breakN1 := func(f *fleet, d time.Duration) {
		f.SetHealth("n1", service, api.HealthCritical)
		f.after(d, func() { f.SetHealth("n1", service, api.HealthPassing) })
	}

	runOnFleet(t, "a brief failure near its end is seen", 2, func(_ *testing.T, f *fleet) {
		flaps := testutil.AtFirstWait(func() {
			f.after(minTime-3*time.Second, func() { breakN1(f, 2*time.Second) })
		})

		f.deploy("v1", with(opts, flaps)...).mustFail(consulexec.ErrHalted)
		f.checkReleases("v1 v0")
	})

	runOnFleet(t, "a verified node may crash briefly", 2, func(_ *testing.T, f *fleet) {
		crashes := atAck("n2", func() { breakN1(f, 50*time.Second) })

		f.deploy("v1", with(opts, crashes)...).mustSucceed()
	})

	runOnFleet(t, "a batch that is held up needs a new answer", 2, func(_ *testing.T, f *fleet) {
		holdUp := atSecondBatch(func() {
			breakN1(f, minTime)
			time.Sleep(10 * time.Second)
		})

		f.deploy("v1", with(opts, holdUp)...).mustFail(consulexec.ErrHalted)
		f.checkReleases("v1 v0")
	})
}

func TestEveryKindGivesAVerifiedNodeUntilTheDeadlineToRegainAnInstance(t *testing.T) {
	forEachKind(t, resumableKinds, func(f *fleet, rollOut rollOutFunc) {
		losesInstance := atAck("n4", func() {
			f.register("n1", "web-a")
			f.after(healthyDeadline-time.Second, func() { f.register("n1", "web-a", "web-b") })
		})

		rollOut(allAtOnce, losesInstance).mustSucceed()
	})
}

func TestEveryKindHaltsIfAVerifiedNodeRecoversOnlyBriefly(t *testing.T) {
	forEachKind(t, ungatedKinds, func(f *fleet, rollOut rollOutFunc) {
		flaps := atGate("n2", func() {
			f.SetHealth("n1", service, api.HealthCritical)
			f.after(minHealthyTime/2, func() { f.SetHealth("n1", service, api.HealthPassing) })
			f.after(minHealthyTime+time.Second, func() { f.SetHealth("n1", service, api.HealthCritical) })
		})

		rollOut(flaps).mustFail(consulexec.ErrHalted)

		f.checkReleases("v1 v0 v0 v0")
	})
}

func TestEveryKindNoticesAReleaseThatRemovesTheChecks(t *testing.T) {
	forEachKind(t, allKinds, func(f *fleet, rollOut rollOutFunc) {
		f.on("v1", causes(testutil.WithoutChecks()))

		last := rollOut()

		if isRollback := last.ID() == "undo"; isRollback {
			last.mustSucceed().checkWarnings(hasNoCheck)
			return
		}
		last.mustFail(consulexec.ErrHalted).checkErrorSays("has lost its health check")
		if err := last.wait().Err(); strings.Contains(err.Error(), "removes instances") {
			f.t.Errorf("got the error %q, want no advice about instances", err)
		}
		f.checkReleases("v1 v0 v0 v0")
	})
}

// Health that cannot be read, or is out of date.

func TestEveryKindStartsNothingWithoutAFirstLookAtHealth(t *testing.T) {
	forEachKind(t, allKinds, func(f *fleet, rollOut rollOutFunc) {
		f.Fault(exectest.Fault{Match: healthReads, Times: 1, Do: exectest.Deny})

		rollOut().mustFail(consulexec.ErrPermissionDenied)

		f.checkReleases("v0 v0 v0 v0")
	})
}

func TestEveryKindFailsIfItsLastWaitCannotReadHealth(t *testing.T) {
	forEachKind(t, allKinds, func(f *fleet, rollOut rollOutFunc) {
		last := rollOut(allAtOnce, withoutFloor, atAck("n4", f.denyHealthReads))

		last.mustFail().checkState("n4", consulexec.StateUnverified)
	})
}

func TestEveryKindLeavesANodeThatGoesFirstOrLastUnverifiedWithoutItsWait(t *testing.T) {
	t.Parallel()
	for _, status := range []string{api.HealthCritical, api.HealthMaint} {
		t.Run(status, func(t *testing.T) {
			forEachKind(t, resumableKinds, func(f *fleet, rollOut rollOutFunc) {
				f.SetHealth("n2", service, status)
				returns := testutil.AtFirstWait(func() { f.SetHealth("n2", service, api.HealthPassing) })

				last := rollOut(allAtOnce, withoutFloor, returns, atAck("n2", f.denyHealthReads))

				last.mustFail().checkState("n2", consulexec.StateUnverified)
			})
		})
	}
}

func TestEveryKindBeginsTheMinimumTimeAgainAfterAnOutageBeyondTheDeadline(t *testing.T) {
	const minTime = 2 * healthyDeadline
	forEachKind(t, resumableKinds, func(f *fleet, rollOut rollOutFunc) {
		outageThenCrash := testutil.AtFirstWait(func() {
			f.after(healthyDeadline+time.Second, func() { f.failPolls(4) })
			f.after(minTime+4*time.Second, func() { f.SetHealth("n1", service, api.HealthCritical) })
		})

		rollOut(consulexec.WithMinHealthyTime(minTime), outageThenCrash).mustFail(consulexec.ErrHalted)

		f.checkReleases("v1 v0 v0 v0")
	})
}

func TestEveryKindDistrustsASlowFirstAnswer(t *testing.T) {
	forEachKind(t, allKinds, func(f *fleet, rollOut rollOutFunc) {
		answerLate := func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			answer := httptest.NewRecorder()
			next.ServeHTTP(answer, r)
			f.SetHealth("n4", service, api.HealthMaint)

			time.Sleep(4 * time.Second)
			maps.Copy(w.Header(), answer.Header())
			w.Write(answer.Body.Bytes())
		}
		f.Fault(exectest.Fault{Match: healthReads, Times: 1, Do: answerLate})

		rollOut(keepsThree).mustFail(haltedAtFloor...)

		f.checkReleases("v0 v0 v0 v0")
	})
}

func TestEveryKindLooksAtHealthAgainIfABatchIsHeldUp(t *testing.T) {
	t.Parallel()
	const delay = 10 * time.Second
	tests := map[string]struct {
		holdUp    func(*fleet)
		wantErrIs []error
	}{
		"by a callback": {
			holdUp:    func(*fleet) { time.Sleep(delay) },
			wantErrIs: []error{consulexec.ErrHalted},
		},
		"by the loss of the session": {
			holdUp:    (*fleet).destroySessions,
			wantErrIs: []error{consulexec.ErrHalted},
		},
		"and ends if it cannot": {
			holdUp: func(f *fleet) {
				f.denyHealthReads()
				time.Sleep(delay)
			},
		},
	}
	for name, test := range tests {
		t.Run(name, func(t *testing.T) {
			forEachKind(t, allKinds, func(f *fleet, rollOut rollOutFunc) {
				breakCanary := atSecondBatch(func() {
					f.SetHealth("n1", service, api.HealthCritical)
					test.holdUp(f)
				})

				rollOut(withoutFloor, breakCanary).mustFail(test.wantErrIs...)

				f.checkReleases("v1 v0 v0 v0")
			})
		})
	}
}

// The floor.

func TestEveryKindCountsNoFailedNodeForTheFloor(t *testing.T) {
	forEachKind(t, allKinds, func(f *fleet, rollOut rollOutFunc) {
		f.on("v1", fails)

		rollOut(allAtOnce, keepsHalf, consulexec.WithMaxFailures(4)).mustFail(haltedAtFloor...)

		f.checkReleases("v1 v1 v0 v0")
	})
}

func TestEveryKindCountsNoFailedNodeAsServing(t *testing.T) {
	forEachKind(t, allKinds, func(f *fleet, rollOut rollOutFunc) {
		f.SetHealth("n1", service, api.HealthWarning)
		f.SetHealth("n2", service, api.HealthWarning)

		rollOut(keepsThree, consulexec.WithMaxFailures(4)).mustFail(haltedAtFloor...)

		f.checkReleases("v1 v0 v0 v0")
	})
}

// All checks that the node still has are passing.
func TestEveryKindCountsNoNodeThatHasLostAnInstance(t *testing.T) {
	forEachKind(t, allKinds, func(f *fleet, rollOut rollOutFunc) {
		f.on("v1", registers("web-a"))

		rollOut(keepsThree, consulexec.WithMaxFailures(4)).mustFail(haltedAtFloor...)

		f.checkReleases("v1 v0 v0 v0")
	})
}

func TestEveryKindCountsNoNodeThatAnEarlierCallHasLost(t *testing.T) {
	forEachKind(t, resumableKinds, func(f *fleet, rollOut rollOutFunc) {
		f.on("v1", hangs, "n1")
		f.after(5*time.Second, func() { f.freeze("n1") })
		f.after(6*time.Second, func() { f.Reboot("n1") })
		opts := options{keepsThree, consulexec.WithMaxFailures(4), consulexec.WithRecovery(time.Second)}
		rollOut(with(opts, consulexec.WithNodes("n1"))...).mustFail().checkState("n1", consulexec.StateLost)
		f.register("n1", "web-a", "web-b")

		rollOut(with(opts, consulexec.WithNodes("n2"))...).mustFail(haltedAtFloor...)

		f.checkReleases("v1 v0 v0 v0")
	})
}

func TestEveryKindCountsNoExcludedNodeThatAnotherCallFailsMeanwhile(t *testing.T) {
	forEachKind(t, resumableKinds, func(f *fleet, rollOut rollOutFunc) {
		rollOut(consulexec.WithNodeRegexp("n1")).mustSucceed()
		all := options{consulexec.WithNodeRegexp("n"), keepsThree}
		failsN1 := atGate("n2", func() {
			f.register("n1", "web-a")
			rollOut(with(all, gate(0, nil))...).checkState("n1", consulexec.StateFailed)
		})

		rollOut(with(all, consulexec.WithoutNodes("n1"), failsN1)...).mustFail(haltedAtFloor...)

		f.checkReleases("v1 v0 v0 v0")
	})
}

func TestNodeThatRefusesTheJobDoesNotCountForTheFloor(t *testing.T) {
	t.Parallel()
	custom := nodeOptions{"n1": exectest.RefuseJobs("the disk is full")}
	withCustomFleet(t, 2, custom, func(_ *testing.T, f *fleet) {
		f.deploy("v1", consulexec.WithMaxFailures(2)).mustFail(haltedAtFloor...)

		f.checkReleases("v0 v0")
	})
}

// 60% of four nodes is three, but of three it is two.
func TestEveryKindKeepsAPercentageIfAVerifiedNodeLosesTheService(t *testing.T) {
	forEachKind(t, resumableKinds, func(f *fleet, rollOut rollOutFunc) {
		opts := options{consulexec.WithMinAvailable("60%"), consulexec.WithMaxFailures(4)}
		rollOut(with(opts, consulexec.WithNodes("n1"))...).mustSucceed()
		f.SetServices("n1")

		rollOut(with(opts, consulexec.WithNodes("n2"))...).mustFail(haltedAtFloor...)

		f.checkReleases("v1 v0 v0 v0")
	})
}

func TestEveryKindKeepsAPercentageIfAFailedNodeLosesTheService(t *testing.T) {
	forEachKind(t, resumableKinds, func(f *fleet, rollOut rollOutFunc) {
		f.on("v1", failsDeregistered)

		for range 2 {
			rollOut(consulexec.WithMinAvailable("60%"), consulexec.WithMaxFailures(4)).wait()

			f.checkReleases("v1 v0 v0 v0")
		}
	})
}

func TestDeployKeepsAPercentageIfALostNodeLosesTheService(t *testing.T) {
	t.Parallel()
	withFleet(t, 4, func(_ *testing.T, f *fleet) {
		opts := options{consulexec.WithMinAvailable("60%"), consulexec.WithMaxFailures(4)}
		f.on("v1", hangs, "n1")
		f.after(5*time.Second, func() { f.Reboot("n1") })
		f.deploy("v1", opts...).checkState("n1", consulexec.StateLost)
		f.SetServices("n1")

		f.deploy("v1", with(opts, consulexec.WithoutReplay())...).mustFail(haltedAtFloor...)

		f.checkReleases("v1 v0 v0 v0")
	})
}

func TestPlanExpectsTheNodeOfAnEarlierCallToRecover(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(t *testing.T, f *fleet) {
		f.cancelDeployAt("n1", "v1")
		f.SetHealth("n1", service, api.HealthCritical)

		_, err := f.plan("v1")

		must(t, err)
	})
}

func TestEveryKindChecksTheFloorAgainAfterTheGate(t *testing.T) {
	forEachKind(t, ungatedKinds, func(f *fleet, rollOut rollOutFunc) {
		rollOut(keepsThree, atGate("n1", func() { f.KillAgent("n4") })).mustFail(haltedAtFloor...)

		f.checkReleases("v0 v0 v0 v0")
	})
}

func TestEveryKindShrinksAnApprovedBatchToKeepTheFloor(t *testing.T) {
	t.Parallel()
	for _, floor := range []string{"2", "50%"} {
		t.Run(floor, func(t *testing.T) {
			forEachKind(t, ungatedKinds, func(f *fleet, rollOut rollOutFunc) {
				f.on("v1", fails)
				losesN4 := atGate("n1", func() { f.KillAgent("n4") })

				rollOut(allAtOnce, consulexec.WithMinAvailable(floor), losesN4).mustFail(consulexec.ErrHalted)

				f.checkReleases("v1 v0 v0 v0")
			})
		})
	}
}

func TestEveryKindProtectsANodeThatIsOnlyPartlyDrained(t *testing.T) {
	forEachKind(t, ungatedKinds, func(f *fleet, rollOut rollOutFunc) {
		drainsOneInstance := atGate("n1", func() {
			f.SetHealth("n1", "web-a", api.HealthMaint)
			f.KillAgent("n4")
		})

		rollOut(keepsThree, drainsOneInstance).mustFail(haltedAtFloor...)

		f.checkReleases("v0 v0 v0 v0")
	})
}

func TestEveryKindProtectsNodesThatOnlyServe(t *testing.T) {
	forEachKind(t, allKinds, func(f *fleet, rollOut rollOutFunc) {
		f.SetHealth("n1", service, api.HealthWarning)
		f.SetHealth("n4", service, api.HealthMaint)

		rollOut(keepsThree).mustFail(haltedAtFloor...)

		f.checkReleases("v0 v0 v0 v0")
	})
}

func TestEveryKindProtectsANodeThatLeavesMaintenanceWithAWarning(t *testing.T) {
	forEachKind(t, allKinds, func(f *fleet, rollOut rollOutFunc) {
		f.SetHealth("n4", service, api.HealthMaint)
		onlyN4Serves := atAck("n1", func() {
			f.SetHealth("n3", service, api.HealthMaint)
			f.SetHealth("n4", service, api.HealthWarning)
		})
		f.on("v1", fails)

		rollOut(allAtOnce, consulexec.WithMaxFailures(4), onlyN4Serves).mustFail(haltedAtFloor...)

		f.checkReleases("v1 v1 v0 v0")
	})
}

func TestEveryKindWaitsForTheFloorAfterAFailure(t *testing.T) {
	forEachKind(t, resumableKinds, func(f *fleet, rollOut rollOutFunc) {
		f.on("v1", fails, "n1")
		f.SetHealth("n4", service, api.HealthMaint)
		f.after(healthyDeadline/2, func() { f.SetHealth("n4", service, api.HealthPassing) })

		rollOut(keepsHalf, consulexec.WithMaxFailures(2)).mustFail()

		f.checkReleases("v1 v1 v1 v1")
	})
}

func TestEveryKindHaltsIfTheCanaryBreaksJustAsTheFloorRecovers(t *testing.T) {
	forEachKind(t, resumableKinds, func(f *fleet, rollOut rollOutFunc) {
		swap := testutil.AtFirstWait(func() {
			f.SetHealth("n4", service, api.HealthMaint)
			f.after(minHealthyTime+healthyDeadline/2, func() {
				f.register("n1", "web-a")
				f.SetHealth("n4", service, api.HealthPassing)
			})
		})

		rollOut(keepsThree, swap).mustFail(consulexec.ErrHalted)

		f.checkReleases("v1 v0 v0 v0")
	})
}

func TestEveryKindHasAFloorByDefault(t *testing.T) {
	inNamedGroup := rolloutKind{name: "in a named group", id: "deploy", options: options{inGroupOfService}}
	forEachKind(t, append(slices.Clone(allKinds), inNamedGroup), func(f *fleet, rollOut rollOutFunc) {
		f.on("v1", fails)

		rollOut(allAtOnce, consulexec.WithMaxFailures(4)).mustFail(haltedAtFloor...)

		f.checkReleases("v1 v1 v1 v0")
	})
}

func TestEveryKindCountsTerminatedMachinesForAPercentage(t *testing.T) {
	forEachKind(t, allKinds, func(f *fleet, rollOut rollOutFunc) {
		f.KillAgent("n3")
		f.KillAgent("n4")

		rollOut(keepsHalf).mustFail(haltedAtFloor...)

		f.checkReleases("v0 v0 v0 v0")
	})
}

func TestEveryKindKeepsAFloorThatIsLargerThanTheService(t *testing.T) {
	forEachKind(t, allKinds, func(f *fleet, rollOut rollOutFunc) {
		rollOut(consulexec.WithMinAvailable("5")).mustFail(haltedAtFloor...)

		f.checkReleases("v0 v0 v0 v0")
	})
}

func TestEveryKindKeepsTheFloorIfFewerNodesAreUp(t *testing.T) {
	forEachKind(t, allKinds, func(f *fleet, rollOut rollOutFunc) {
		f.on("v1", takesOut(absences["crashed"], "n2", "n3"))

		rollOut(keepsThree).mustFail(haltedAtFloor...)

		f.checkReleases("v1 v0 v0 v0")
	})
}

func TestEveryKindWaitsForTheFloorAfterItsFirstBatch(t *testing.T) {
	forEachKind(t, allKinds, func(f *fleet, rollOut rollOutFunc) {
		drainsBriefly := testutil.AtFirstWait(func() {
			f.SetHealth("n4", service, api.HealthMaint)
			f.after(minHealthyTime+healthyDeadline/2, func() {
				f.checkReleases("v1 v0 v0 v0")
				f.SetHealth("n4", service, api.HealthPassing)
			})
		})

		rollOut(keepsThree, drainsBriefly).mustSucceed()

		f.checkReleases("v1 v1 v1 v1")
	})
}
