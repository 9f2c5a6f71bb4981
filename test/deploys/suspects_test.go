package deploys

import (
	"cmp"
	"context"
	"errors"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
)

// This file tests the nodes on which the last run to start them has not succeeded.

func TestSuspectGoesFirst(t *testing.T) {
	t.Parallel()
	tests := map[string]script{
		"healthy":             fails,
		"in maintenance":      failsDrained,
		"without the service": failsDeregistered,
	}
	for name, test := range tests {
		runOnFleet(t, name, 3, func(_ *testing.T, f *fleet) {
			f.on("v1", test, "n3")
			f.deploy("v1", oneByOne).mustFail()

			f.on("v2", registers(service))
			f.deploy("v2").mustSucceed().checkFirstBatch("n3")
			f.checkReleases("v2 v2 v2")

			f.deploy("v3").mustSucceed().checkFirstBatch("n1")
		})
	}
}

func TestSuspectGoesFirstWhateverTheOptions(t *testing.T) {
	t.Parallel()
	opts := with(manyOptions, gate(0, nil))
	tests := map[string]func(*fleet) *call{
		"next deploy": func(f *fleet) *call { return f.deploy("v2", opts...) },
		"rollback":    func(f *fleet) *call { return f.rollBack("v1", opts...) },
	}
	for name, test := range tests {
		runOnFleet(t, name, 4, func(_ *testing.T, f *fleet) {
			f.cancelDeployAt("n2", "v1", oneByOne)

			test(f).mustSucceed().checkFirstBatch("n2")
		})
	}
}

func TestSuspectGoesFirstWithoutAWaitForHealth(t *testing.T) {
	t.Parallel()
	tests := map[string]consulexec.Option{
		"of a service":      consulexec.WithService(service),
		"without a service": consulexec.WithNodeRegexp("^n"),
	}
	for name, selection := range tests {
		runOnFleet(t, name, 2, func(_ *testing.T, f *fleet) {
			opts := options{selection, consulexec.WithDeployGroup("shop")}
			onOneNode := with(opts, consulexec.WithMaxNodes(1))
			f.on("v1", fails, "n2")
			f.start("deploy-v1", "v1", opts...).mustFail()

			f.SetHealth("n2", "", api.HealthMaint)
			f.start("deploy-v2", "v2", onOneNode...).mustSucceed()
			f.checkReleases("v2 v1")

			f.SetHealth("n2", "", api.HealthPassing)
			f.start("deploy-v3", "v3", onOneNode...).mustSucceed()
			f.checkReleases("v2 v3")
		})
	}
}

func TestMaintenanceOfTheWholeNodeProtectsASuspect(t *testing.T) {
	t.Parallel()
	const leavesOut = "n3 is in maintenance"
	tests := map[string]script{
		"healthy":             fails,
		"drained":             failsDrained,
		"without the service": failsDeregistered,
	}
	for name, test := range tests {
		runOnFleet(t, name, 3, func(_ *testing.T, f *fleet) {
			f.on("v1", test, "n3")
			f.deploy("v1", oneByOne).mustFail()
			f.SetHealth("n3", "", api.HealthMaint)

			f.rollBack("v1").mustFail().checkState("n3", consulexec.StateDown)
			f.checkReleases("v0 v0 v1")
			f.deploy("v2", withoutDown).mustSucceed().checkWarnings("has not succeeded", leavesOut)
			f.deploy("v3", withoutDown).mustSucceed().checkWarnings(leavesOut)
			f.checkReleases("v3 v3 v1")

			f.SetHealth("n3", "", api.HealthPassing)
			f.on("v4", registers(service))
			f.deploy("v4", withoutDown).mustSucceed().checkFirstBatch("n3")
		})
	}
}

// The node has never had a passing instance, so it cannot fail for having lost one.
func TestSuspectThatStaysDrainedFails(t *testing.T) {
	t.Parallel()
	withFleet(t, 3, func(_ *testing.T, f *fleet) {
		f.SetHealth("n1", service, api.HealthWarning)
		f.on("v1", failsDrained)
		f.deploy("v1").mustFail(consulexec.ErrHalted)

		f.deploy("v2").mustFail(consulexec.ErrHalted)

		f.checkReleases("v2 v0 v0")
	})
}

func TestSuspectThatEntersMaintenanceBeforeItsTurnIsLeftAlone(t *testing.T) {
	t.Parallel()
	withFleet(t, 4, func(_ *testing.T, f *fleet) {
		f.on("v1", fails, "n2", "n3")
		f.deploy("v1").mustFail(consulexec.ErrHalted)
		takeOut := atAck("n2", func() { f.SetHealth("n3", "", api.HealthMaint) })

		f.deploy("v2", withoutDown, takeOut).mustSucceed().checkWarnings(cutsShort, "n3 is in maintenance")

		f.checkReleases("v2 v2 v1 v2")
	})
}

