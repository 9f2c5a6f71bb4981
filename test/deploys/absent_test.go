package deploys

import (
	"context"
	"errors"
	"net/http"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

// This file tests what a deploy with WithoutDown says and does about nodes that are away, or come late.

const tooFewUp = "too few nodes of web are up"

// absences are the ways in which a node can drop out of a deploy.
var absences = map[string]func(f *fleet, node string){
	"crashed":      func(f *fleet, node string) { f.KillAgent(node) },
	"gone":         func(f *fleet, node string) { f.Leave(node) },
	"maintenance":  func(f *fleet, node string) { f.SetHealth(node, "", api.HealthMaint) },
	"drained":      func(f *fleet, node string) { f.SetHealth(node, service, api.HealthMaint) },
	"deregistered": func(f *fleet, node string) { f.SetServices(node) },
}

// takesOut returns a script that succeeds, and makes other nodes drop out, as a migration can.
func takesOut(absence func(*fleet, string), others ...string) script {
	return func(_ context.Context, f *fleet, _ string) int {
		for _, name := range others {
			absence(f, name)
		}
		return 0
	}
}

func TestDeploySucceedsWhileEnoughNodesAreUpForTheFloor(t *testing.T) {
	t.Parallel()
	for name, absence := range absences {
		runOnFleet(t, name, 4, func(_ *testing.T, f *fleet) {
			f.on("v1", takesOut(absence, "n3", "n4"), "n2")

			f.deploy("v1", oneByOne, keepsHalf, withoutDown).mustSucceed().checkWarnings("n3", "n4")

			f.checkReleases("v1 v1 v0 v0")
		})
	}
}

func TestCanaryAloneIsNoSuccess(t *testing.T) {
	t.Parallel()
	for name, absence := range absences {
		runOnFleet(t, name, 4, func(t *testing.T, f *fleet) {
			f.on("v1", takesOut(absence, "n2", "n3", "n4"))

			for range 3 { // a rerun must not forget the others
				deploy := f.deploy("v1", keepsHalf, withoutDown).mustFail()

				deploy.checkWarnings(tooFewUp)
				deploy.checkState("n4", consulexec.StateDown)
				if got := f.status("deploy-v1").State; got != consulexec.RunIncomplete {
					t.Errorf("the run is %q, want it to be incomplete", got)
				}
			}
			f.checkReleases("v1 v0 v0 v0")
		})
	}
}

func TestWithoutDownEndsAtAnyFloor(t *testing.T) {
	t.Parallel()
	tests := map[string]struct {
		id      string
		options options
	}{
		"without an ID":        {},
		"with a gate":          {id: "deploy", options: options{gate(0, nil)}},
		"with only some nodes": {id: "deploy", options: options{consulexec.WithNodes("n1", "n2")}},
	}
	for name, test := range tests {
		runOnFleet(t, name, 3, func(_ *testing.T, f *fleet) {
			f.on("v1", takesOut(absences["crashed"], "n2", "n3"))
			opts := with(rollout, withoutDown, consulexec.WithMinAvailable("2"))

			deploy := f.start(test.id, "v1", with(opts, test.options...)...)

			deploy.mustFail().checkState("n2", consulexec.StateDown)
			f.checkReleases("v1 v0 v0")
		})
	}
}

// The second call has begun no batch yet, and does not select n3.
func TestWithoutDownEndsAtTheFloorInALaterCall(t *testing.T) {
	t.Parallel()
	for name, absence := range absences {
		runOnFleet(t, name, 3, func(_ *testing.T, f *fleet) {
			f.deploy("v1", keepsHalf, withoutDown, consulexec.WithNodes("n1")).mustSucceed()
			othersDropOut := testutil.AtFirstWait(func() {
				absence(f, "n2")
				absence(f, "n3")
			})

			later := f.deploy("v1", keepsHalf, withoutDown, consulexec.WithNodes("n1", "n2"), othersDropOut)

			later.mustFail().checkState("n2", consulexec.StateDown)
			f.checkReleases("v1 v0 v0")
		})
	}
}

func TestUnhealthyNodeThatIsNotSelectedCountsAsUp(t *testing.T) {
	t.Parallel()
	withFleet(t, 3, func(_ *testing.T, f *fleet) {
		f.SetHealth("n1", service, api.HealthCritical)
		f.SetHealth("n2", service, api.HealthCritical)
		f.KillAgent("n3")
		f.on("v1", repairs)

		f.deploy("v1", keepsHalf, withoutDown, consulexec.WithNodes("n1", "n3")).mustSucceed()

		f.checkReleases("v1 v0 v0")
	})
}

func TestOnlyInstancesThatCountMakeANodeIneligible(t *testing.T) {
	t.Parallel()
	onlyWeb := options{consulexec.WithService(service), consulexec.WithServiceIDRegexp("web")}

	runs := map[string]options{"a deploy": waitsForHealth, "WithMaxNodes": {consulexec.WithMaxNodes(2)}}
	for name, opts := range runs {
		runOnFleet(t, name+" ignores maintenance of another", 2, func(_ *testing.T, f *fleet) {
			f.register("n2", "web-a", "admin")
			f.SetHealth("n2", "admin", api.HealthMaint)

			f.start("deploy", "v1", with(onlyWeb, opts...)...).mustSucceed()

			f.checkReleases("v1 v1")
		})
	}

	runOnFleet(t, "another does not stand in", 2, func(_ *testing.T, f *fleet) {
		opts := with(onlyWeb, atAck("n1", func() { f.register("n2", "admin") }))

		deploy := f.start("deploy", "v1", with(waitsForHealth, opts...)...)

		deploy.mustFail().checkState("n2", consulexec.StateDown)
		f.checkReleases("v1 v0")
	})
}

func TestNodeThatDropsOutJustAfterItsSelectionIsDown(t *testing.T) {
	t.Parallel()
	readsHealth := func(r *http.Request, _ string) bool { return r.URL.Path == "/v1/health/service/"+service }
	withFleet(t, 4, func(_ *testing.T, f *fleet) {
		c := f.newCaller()
		c.before(readsHealth, func() {
			f.SetServices("n1")
			f.Leave("n2")
		})

		deploy := c.deploy("v1").mustFail()

		deploy.checkIneligible("n1", true)
		deploy.checkIneligible("n2", false)
		f.checkReleases("v0 v0 v1 v1")
	})
}

func (c *call) checkIneligible(name string, want bool) {
	c.t.Helper()
	node, _ := c.wait().Node(name)
	if got := errors.Is(node.Err, consulexec.ErrIneligible); got != want {
		c.t.Errorf("%s has the error %v; matches ErrIneligible = %v, want %v", name, node.Err, got, want)
	}
}

func TestLaterCallWarnsOnceOfANamedNodeThatHasLostTheService(t *testing.T) {
	t.Parallel()
	withFleet(t, 3, func(_ *testing.T, f *fleet) {
		opts := options{consulexec.WithNodes(f.names...), withoutDown}
		f.cancelDeployAt("n1", "v1", opts...)
		f.SetServices("n3")

		f.deploy("v1", opts...).mustSucceed().checkWarnings("n3")
	})
}

func TestWithoutDownDoesNotEndAtTheFloorInARollback(t *testing.T) {
	t.Parallel()
	withFleet(t, 3, func(_ *testing.T, f *fleet) {
		f.failOnSecondNode()
		f.on("v0", takesOut(absences["crashed"], "n1", "n3"))

		f.rollBack("v1", keepsHalf, withoutDown).mustSucceed().checkWarnings("n1")

		f.checkReleases("v1 v0 v0")
	})
}

func TestWithoutDownDoesNotExcuseAMistypedName(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(_ *testing.T, f *fleet) {
		f.deploy("v1", withoutDown, consulexec.WithNodes("n1", "m2")).mustFail().
			checkState("m2", consulexec.StateDown)
	})
}