func TestRollbackSparesASuspectThatEntersMaintenanceBeforeItsTurn(t *testing.T) {
	t.Parallel()
	withFleet(t, 4, func(_ *testing.T, f *fleet) {
		f.on("v1", fails, "n2", "n3")
		f.deploy("v1").mustFail(consulexec.ErrHalted)

		f.rollBack("v1", atAck("n2", func() { f.SetHealth("n3", "", api.HealthMaint) })).mustFail()

		f.checkReleases("v0 v0 v1 v0")
	})
}

func TestNodeIsStillSuspectAfterItsMaintenance(t *testing.T) {
	t.Parallel()
	for name, fail := range map[string]script{"drained": failsDrained, "deregistered": failsDeregistered} {
		runOnFleet(t, name, 3, func(_ *testing.T, f *fleet) {
			f.register("n1", "web-a", "web-b")
			f.on("v1", fail)
			f.deploy("v1").mustFail(consulexec.ErrHalted)
			f.SetHealth("n1", "", api.HealthMaint)
			returns := atAck("n3", func() { f.SetHealth("n1", "", api.HealthPassing) })
			f.on("v2", registers("web-a"))

			f.deploy("v2", returns).mustFail().checkState("n1", consulexec.StateFailed)

			f.checkReleases("v2 v2 v2")
		})
	}
}

func (c *call) checkFirstBatch(want string) {
	c.t.Helper()
	c.wait()
	if len(c.batches) == 0 || c.batches[0] != want {
		c.t.Errorf("%s has the batches %q, want %q first", c.ID(), c.batches, want)
	}
}

func TestUnverifiedNodeIsSuspect(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(_ *testing.T, f *fleet) {
		f.cancelDeployAt("n2", "v1")

		f.deploy("v2").mustSucceed().checkBatches("n2 | n1")
	})
}

func TestNodeStaysSuspectUntilARunStartsIt(t *testing.T) {
	t.Parallel()
	withFleet(t, 3, func(_ *testing.T, f *fleet) {
		f.on("v1", fails, "n3")
		f.deploy("v1", oneByOne).mustFail()
		f.deploy("v2", consulexec.WithNodes("n1")).mustSucceed()

		f.deploy("v3").mustSucceed().checkFirstBatch("n3")
	})
}

func TestExcludedNodeIsSuspectIfCatchingUpFails(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(_ *testing.T, f *fleet) {
		f.on("v1", fails, "n2")
		f.deploy("v1", consulexec.WithoutNodes("n2")).mustSucceed()
		f.deploy("v1", consulexec.WithNodes("n2")).mustFail()

		f.deploy("v2").mustSucceed().checkFirstBatch("n2")
	})
}

func TestSuspectOfAnotherServiceHasNoPrecedence(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(_ *testing.T, f *fleet) {
		ofAPI := f.addAPI()
		f.on("v1", fails, "n2")
		f.deploy("v1", oneByOne).mustFail()

		next := f.start("api", "v2", with(ofAPI, consulexec.WithDeployGroup(service))...)

		next.mustSucceed().checkBatches("n1 | n2")
	})
}

func TestRefusingTheJobIsNoStart(t *testing.T) {
	t.Parallel()
	custom := nodeOptions{"n3": exectest.RefuseJobs("the disk is full")}
	withCustomFleet(t, 3, custom, func(_ *testing.T, f *fleet) {
		f.deploy("v1", oneByOne).mustFail()

		f.deploy("v2").mustFail().checkFirstBatch("n1")

		f.rollBack("v2").mustSucceed().checkWarnings()
		f.checkReleases("v0 v0 v0")
	})
}

func TestNextDeploySparesTheLastWorkingNode(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(_ *testing.T, f *fleet) {
		// The service does not come back on n2, and its check has yet to notice that.
		f.on("v1", fails, "n2")
		f.deploy("v1").mustFail()
		f.after(minHealthyTime/2, func() { f.SetHealth("n2", service, api.HealthCritical) })

		f.deploy("v2").mustFail(consulexec.ErrHalted)

		f.checkReleases("v1 v2")
	})
}

// The script fails on n3, whose check has yet to notice that. n2 has succeeded in the same batch, and serves.
func TestFailedNodeGoesBeforeAnUnverifiedOne(t *testing.T) {
	t.Parallel()
	tests := map[string]func(*fleet) *call{
		"rollback":    func(f *fleet) *call { return f.rollBack("v1") },
		"next deploy": func(f *fleet) *call { return f.deploy("v2") },
	}
	for name, test := range tests {
		runOnFleet(t, name, 4, func(_ *testing.T, f *fleet) {
			f.on("v1", fails, "n3")
			f.deploy("v1").mustFail(consulexec.ErrHalted).checkState("n2", consulexec.StateUnverified)

			test(f).mustSucceed().checkFirstBatch("n3")
		})
	}
}

func TestSuspectThatDoesNotRespondDoesNotCountForTheFloor(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(_ *testing.T, f *fleet) {
		f.on("v1", fails, "n2")
		f.deploy("v1").mustFail()
		f.freeze("n2")

		f.deploy("v2").mustFail(consulexec.ErrHalted, consulexec.ErrMinAvailable)

		f.checkReleases("v1 v1")
	})
}

func TestSilentNodeThatIsNoSuspectCountsForTheFloor(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(_ *testing.T, f *fleet) {
		f.freeze("n1")

		f.deploy("v1").mustFail()

		f.checkReleases("v0 v1")
	})
}

func TestFloorOfARollbackDoesNotRelyOnASuspect(t *testing.T) {
	t.Parallel()
	runOnFleet(t, "it does not respond", 2, func(_ *testing.T, f *fleet) {
		f.on("v1", fails, "n2")
		f.deploy("v1").mustFail()
		f.freeze("n2")

		f.rollBack("v1").mustFail(haltedAtFloor...)

		f.checkReleases("v1 v1")
	})

	runOnFleet(t, "its command is still running", 2, func(_ *testing.T, f *fleet) {
		f.on("v1", hangs, "n2")
		f.cancelDeployAt("n2", "v1")

		f.rollBack("v1", consulexec.WithoutNodes("n2")).mustFail(haltedAtFloor...)

		f.checkReleases("v1 v1")
	})

	runOnFleet(t, "it would lower a percentage", 3, func(_ *testing.T, f *fleet) {
		f.on("v1", failsDeregistered, "n2")
		f.deploy("v1", oneByOne).mustFail(consulexec.ErrHalted)

		f.rollBack("v1", keepsHalf, consulexec.WithNodes("n1")).mustFail(haltedAtFloor...)

		f.checkReleases("v1 v1 v0")
	})
}

func TestFloorProtectsASuspectThatIsTheLastNodeServing(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(_ *testing.T, f *fleet) {
		f.on("v1", fails)
		f.deploy("v1").mustFail(consulexec.ErrHalted)
		f.SetHealth("n2", service, api.HealthCritical)

		f.rollBack("v1").mustFail(consulexec.ErrHalted, consulexec.ErrMinAvailable)
		f.checkReleases("v1 v0")

		f.on("v2", registers(service))
		f.deploy("v2").mustSucceed().checkBatches("n2 | n1")
	})
}

func TestRetryBeginsWithTheCanaryThatDiedLate(t *testing.T) {
	t.Parallel()
	withFleet(t, 4, func(_ *testing.T, f *fleet) {
		f.on("v1", func(_ context.Context, f *fleet, node string) int {
			f.SetHealth(node, service, api.HealthPassing)
			f.after(minHealthyTime/2, func() { f.SetHealth(node, service, api.HealthCritical) })
			return 0
		})
		f.deploy("v1").mustFail(consulexec.ErrHalted)

		f.deploy("v1", withID("retry")).mustFail(consulexec.ErrHalted).checkBatches("n1")

		f.checkReleases("v1 v0 v0 v0")
	})
}

func TestRetryAlsoRestartsTheNodesThatHadSucceeded(t *testing.T) {
	t.Parallel()
	withFleet(t, 4, func(_ *testing.T, f *fleet) {
		f.on("v1", fails, "n2")
		f.deploy("v1", oneByOne).mustFail(consulexec.ErrHalted)
		f.on("v1", succeeds)

		f.deploy("v1", withID("retry")).mustSucceed().checkBatches("n2 | n1 n3 | n4")

		f.checkReleases("v1 v1 v1 v1")
	})
}

func TestSuspectWithoutTheServiceIsSelectedByTheSameExpressions(t *testing.T) {
	t.Parallel()
	tag := consulexec.WithTagRegexp
	instances := consulexec.WithServiceIDRegexp
	tagAndIDs := options{tag("live"), instances("w")}
	tests := map[string]struct {
		first, next options
		want        string
	}{
		"the same tag": {first: options{tag("live")}, next: options{tag("live")}, want: "v2 v2 v2"},
		"no tag":       {first: options{tag("live")}, want: "v2 v2 v2"},
		"another tag":  {first: options{tag("live")}, next: options{tag("^live")}, want: "v1 v2 v2"},
		"the same IDs": {first: options{instances("w")}, next: options{instances("w")}, want: "v2 v2 v2"},
		"no IDs":       {first: options{instances("w")}, want: "v2 v2 v2"},
		"other IDs":    {first: options{instances("w")}, next: options{instances("^w")}, want: "v1 v2 v2"},
		"tag and IDs":  {first: tagAndIDs, next: tagAndIDs, want: "v2 v2 v2"},
		"a filter":     {next: options{consulexec.WithFilter("Node != server")}, want: "v2 v2 v2"},
		"named":        {next: options{consulexec.WithNodes("n1", "n2")}, want: "v2 v2 v0"},
		"excluded":     {next: options{consulexec.WithoutNodes("n1")}, want: "v1 v2 v2"},
	}
	for name, test := range tests {
		runOnFleet(t, name, 3, func(_ *testing.T, f *fleet) {
			f.on("v1", failsDeregistered)
			f.deploy("v1", test.first...).mustFail(consulexec.ErrHalted)

			f.on("v2", registers(service))
			f.deploy("v2", test.next...).mustSucceed()

			f.checkReleases(test.want)
		})
	}
}