func TestResumedRunWarnsOnceOfANodeThatHasLeft(t *testing.T) {
	t.Parallel()
	byName := consulexec.WithNodes("n1", "n2", "n3")
	tests := map[string]options{
		"by service":         {consulexec.WithService(service)},
		"by name":            {byName},
		"by name in a group": {byName, inGroupOfService},
	}
	for name, selection := range tests {
		runOnFleet(t, name, 3, func(_ *testing.T, f *fleet) {
			opts := with(selection, oneByOne, withoutDown)
			f.on("v1", fails, "n1")
			f.start("deploy-v1", "v1", opts...).mustFail(consulexec.ErrHalted)
			f.Leave("n3")

			f.start("deploy-v1", "v1", with(opts, consulexec.WithMaxFailures(2))...).checkWarnings("n3")
		})
	}
}

func TestNamedNodeWithoutTheServiceIsDownEvenIfItIsTheOnlyOne(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(_ *testing.T, f *fleet) {
		f.SetServices("n1")

		f.deploy("v1", consulexec.WithNodes("n1")).checkState("n1", consulexec.StateDown)
	})
}

func TestNodeThatIsLeftOutDoesNotMakeABatchGrow(t *testing.T) {
	t.Parallel()
	withFleet(t, 5, func(_ *testing.T, f *fleet) {
		f.KillAgent("n5")
		f.on("v1", fails)

		f.deploy("v1", consulexec.WithBatches("25%"), withoutDown).mustFail(consulexec.ErrHalted)

		f.checkReleases("v1 v0 v0 v0 v0")
	})
}