func TestSuspectKeepsTheTagOfTheCallThatHasStartedIt(t *testing.T) {
	t.Parallel()
	withFleet(t, 3, func(_ *testing.T, f *fleet) {
		stage := consulexec.WithTagRegexp("stage")
		live := consulexec.WithTagRegexp("live")
		f.SetServices("n1", exectest.WithService(service, "stage"))
		f.on("v1", failsDeregistered, "n1")
		f.deploy("v1", stage).mustFail()
		f.deploy("v1", live, consulexec.WithMaxFailures(2)).mustFail()

		f.deploy("v2", live).mustSucceed()
		f.on("v3", registers(service))
		f.deploy("v3", stage).mustSucceed()

		f.checkReleases("v3 v2 v2")
	})
}

func TestSuspectThatHasGotAnotherTagIsNotSelected(t *testing.T) {
	t.Parallel()
	withFleet(t, 3, func(_ *testing.T, f *fleet) {
		live := consulexec.WithTagRegexp("live")
		f.failOnSecondNode(live)
		f.SetServices("n2", exectest.WithService(service, "spare"))

		f.deploy("v2", live).mustSucceed()

		f.checkReleases("v2 v1 v2")
	})
}

func TestSuspectOfARunWithoutAServiceMustMatchItsSelectors(t *testing.T) {
	t.Parallel()
	withFleet(t, 3, func(_ *testing.T, f *fleet) {
		opts := options{consulexec.WithServiceIDRegexp(service), consulexec.WithDeployGroup("shop")}
		f.on("v1", failsDeregistered, "n2")
		f.start("deploy-v1", "v1", opts...).mustFail()

		f.start("deploy-v2", "v2", opts...).mustSucceed()

		f.checkReleases("v2 v1 v2")
	})
}

func TestRepeatedBadReleasesDoNotLowerAPercentageFloor(t *testing.T) {
	t.Parallel()
	withFleet(t, 6, func(_ *testing.T, f *fleet) {
		for _, release := range []string{"v1", "v2", "v3"} {
			f.on(release, failsDeregistered)
			f.deploy(release, allAtOnce, keepsHalf).mustFail(consulexec.ErrHalted)
		}

		f.checkReleases("v3 v3 v3 v0 v0 v0")
	})
}

// Half of five nodes is three, so only one of the four healthy ones can start. Half of four lets two start.
func TestSuspectStaysInTheBaseOfTheFloor(t *testing.T) {
	t.Parallel()
	tests := map[string]struct {
		options options
		absence func(*fleet, string) // may be nil
		want    string
	}{
		"not selected":     {want: "n2 | n3"},
		"excluded":         {options: options{consulexec.WithoutNodes("n1")}, want: "n2 n3"},
		"down":             {absence: absences["crashed"], want: "n2 | n3"},
		"left the catalog": {absence: absences["gone"], want: "n2 n3"},
		"another tag":      {options: options{consulexec.WithTagRegexp("live")}, want: "n2 | n3"},
		"other instances":  {options: options{consulexec.WithServiceIDRegexp("web")}, want: "n2 n3"},
	}
	for name, test := range tests {
		runOnFleet(t, name, 5, func(_ *testing.T, f *fleet) {
			f.on("v1", failsDeregistered)
			f.deploy("v1").mustFail(consulexec.ErrHalted)
			if test.absence != nil {
				test.absence(f, "n1")
			}

			opts := with(test.options, allAtOnce, keepsHalf, consulexec.WithNodeRegexp("n[23]"))
			f.deploy("v2", opts...).mustSucceed().checkBatches(test.want)
		})
	}
}

func TestSuspectMustGetItsInstancesBack(t *testing.T) {
	t.Parallel()
	tests := map[string]struct {
		script  script
		options options
	}{
		"the fix restores the instance":    {script: registers("web-a", "web-b")},
		"the deploy names those that stay": {options: options{consulexec.WithServiceIDRegexp("^web(-a)?$")}},
	}
	for name, test := range tests {
		runOnFleet(t, name, 2, func(_ *testing.T, f *fleet) {
			f.register("n1", "web-a", "web-b")
			for _, release := range []string{"v1", "v2", "v3"} {
				f.on(release, registers("web-a"))
				f.deploy(release).mustFail(consulexec.ErrHalted).checkErrorSays("WithServiceIDRegexp")
			}
			f.checkReleases("v3 v0")

			f.on("v4", test.script)
			f.deploy("v4", test.options...).mustSucceed()
			f.checkReleases("v4 v4")
		})
	}
}