// A rollout halts if its first ten nodes are silent.
func TestNodesThatAreDownDoNotCountAsSilent(t *testing.T) {
	t.Parallel()
	withFleet(t, 11, func(_ *testing.T, f *fleet) {
		f.freeze("n1")
		for _, name := range f.names[2:] {
			f.KillAgent(name)
		}

		f.deploy("v1").mustFail().checkState("n2", consulexec.StateSucceeded)
	})
}

// The floor lets a batch take all nodes that are out of service, and no poll follows their offer.
func TestCanaryAloneIsNoSuccessIfTheOthersDieAsTheirBatchBegins(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"crashed", "gone"} {
		runOnFleet(t, name, 4, func(_ *testing.T, f *fleet) {
			breakService := func(f *fleet, node string) { f.SetHealth(node, service, api.HealthCritical) }
			f.on("v1", takesOut(breakService, "n2", "n3", "n4"))
			othersDie := testutil.OnBatch(func(number int, nodes []string) {
				for _, node := range nodes {
					if number > 1 {
						absences[name](f, node)
					}
				}
			})

			deploy := f.deploy("v1", keepsHalf, withoutDown, othersDie)

			deploy.mustFail().checkState("n4", consulexec.StateDown)
			f.checkReleases("v1 v0 v0 v0")
		})
	}
}

// A node that was left out still has the old release when it returns.
func TestCanaryAloneIsNoSuccessIfANodeReturnsWhileTheOthersDie(t *testing.T) {
	t.Parallel()
	withFleet(t, 4, func(_ *testing.T, f *fleet) {
		f.KillAgent("n2")
		othersDie := testutil.OnBatch(func(number int, nodes []string) {
			if number == 2 {
				f.StartAgent("n2")
				f.register("n2", service)
			}
			for _, node := range nodes {
				if number > 1 {
					f.KillAgent(node)
				}
			}
		})

		deploy := f.deploy("v1", keepsHalf, withoutDown, othersDie)

		deploy.mustFail().checkState("n4", consulexec.StateDown)
		f.checkReleases("v1 v0 v0 v0")
	})
}

func TestNodesThatACancelledCallWasDrainingCountAsUp(t *testing.T) {
	t.Parallel()
	withFleet(t, 6, func(_ *testing.T, f *fleet) {
		f.on("v1", func(ctx context.Context, f *fleet, node string) int {
			f.SetHealth(node, service, api.HealthMaint)
			sleep(ctx, 20*time.Second)
			f.SetHealth(node, service, api.HealthPassing)
			return 0
		})
		f.cancelDeployAt("n2", "v1", keepsHalf, withoutDown)
		time.Sleep(2 * time.Second) // the scripts have begun to drain
		f.after(5*time.Second, func() { f.KillAgent("n6") })

		f.deploy("v1", keepsHalf, withoutDown).mustSucceed()

		f.checkReleases("v1 v1 v1 v1 v1 v0")
	})
}

func TestDefaultFloorAcceptsACanaryAlone(t *testing.T) {
	t.Parallel()
	withFleet(t, 3, func(_ *testing.T, f *fleet) {
		f.on("v1", takesOut(absences["crashed"], "n2", "n3"))

		f.deploy("v1", withoutDown).mustSucceed().checkWarnings("n2", "n3")
	})
}

func TestRepairOfADeadFleetCountsTheNodesThatAreUp(t *testing.T) {
	t.Parallel()
	breakAll := func(f *fleet) {
		for _, name := range f.names {
			f.SetHealth(name, service, api.HealthCritical)
		}
		f.on("v1", registers(service))
	}

	runOnFleet(t, "enough", 4, func(_ *testing.T, f *fleet) {
		breakAll(f)
		f.KillAgent("n4")

		f.deploy("v1", keepsHalf, withoutDown).mustSucceed().checkWarnings("n4")
	})

	runOnFleet(t, "too few", 4, func(t *testing.T, f *fleet) {
		breakAll(f)
		for _, name := range f.names[1:] {
			f.KillAgent(name)
		}

		plan, err := f.plan("v1", keepsHalf, withoutDown)
		must(t, err)
		if len(plan.Down) != 3 {
			t.Errorf("the plan has %d nodes as down, want 3", len(plan.Down))
		}

		f.deploy("v1", keepsHalf, withoutDown).mustFail().checkWarnings(tooFewUp)
		f.checkReleases("v1 v0 v0 v0")
	})
}