// Only as a suspect is n1 selected without the service, and too few instances make it fail.
func TestNodeIsSuspectHoweverItsCommandHasEnded(t *testing.T) {
	t.Parallel()
	limit := consulexec.WithCommandTimeout(5 * time.Second)
	endings := map[string]func(*fleet){
		"timed out":              func(*fleet) {},
		"killed":                 func(f *fleet) { f.stop("deploy-v1") },
		"rebooted":               func(f *fleet) { f.Reboot("n1") },
		"rebooted without state": func(f *fleet) { f.RebootWithoutState("n1") },
		"written off": func(f *fleet) {
			f.deploy("v1", limit, consulexec.WithoutNodes("n1")).mustFail(consulexec.ErrHalted)
		},
		"unknown to the next deploy": func(f *fleet) {
			f.KillAgent("n1")
			f.deploy("v1", limit).mustFail(consulexec.ErrHalted)
			f.deploy("v0", limit).mustFail()
			f.StartAgent("n1")
		},
	}
	for name, end := range endings {
		for _, kind := range []string{"deploy", "rollback"} {
			runOnFleet(t, name+"/"+kind, 3, func(_ *testing.T, f *fleet) {
				f.register("n1", "web-a", "web-b")
				f.on("v1", hangs)
				f.cancelDeployAt("n1", "v1", limit)
				end(f)
				f.SetServices("n1")
				opts := options{limit, withoutDown, gate(0, nil), consulexec.WithNodes(f.names...)}
				if kind == "rollback" {
					newest := cmp.Or(f.status("deploy-v1").SupersededBy, "deploy-v1")
					opts = append(opts, consulexec.WithRollbackOf(newest))
				}
				f.on("v2", registers("web-a"))

				f.deploy("v2", opts...).checkState("n1", consulexec.StateFailed)

				f.checkReleases("v2 v0 v0")
			})
		}
	}
}

func TestSuspectMustGetItsInstancesBackUnderAnotherTag(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(_ *testing.T, f *fleet) {
		f.register("n1", "web-a", "web-b")
		f.on("v1", registers("web-a"))
		f.deploy("v1").mustFail(consulexec.ErrHalted)

		f.deploy("v2", consulexec.WithTagRegexp("live")).mustFail(consulexec.ErrHalted)

		f.checkReleases("v2 v0")
	})
}

func TestChangedNodeThatIsNoSuspectMayHaveBeenScaledDown(t *testing.T) {
	t.Parallel()
	withFleet(t, 3, func(_ *testing.T, f *fleet) {
		f.register("n1", "web-a", "web-b")
		f.failOnSecondNode()
		f.register("n1", "web-a")

		f.deploy("v2").mustSucceed()
	})
}

func TestSuspectNeedsTheMostInstancesThatItHasHad(t *testing.T) {
	t.Parallel()
	tests := map[string]struct{ before, after []string }{
		"it has lost all":    {before: []string{"web-a", "web-b"}},
		"it has got another": {before: []string{"web-a"}, after: []string{"web-a", "web-b"}},
	}
	for name, test := range tests {
		runOnFleet(t, name, 2, func(_ *testing.T, f *fleet) {
			f.register("n1", test.before...)
			f.on("v1", fails)
			f.deploy("v1").mustFail(consulexec.ErrHalted)
			f.register("n1", test.after...)

			f.on("v2", registers("web-a"))
			f.deploy("v2").mustFail(consulexec.ErrHalted)

			f.checkReleases("v2 v0")
		})
	}
}

func TestRollbackDoesNotDemandInstancesThatABadReleaseAdded(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(_ *testing.T, f *fleet) {
		f.on("v1", func(_ context.Context, f *fleet, node string) int {
			f.register(node, "web-a", "web-b")
			return 1
		})
		f.deploy("v1").mustFail(consulexec.ErrHalted)

		f.on("v0", registers(service))
		f.rollBack("v1").mustSucceed()
	})
}

func TestFloorWaitsForTheChecksOfASuspectThatIsNotSelected(t *testing.T) {
	t.Parallel()
	tests := map[string]consulexec.Option{
		"excluded":  consulexec.WithoutNodes("n2"),
		"not named": consulexec.WithNodes("n1"),
	}
	for name, test := range tests {
		runOnFleet(t, name, 2, func(_ *testing.T, f *fleet) {
			f.on("v1", fails, "n2")
			f.deploy("v1").mustFail()
			f.after(minHealthyTime/2, func() { f.SetHealth("n2", service, api.HealthCritical) })

			f.deploy("v2", test).mustFail(consulexec.ErrHalted, consulexec.ErrMinAvailable)

			f.checkReleases("v1 v1")
		})
	}
}

// The gate names the suspect. A person declines, and excludes that node instead.
func TestFloorWaitsForTheChecksOfASuspectAfterACallThatStartedNothing(t *testing.T) {
	t.Parallel()
	errDeclined := errors.New("declined")
	for name, id := range map[string]string{"same ID": "deploy-v2", "new ID": "again"} {
		runOnFleet(t, name, 2, func(_ *testing.T, f *fleet) {
			f.on("v1", fails)
			f.deploy("v1").mustFail(consulexec.ErrHalted)
			f.after(minHealthyTime/2, func() { f.SetHealth("n1", service, api.HealthCritical) })
			f.deploy("v2", gate(0, errDeclined)).mustFail()

			f.deploy("v2", withID(id), gate(0, nil), consulexec.WithoutNodes("n1")).mustFail(haltedAtFloor...)

			f.checkReleases("v1 v0")
		})
	}
}

func TestFloorWaitsForTheChecksOfAnUnverifiedNodeThatARepeatExcludes(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(_ *testing.T, f *fleet) {
		c := f.newCaller()
		f.after(2*installTime, c.cancel)
		c.deploy("v1").mustFail(context.Canceled).checkState("n1", consulexec.StateUnverified)
		f.after(minHealthyTime/2, func() { f.SetHealth("n1", service, api.HealthCritical) })

		f.deploy("v1", consulexec.WithoutNodes("n1")).mustFail(haltedAtFloor...)

		f.checkReleases("v1 v0")
	})
}

func TestOldSuspectDoesNotHoldUpEachStage(t *testing.T) {
	t.Parallel()
	withFleet(t, 3, func(t *testing.T, f *fleet) {
		f.on("v1", fails)
		f.deploy("v1").mustFail(consulexec.ErrHalted)
		f.deploy("v2", consulexec.WithNodes("n2")).mustSucceed()

		result := f.deploy("v2", consulexec.WithNodes("n3")).mustSucceed().wait()

		// One wait is for n2, which each call judges anew.
		n3, _ := result.Node("n3")
		if took := n3.Acked.Sub(result.Started); took >= 2*minHealthyTime {
			t.Errorf("n3 has started after %v, want less than two waits", took)
		}
	})
}

// checkStartsAtOnce checks that the call has not waited for any checks before it started a node.
func checkStartsAtOnce(t *testing.T, c *call, name string) {
	t.Helper()

	c.mustSucceed().checkState(name, consulexec.StateSucceeded)
	result := c.wait()
	n, _ := result.Node(name)
	if took := n.Acked.Sub(result.Started); took >= minHealthyTime/2 {
		t.Errorf("%s has started after %v, want no wait", name, took)
	}
}

func TestOldSuspectDoesNotHoldUpARollback(t *testing.T) {
	t.Parallel()
	tests := map[string]struct {
		isDeclinedFirst bool
		selects         consulexec.Option
	}{
		"not named":             {selects: consulexec.WithNodes("n2", "n3")},
		"excluded":              {selects: consulexec.WithoutNodes("n1")},
		"declined and excluded": {isDeclinedFirst: true, selects: consulexec.WithoutNodes("n1")},
	}
	for name, test := range tests {
		runOnFleet(t, name, 4, func(t *testing.T, f *fleet) {
			f.on("v1", fails)
			f.on("v2", fails)
			f.deploy("v1").mustFail(consulexec.ErrHalted)
			if test.isDeclinedFirst {
				f.deploy("v2", gate(0, errors.New("no"))).mustFail()
			}
			f.deploy("v2", test.selects, keepsHalf, gate(0, nil)).mustFail(consulexec.ErrHalted)

			checkStartsAtOnce(t, f.rollBack("v2", keepsHalf), "n2")
		})
	}
}

func TestSuspectThatWasDownDoesNotHoldUpTheRollbackOfALongDeploy(t *testing.T) {
	t.Parallel()
	withFleet(t, 4, func(t *testing.T, f *fleet) {
		f.on("v1", fails)
		f.on("v2", fails, "n3")
		f.deploy("v1").mustFail(consulexec.ErrHalted)
		f.KillAgent("n1")
		f.deploy("v2", withoutDown, oneByOne).mustFail(consulexec.ErrHalted)
		f.StartAgent("n1")

		checkStartsAtOnce(t, f.rollBack("v2", consulexec.WithoutNodes("n1")), "n3")
	})
}

func TestSuspectThatIsOutOfServiceDoesNotHoldUpADeploy(t *testing.T) {
	t.Parallel()
	withFleet(t, 3, func(t *testing.T, f *fleet) {
		f.on("v1", fails)
		f.deploy("v1").mustFail(consulexec.ErrHalted)
		f.SetHealth("n1", service, api.HealthCritical)

		checkStartsAtOnce(t, f.deploy("v2", consulexec.WithoutNodes("n1")), "n2")
	})
}

// The command ends long after the fix has created its record. The service then restarts, and crashes.
func TestFloorWaitsForTheChecksOfASuspectThatWasRestartingWhenItWasExcluded(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(_ *testing.T, f *fleet) {
		withoutN1 := options{gate(0, nil), consulexec.WithoutNodes("n1")}
		f.on("v1", succeedsSlowly)
		f.cancelDeployAt("n1", "v1")
		f.deploy("v2", gate(0, errors.New("no"))).mustFail()
		f.SetHealth("n1", service, api.HealthCritical)
		f.deploy("v2", withoutN1...).mustFail(haltedAtFloor...)
		f.SetHealth("n1", service, api.HealthPassing)
		f.after(minHealthyTime/2, func() { f.SetHealth("n1", service, api.HealthCritical) })

		f.deploy("v2", withoutN1...).mustFail(haltedAtFloor...)

		f.checkReleases("v1 v0")
	})
}