func TestDeployNamesANodeThatComesTooLate(t *testing.T) {
	t.Parallel()
	const isLate = "has not run on n3, where web has appeared"
	tests := map[string]struct {
		absence      string
		options      options
		wantWarnings []string
	}{
		"it joins":            {absence: "gone", wantWarnings: []string{isLate}},
		"it gets the service": {absence: "deregistered", wantWarnings: []string{isLate}},
		"it is named already": {absence: "crashed", wantWarnings: []string{"n3 is down"}},
		"it does not match":   {absence: "gone", options: options{consulexec.WithNodeRegexp("n[12]")}},
		"it is excluded":      {absence: "deregistered", options: options{consulexec.WithoutNodes("n3")}},
	}
	for name, test := range tests {
		runOnFleet(t, name, 3, func(_ *testing.T, f *fleet) {
			absences[test.absence](f, "n3")
			comesInLastBatch := atAck("n2", func() {
				f.StartAgent("n3")
				f.register("n3", service)
			})

			deploy := f.deploy("v1", with(test.options, withoutDown, comesInLastBatch)...)

			deploy.mustSucceed().checkWarnings(test.wantWarnings...)
			f.checkReleases("v1 v1 v0")
		})
	}
}

func TestLateNodeIsNamedWithoutAnID(t *testing.T) {
	t.Parallel()
	withFleet(t, 3, func(_ *testing.T, f *fleet) {
		f.SetServices("n3")
		opts := with(rollout, atAck("n1", func() { f.register("n3", service) }))

		f.start("", "v1", opts...).mustSucceed().checkWarnings("n3, where web has appeared")

		f.checkReleases("v1 v1 v0")
	})
}

func TestAllLateNodesAreNamed(t *testing.T) {
	t.Parallel()
	withFleet(t, 12, func(_ *testing.T, f *fleet) {
		late := []string{"n10", "n12", "n3", "n5", "n7"}
		for _, name := range late {
			f.SetServices(name)
		}
		arrive := atAck("n1", func() {
			for _, name := range late {
				f.register(name, service)
			}
		})

		f.deploy("v1", arrive).mustSucceed().checkWarnings("has not run on n10, n12, n3, n5, n7")
	})
}

func TestRolloutWithoutAServiceContinuesIfALaterNodeLeaves(t *testing.T) {
	t.Parallel()
	withFleet(t, 3, func(_ *testing.T, f *fleet) {
		leaves := atAck("n1", func() { f.Leave("n2") })

		f.start("", "v1", with(waitsForHealth, consulexec.WithoutServers(), leaves)...).mustFail()

		f.checkReleases("v1 v0 v1")
	})
}

func TestLateNodeIsNamedWhileItsServiceIsStarting(t *testing.T) {
	t.Parallel()
	withFleet(t, 3, func(_ *testing.T, f *fleet) {
		f.SetServices("n3")
		starts := atAck("n1", func() {
			f.register("n3", service)
			f.SetHealth("n3", service, api.HealthCritical)
		})

		deploy := f.deploy("v1", starts, consulexec.WithFilter("Node != x"), consulexec.WithTagRegexp("live"),
			consulexec.WithServiceIDRegexp("web"), consulexec.WithoutServers(), gate(0, nil))

		deploy.mustSucceed().checkWarnings("n3, where web has appeared")
		f.checkReleases("v1 v1 v0")
	})
}

func TestRolloutWithoutAServiceHaltsIfAVerifiedNodeDropsOut(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"crashed", "gone", "maintenance"} {
		runOnFleet(t, name, 3, func(_ *testing.T, f *fleet) {
			f.on("v1", takesOut(absences[name], "n1"), "n2")
			opts := with(waitsForHealth, oneByOne, withoutDown, consulexec.WithoutServers())

			f.start("", "v1", opts...).mustFail(consulexec.ErrHalted)

			f.checkReleases("v1 v1 v0")
		})
	}
}

func TestLateNodeIsNamedEvenIfTheCatalogFails(t *testing.T) {
	t.Parallel()
	withFleet(t, 3, func(_ *testing.T, f *fleet) {
		f.SetServices("n3")
		comesInLastBatch := atAck("n2", func() {
			f.register("n3", service)
			f.Fault(exectest.Fault{Match: exectest.Path(http.MethodGet, "/v1/catalog/"), Do: exectest.Deny})
		})

		f.deploy("v1", comesInLastBatch).mustSucceed().checkWarnings("n3, where web has appeared")
	})
}

// Each machine passes its own wait, and drops out in the next one.
func TestWithoutDownDoesNotExcuseAReleaseThatTakesOutItsMachines(t *testing.T) {
	t.Parallel()
	for name, absence := range absences {
		runOnFleet(t, name, 4, func(_ *testing.T, f *fleet) {
			f.on("v1", func(_ context.Context, f *fleet, node string) int {
				f.after(minHealthyTime+2*time.Second, func() { absence(f, node) })
				return 0
			})

			deploy := f.deploy("v1", oneByOne, withoutDown)

			deploy.mustFail(consulexec.ErrHalted).checkState("n1", consulexec.StateFailed)
			f.checkReleases("v1 v1 v0 v0")
		})
	}
}