func TestFloorWaitsForTheChecksOfASuspectAfterARunWithoutAFloor(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(_ *testing.T, f *fleet) {
		withoutN1 := consulexec.WithoutNodes("n1")
		f.on("v1", fails)
		f.deploy("v1").mustFail(consulexec.ErrHalted)
		f.after(minHealthyTime/2, func() { f.SetHealth("n1", service, api.HealthCritical) })
		f.deploy("v2", withoutN1, consulexec.WithMinAvailable("0"), gate(0, errors.New("no"))).mustFail()

		f.deploy("v3", withoutN1).mustFail(haltedAtFloor...)

		f.checkReleases("v1 v0")
	})
}

// In each history, n1 and n2 end as suspects. The check of n1 has failed, and that of n2 is about to.
func TestFloorWaitsForTheChecksOfASuspectThatThePreviousRunHasNotWaitedFor(t *testing.T) {
	t.Parallel()
	withoutN2 := consulexec.WithoutNodes("n2")
	tests := map[string]func(*fleet){
		"it has halted before that node": func(f *fleet) {
			f.deploy("v1", consulexec.WithBatches("2")).mustFail(consulexec.ErrHalted)
			f.deploy("v2", oneByOne).mustFail(consulexec.ErrHalted)
		},
		"it has excluded the node, and caught up": func(f *fleet) {
			f.deploy("v2", withoutN2).mustFail(consulexec.ErrHalted)
			f.deploy("v2", consulexec.WithNodes("n2"), consulexec.WithMaxFailures(2)).mustFail()
		},
		"only its declined call had a floor": func(f *fleet) {
			f.deploy("v1", consulexec.WithNodes("n2")).mustFail()
			f.deploy("v2", gate(0, errors.New("no"))).mustFail()
			noFloor := consulexec.WithMinAvailable("0")
			f.deploy("v2", gate(0, nil), withoutN2, noFloor).mustFail(consulexec.ErrHalted)
		},
	}
	for name, history := range tests {
		runOnFleet(t, name, 3, func(_ *testing.T, f *fleet) {
			f.on("v1", fails)
			f.on("v2", fails)
			history(f)
			before := f.releases()
			f.SetHealth("n1", service, api.HealthCritical)
			f.after(minHealthyTime/2, func() { f.SetHealth("n2", service, api.HealthCritical) })

			f.deploy("v3", consulexec.WithNodes("n3")).mustFail(haltedAtFloor...)

			f.checkReleases(before)
		})
	}
}

func TestStoppedRunDoesNotWaitForTheChecksOfASuspect(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(t *testing.T, f *fleet) {
		c := f.newCaller()
		f.after(2*installTime, c.cancel)
		c.deploy("v1").mustFail(context.Canceled).checkState("n1", consulexec.StateUnverified)
		f.stop("deploy-v1")

		begun := time.Now()
		f.deploy("v1", consulexec.WithoutNodes("n1")).mustFail(consulexec.ErrStopped)

		if took := time.Since(begun); took >= minHealthyTime/2 {
			t.Errorf("the call has taken %v, want no wait", took)
		}
	})
}

func TestFloorWaitsForTheChecksOfASuspectThatOnlyServes(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(_ *testing.T, f *fleet) {
		f.SetHealth("n1", service, api.HealthWarning)
		f.SetHealth("n2", service, api.HealthWarning)
		f.on("v1", fails)
		f.deploy("v1").mustFail(consulexec.ErrHalted)
		f.after(minHealthyTime/2, func() { f.SetHealth("n1", service, api.HealthCritical) })

		f.deploy("v2", consulexec.WithNodes("n2")).mustFail(haltedAtFloor...)

		f.checkReleases("v1 v0")
	})
}

func TestFloorWaitsForTheChecksOfTheSuspectThatEndedLast(t *testing.T) {
	t.Parallel()
	withFleet(t, 3, func(_ *testing.T, f *fleet) {
		f.on("v1", succeedsSlowly, "n1")
		f.on("v1", fails, "n2")
		f.deploy("v1", consulexec.WithBatches("2")).mustFail(consulexec.ErrHalted)
		f.after(minHealthyTime/2, func() { f.SetHealth("n1", service, api.HealthCritical) })

		f.deploy("v2", consulexec.WithNodes("n3"), keepsHalf).mustFail(haltedAtFloor...)

		f.checkReleases("v1 v1 v0")
	})
}

// The floor needs both suspects. Their commands end at different times, and the check of n2 fails just within
// the minimum time after the later one.
func TestFloorWaitsInFullForTheChecksOfAnySuspect(t *testing.T) {
	t.Parallel()
	const minTime = time.Minute
	inPairs := consulexec.WithBatches("2")
	tests := map[string]func(*fleet){
		"unverified": func(f *fleet) { f.deploy("v1", inPairs).mustFail(consulexec.ErrHalted) },
		"killed": func(f *fleet) {
			deploy := f.deploy("v1", inPairs)
			time.Sleep(slowTime / 2)
			f.stop("deploy-v1")
			deploy.wait()
		},
	}
	for name, history := range tests {
		runOnFleet(t, name, 3, func(_ *testing.T, f *fleet) {
			f.on("v1", fails, "n1")
			f.on("v1", succeedsSlowly, "n2")
			history(f)
			f.after(minTime-3*time.Second, func() { f.SetHealth("n2", service, api.HealthCritical) })

			next := f.deploy("v2", consulexec.WithNodes("n3"), consulexec.WithMinHealthyTime(minTime),
				keepsHalf, withoutDown, gate(0, nil), consulexec.WithServiceIDRegexp("web"))

			next.mustFail(haltedAtFloor...)
			f.checkReleases("v1 v1 v0")
		})
	}
}

func TestClockOfAnEarlierCallerDoesNotProlongTheWaitForASuspect(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(t *testing.T, f *fleet) {
		f.on("v1", fails)
		f.deploy("v1").mustFail(consulexec.ErrHalted)
		canary := f.Keys(recordFolder("deploy-v1") + "nodes/")[0]
		f.setField(canary, "Ended", time.Now().Add(time.Hour).UnixNano())

		result := f.deploy("v2", consulexec.WithoutNodes("n1")).mustSucceed().wait()

		if took := result.Ended.Sub(result.Started); took > time.Minute {
			t.Errorf("the deploy has taken %v, want at most a minute", took)
		}
	})
}

func TestFloorWaitsForTheChecksOfASuspectThatIsLost(t *testing.T) {
	t.Parallel()
	const minTime = 10 * time.Minute
	withFleet(t, 2, func(_ *testing.T, f *fleet) {
		f.on("v1", hangs)
		f.after(5*time.Second, func() { f.RebootWithoutState("n1") })
		f.deploy("v1").mustFail(consulexec.ErrHalted).checkState("n1", consulexec.StateLost)
		f.register("n1", service)
		f.after(minTime-time.Minute, func() { f.SetHealth("n1", service, api.HealthCritical) })

		opts := options{consulexec.WithNodes("n2"), consulexec.WithMinHealthyTime(minTime), inGroupOfService}
		f.deploy("v2", opts...).mustFail(haltedAtFloor...)

		f.checkReleases("v1 v0")
	})
}

func TestRollbackWaitsForTheChecksOfANodeThatAnEarlierAttemptHasBroken(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(_ *testing.T, f *fleet) {
		f.deploy("v1").mustSucceed()
		f.on("v0", fails, "n1")
		f.rollBack("v1").mustFail(consulexec.ErrHalted)
		f.after(minHealthyTime/2, func() { f.SetHealth("n1", service, api.HealthCritical) })

		f.rollBack("v1", withID("again"), consulexec.WithoutNodes("n1")).mustFail(haltedAtFloor...)

		f.checkReleases("v0 v1")
	})
}

func TestWaitForTheChecksOfASuspectMayEndTheCall(t *testing.T) {
	t.Parallel()
	tests := map[string]struct {
		meanwhile func(*caller)
		wantErrIs error
		maxTook   time.Duration
	}{
		"it is cancelled": {
			meanwhile: func(c *caller) { c.cancel() },
			wantErrIs: context.Canceled, maxTook: 2 * time.Second,
		},
		"the checks cannot be read again": {
			meanwhile: func(c *caller) { c.fleet.denyHealthReads() },
			wantErrIs: consulexec.ErrPermissionDenied, maxTook: time.Minute,
		},
	}
	for name, test := range tests {
		runOnFleet(t, name, 2, func(t *testing.T, f *fleet) {
			f.on("v1", fails)
			f.deploy("v1").mustFail(consulexec.ErrHalted)
			c := f.newCaller()
			f.after(time.Second, func() { test.meanwhile(c) })

			result := c.deploy("v2", consulexec.WithoutNodes("n1")).mustFail(test.wantErrIs).wait()

			if took := result.Ended.Sub(result.Started); took > test.maxTook {
				t.Errorf("the call has taken %v, want at most %v", took, test.maxTook)
			}
			f.checkReleases("v1 v0")
		})
	}
}

func TestRollbackAlsoWaitsForTheChecksOfASuspectThatItExcludes(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(_ *testing.T, f *fleet) {
		f.on("v1", fails, "n2")
		f.deploy("v1").mustFail()
		f.after(minHealthyTime/2, func() { f.SetHealth("n2", service, api.HealthCritical) })

		rollback := f.rollBack("v1", consulexec.WithoutNodes("n2"))

		rollback.mustFail(consulexec.ErrHalted, consulexec.ErrMinAvailable)
		f.checkReleases("v1 v1")
	})
}
