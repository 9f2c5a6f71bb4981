package deploys

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

// This file tests which runs are in a group, and how one supersedes another.

const deployAnew = "deploy the release that you want under a new ID"

// addAPI gives all nodes a second service, and returns the options of its rollout.
func (f *fleet) addAPI() options {
	for _, name := range f.names {
		f.SetServices(name, exectest.WithService(service), exectest.WithService("api"))
	}
	return with(waitsForHealth, consulexec.WithService("api"))
}

func TestOnlyARunOfTheSameGroupSupersedes(t *testing.T) {
	t.Parallel()
	tests := map[string]struct {
		options       options
		wantSuccessor string
	}{
		"the service and a wait": {options: rollout, wantSuccessor: "next"},
		"the group by its name": {
			options:       options{consulexec.WithNodes("n1"), consulexec.WithDeployGroup(service)},
			wantSuccessor: "next",
		},
		"no wait":         {options: options{consulexec.WithService(service), oneByOne}},
		"no service":      {options: with(waitsForHealth, consulexec.WithoutServers())},
		"another service": {options: with(waitsForHealth, consulexec.WithService("api"))},
		"another group":   {options: with(rollout, consulexec.WithDeployGroup("restarts"))},
		"another prefix":  {options: with(rollout, consulexec.WithPrefix("other"))},
	}
	for name, test := range tests {
		runOnFleet(t, name, 2, func(_ *testing.T, f *fleet) {
			f.addAPI()
			f.deploy("v1").mustSucceed()

			f.start("next", "v2", test.options...).mustSucceed()

			f.checkSupersededBy("deploy-v1", test.wantSuccessor)
		})
	}
}

func TestRunWithoutAGroupNeverTouchesTheGroups(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(t *testing.T, f *fleet) {
		touchesGroups := func(r exectest.Request) bool {
			return strings.Contains(r.Path+string(r.Body), groupsFolder)
		}

		_, err := consulexec.Run(t.Context(), "v1", with(rollout, consulexec.WithClient(f.Client()))...)
		must(t, err)
		f.start("no-service", "v2", with(waitsForHealth, consulexec.WithoutServers())...).mustSucceed()
		f.start("no-wait", "v3", consulexec.WithService(service)).mustSucceed()
		f.start("undo", "v2", consulexec.WithRollbackOf("no-wait")).mustSucceed()
		if slices.ContainsFunc(f.Requests(), touchesGroups) {
			t.Errorf("runs without a group have made a request for %s", groupsFolder)
		}

		f.deploy("v4").mustSucceed()
		if !slices.ContainsFunc(f.Requests(), touchesGroups) {
			t.Errorf("a run in a group has made no request for %s", groupsFolder)
		}
	})
}

func TestOneIDCannotMoveToTheGroupOfAnotherService(t *testing.T) {
	t.Parallel()
	withFleet(t, 3, func(_ *testing.T, f *fleet) {
		ofAPI := f.addAPI()
		f.start("api", "v0", ofAPI...).mustSucceed()
		f.deploy("v1", consulexec.WithNodes("n1")).mustSucceed()

		stage := f.start("deploy-v1", "v1", with(ofAPI, consulexec.WithNodes("n2"))...)
		stage.mustBeRefused(consulexec.ErrIDConflict).checkErrorSays("give each service its own ID")

		undo := f.start("undo", "v0", with(ofAPI, consulexec.WithRollbackOf("deploy-v1"))...)
		undo.mustBeRefused(consulexec.ErrIDConflict).checkErrorSays("give the service")

		f.checkReleases("v1 v0 v0")
		f.checkSupersededBy("api", "")
		f.checkSupersededBy("deploy-v1", "")
	})
}

func TestOneIDWaitsForOneServiceEvenInANamedGroup(t *testing.T) {
	t.Parallel()
	withFleet(t, 3, func(_ *testing.T, f *fleet) {
		ofAPI := f.addAPI()
		group := consulexec.WithDeployGroup("shop")

		f.deploy("v1", group, consulexec.WithNodes("n1")).mustSucceed()
		f.start("deploy-v1", "v1", with(ofAPI, group, consulexec.WithNodes("n2"))...).
			mustBeRefused(consulexec.ErrIDConflict)

		f.checkReleases("v1 v0 v0")
	})
}

func TestWaitIgnoresANodeThatWasStartedForAnotherService(t *testing.T) {
	t.Parallel()
	withFleet(t, 3, func(_ *testing.T, f *fleet) {
		f.SetServices("n1", exectest.WithService(service), exectest.WithService("db"))
		f.SetHealth("n1", service, api.HealthCritical)
		f.start("deploy-v1", "v1", consulexec.WithService("db")).mustSucceed()

		f.deploy("v1", consulexec.WithNodeRegexp("n[23]")).mustSucceed()
	})
}

func TestRunCannotJoinTheGroupAfterANewerDeploy(t *testing.T) {
	t.Parallel()
	for name, onLastNode := range map[string]script{"a success": succeeds, "a failure": fails} {
		runOnFleet(t, name, 3, func(_ *testing.T, f *fleet) {
			canary := options{consulexec.WithService(service), consulexec.WithNodes("n1")}
			f.start("deploy-v1", "v1", canary...).mustSucceed()
			f.on("v2", onLastNode, "n3")
			f.deploy("v2").wait()

			f.deploy("v1", consulexec.WithNodes("n1", "n2", "n3")).mustBeRefused(consulexec.ErrSuperseded)
			f.rollBack("v1").mustBeRefused(consulexec.ErrSuperseded)

			f.checkReleases("v2 v2 v2")
		})
	}
}

func TestResumedDeployMustNotDropItsFilter(t *testing.T) {
	t.Parallel()
	withFleet(t, 3, func(_ *testing.T, f *fleet) {
		f.SetMeta("n1", map[string]string{"env": "staging"})
		f.deploy("v1", consulexec.WithFilter("Meta.env == staging")).mustSucceed()

		resumed := f.deploy("v1")
		resumed.checkMissing("WithFilter")
		f.deploy("v1", consulexec.WithNodeRegexp(".")).checkMissing("WithFilter")
		f.checkReleases("v1 v0 v0")

		f.deploy("v1", consulexec.WithFilter("Node != n1")).mustSucceed()
		f.checkReleases("v1 v1 v1")
	})
}

func TestDeploySupersedesThePreviousRunPermanently(t *testing.T) {
	t.Parallel()
	superseded := []error{consulexec.ErrStopped, consulexec.ErrSuperseded}
	tests := map[string]struct {
		history      func(*fleet)
		wantWarnings []string
		wantState    consulexec.RunState
		wantText     string // a part of the status's error
		wantOfStatus []error
		wantOfRepeat []error
	}{
		"succeeded": {
			history:      func(f *fleet) { f.deploy("v1").mustSucceed() },
			wantState:    consulexec.RunSucceeded,
			wantOfRepeat: superseded,
		},
		"failed on the last node": {
			history: func(f *fleet) {
				f.on("v1", fails, "n2")
				f.deploy("v1").mustFail()
			},
			wantWarnings: []string{cutsShort},
			wantState:    consulexec.RunFailed,
			wantText:     "failed",
			wantOfStatus: []error{consulexec.ErrSuperseded},
			wantOfRepeat: superseded,
		},
		"cancelled": {
			history:      func(f *fleet) { f.cancelDeployAt("n1", "v1") },
			wantWarnings: []string{awaitsCommand, cutsShort},
			wantState:    consulexec.RunStopped,
			wantOfStatus: superseded,
			wantOfRepeat: superseded,
		},
		"stopped": {
			history: func(f *fleet) {
				f.cancelDeployAt("n1", "v1")
				f.stop("deploy-v1")
			},
			wantState:    consulexec.RunStopped,
			wantText:     "stopped by",
			wantOfStatus: superseded,
			wantOfRepeat: superseded,
		},
	}
	for name, test := range tests {
		runOnFleet(t, name, 2, func(t *testing.T, f *fleet) {
			test.history(f)

			f.deploy("v2").mustSucceed().checkWarnings(test.wantWarnings...)

			for source, status := range f.statuses("deploy-v1") {
				if status.State != test.wantState || status.SupersededBy != "deploy-v2" {
					t.Errorf("%s has the run as %s and superseded by %q, want %s and deploy-v2",
						source, status.State, status.SupersededBy, test.wantState)
				}
				checkErrorIs(t, status.Err(), test.wantOfStatus...)
				if text := fmt.Sprint(status.Err()); !strings.Contains(text, test.wantText) {
					t.Errorf("%s has the error %q, want it to say %q", source, text, test.wantText)
				}
			}
			f.deploy("v1").mustBeRefused(test.wantOfRepeat...)
			f.rollBack("v1").mustBeRefused(consulexec.ErrSuperseded)
			f.checkReleases("v2 v2")
			f.checkSupersededBy("deploy-v2", "")
		})
	}
}

func TestStoppedDeployIsSupersededTooEvenOnceItIsSwept(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(_ *testing.T, f *fleet) {
		f.deploy("v1").mustSucceed()
		f.stop("deploy-v1")
		f.deploy("v2").mustSucceed()

		f.deploy("v1").mustBeRefused(consulexec.ErrStopped, consulexec.ErrSuperseded)
		f.idle(9 * day)
		f.deploy("v1").mustBeRefused(consulexec.ErrStopped, consulexec.ErrSuperseded)
	})
}

func TestSupersededDeployAdvisesANewID(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(_ *testing.T, f *fleet) {
		f.deploy("v1").mustSucceed()
		f.deploy("v2").mustSucceed()

		// Neither of these brings the run back, or changes its error.
		f.rollBack("v2").mustSucceed()
		f.stop("deploy-v1")

		repeat := f.deploy("v1").mustBeRefused(consulexec.ErrStopped, consulexec.ErrSuperseded)
		repeat.checkErrorSays(`run "deploy-v1" is superseded by "deploy-v2"`, deployAnew)

		f.deploy("v1", withID("again")).mustSucceed()
		f.checkReleases("v1 v1")
	})
}

func TestSupersededDeployStillReportsItsFailure(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(_ *testing.T, f *fleet) {
		f.on("v1", fails)
		f.deploy("v1").mustFail(consulexec.ErrHalted)
		f.rollBack("v1").mustSucceed()

		repeat := f.deploy("v1").mustBeRefused(consulexec.ErrStopped, consulexec.ErrSuperseded)

		repeat.checkState("n1", consulexec.StateFailed)
		f.checkReleases("v0 v0")
	})
}

func TestSupersededDeployThatHasMissedANodeIsNoSuccess(t *testing.T) {
	t.Parallel()
	withFleet(t, 3, func(t *testing.T, f *fleet) {
		f.KillAgent("n3")
		f.deploy("v1").mustFail()
		f.StartAgent("n3")

		f.deploy("v2").mustSucceed()

		checkErrorIs(t, f.status("deploy-v1").Err(), consulexec.ErrStopped, consulexec.ErrSuperseded)
	})
}

func TestNewestDeployCanBeRepeated(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(_ *testing.T, f *fleet) {
		f.deploy("v1").mustSucceed()
		f.cancelDeployAt("n1", "v2")

		f.deploy("v2").mustSucceed().checkBatches("n2")
		f.deploy("v2").mustSucceed().checkBatches("")

		f.checkReleases("v2 v2")
	})
}

func TestRefusedCallSupersedesNothing(t *testing.T) {
	t.Parallel()
	tests := map[string]func(*fleet){
		"no node matches": func(f *fleet) {
			f.deploy("v2", consulexec.WithNodeRegexp("typo")).mustFail(consulexec.ErrNoTargets)
		},
		"too few nodes": func(f *fleet) {
			f.deploy("v2", consulexec.WithMinNodes(3)).mustFail(consulexec.ErrNoTargets)
		},
		"a mistyped exclusion": func(f *fleet) {
			f.deploy("v2", consulexec.WithoutNodes("typo")).mustBeRefused()
		},
		"no node fits the floor": func(f *fleet) {
			keepsAll := consulexec.WithMinAvailable("2")
			f.deploy("v2", keepsAll).mustFail(consulexec.ErrHalted, consulexec.ErrMinAvailable)
		},
		"a rollback without limits": func(f *fleet) {
			f.start("undo", "v0", consulexec.WithRollbackOf("deploy-v1")).checkMissing("WithBatches")
		},
		"Consul refuses the job": func(f *fleet) {
			c := f.newCaller()
			c.intercept(writesJob, exectest.Deny)
			c.deploy("v2").mustFail(consulexec.ErrPermissionDenied)
		},
	}
	for name, test := range tests {
		runOnFleet(t, name, 2, func(_ *testing.T, f *fleet) {
			c := f.newCaller()
			c.deploy("v1", testutil.AtFirstWait(c.cancel)).mustFail(context.Canceled)

			test(f)

			f.checkReleases("v1 v0")
			f.deploy("v1").mustSucceed()
			f.checkReleases("v1 v1")
		})
	}
}

func TestDeclinedFirstGateHasSuperseded(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(_ *testing.T, f *fleet) {
		f.deploy("v1").mustSucceed()

		f.deploy("v2", gate(0, errors.New("declined"))).mustFail()
		f.checkSupersededBy("deploy-v1", "deploy-v2")

		// Although it has started nothing, that run is superseded like any other.
		f.deploy("v3").mustSucceed()
		f.deploy("v2", gate(0, nil)).mustBeRefused(consulexec.ErrStopped, consulexec.ErrSuperseded)
		f.checkReleases("v3 v3")
	})
}

func TestCallThatOnlyWaitsForHealthSupersedes(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(_ *testing.T, f *fleet) {
		f.deploy("v1", consulexec.WithNodes("n1")).mustSucceed()
		f.start("deploy-v2", "v2", consulexec.WithService(service)).mustSucceed() // outside of the group

		f.deploy("v2", consulexec.WithoutReplay()).mustSucceed().checkBatches("")

		f.deploy("v1", consulexec.WithNodes("n2")).mustFail(consulexec.ErrStopped, consulexec.ErrSuperseded)
		f.checkReleases("v2 v2")
	})
}

func TestRunThatHasTakenOverIsBoundWithoutAnAck(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(_ *testing.T, f *fleet) {
		f.deploy("v1", consulexec.WithNodeRegexp("n1"), gate(0, errors.New("declined"))).mustFail()

		f.deploy("v1", gate(0, nil)).checkMissing("WithNodeRegexp")

		f.checkReleases("v0 v0")
	})
}

func TestRunThatHasTakenOverKeepsItsExclusionsWithoutAnAck(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(_ *testing.T, f *fleet) {
		f.deploy("v1", gate(0, errors.New("declined")), consulexec.WithoutNodes("n1")).mustFail()

		f.deploy("v1", gate(0, nil)).checkMissing("WithoutNodes")

		f.checkReleases("v0 v0")
	})
}

func TestAddedSelectorDoesNotReplaceAForgottenOne(t *testing.T) {
	t.Parallel()
	withFleet(t, 3, func(_ *testing.T, f *fleet) {
		f.SetMeta("n1", map[string]string{"env": "staging"})
		f.deploy("v1", consulexec.WithFilter("Meta.env == staging")).mustSucceed()

		f.deploy("v1", consulexec.WithNodeRegexp("n[^2]")).checkMissing("WithFilter")

		f.checkReleases("v1 v0 v0")
	})
}

func TestCatchingUpDoesNotLiftASelector(t *testing.T) {
	t.Parallel()
	withFleet(t, 3, func(_ *testing.T, f *fleet) {
		f.deploy("v1", consulexec.WithNodeRegexp("n[12]"), consulexec.WithoutNodes("n2")).mustSucceed()
		f.deploy("v1", consulexec.WithNodeRegexp("n[12]"), consulexec.WithNodes("n2")).mustSucceed()

		f.deploy("v1", consulexec.WithTagRegexp("live")).checkMissing("WithNodeRegexp")

		f.checkReleases("v1 v1 v0")
	})
}

func TestHabitOfSelectingAllNamesWidensNothing(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(_ *testing.T, f *fleet) {
		anyName := consulexec.WithNodeRegexp(".")
		f.deploy("v1", anyName, consulexec.WithNodes("n1")).mustSucceed()

		f.deploy("v1", anyName).mustFail(consulexec.ErrIDConflict)
	})
}

// One pipeline has one ID for staging, which is n1 and n2, and for production.
func TestSecondGroupOfAnIDIsRefused(t *testing.T) {
	t.Parallel()
	const advice = "give each group its own ID"
	staging := options{consulexec.WithNodes("n1", "n2"), consulexec.WithDeployGroup("staging")}
	others := consulexec.WithNodes("n3", "n4")
	inProduction := consulexec.WithDeployGroup("production")

	earlier := map[string]func(*fleet){
		"succeeded": func(f *fleet) { f.deploy("v1", staging...).mustSucceed() },
		"at work":   func(f *fleet) { f.deploy("v1", staging...).mustBeAccepted() },
		"rolled back": func(f *fleet) {
			f.on("v1", fails, "n2")
			f.deploy("v1", staging...).mustFail()
			f.rollBack("v1", staging...).mustSucceed()
		},
	}
	productions := map[string]options{
		"a group of its own":    {others, inProduction},
		"another selector":      {consulexec.WithNodeRegexp("n[34]"), inProduction},
		"the service's default": {others},
	}
	for earlierName, deployToStaging := range earlier {
		for name, production := range productions {
			runOnFleet(t, earlierName+"/"+name, 4, func(t *testing.T, f *fleet) {
				deployToStaging(f)

				f.deploy("v1", production...).mustBeRefused(consulexec.ErrIDConflict).checkErrorSays(advice)
				if got := f.Executions("n3") + f.Executions("n4"); got != 0 {
					t.Errorf("production has run %d commands, want none", got)
				}

				f.deploy("v1", with(production, withID("production-v1"))...).mustSucceed()
			})
		}
	}
}

func TestLaterCallMayNameTheGroupThatItsRunIsIn(t *testing.T) {
	t.Parallel()
	tests := map[string]struct{ first, second options }{
		"the default": {second: options{consulexec.WithDeployGroup(service)}},
		"no UTF-8": {
			first:  options{consulexec.WithDeployGroup("caf\xe9")},
			second: options{consulexec.WithDeployGroup("caf\xe9")},
		},
	}
	for name, test := range tests {
		runOnFleet(t, name, 3, func(_ *testing.T, f *fleet) {
			f.deploy("v1", with(test.first, consulexec.WithNodes("n1"))...).mustSucceed()
			f.deploy("v1", with(test.second, consulexec.WithNodes("n2"))...).mustSucceed()

			f.rollBack("v1", test.second...).mustSucceed()
			f.checkReleases("v0 v0 v0")
		})
	}
}

func TestFreeIDMayBeUsedInAnotherGroup(t *testing.T) {
	t.Parallel()
	withFleet(t, 3, func(_ *testing.T, f *fleet) {
		atFloor := f.deploy("v1", consulexec.WithDeployGroup("staging"), consulexec.WithMinAvailable("3"))
		atFloor.mustFail(consulexec.ErrHalted, consulexec.ErrMinAvailable)

		f.deploy("v1", consulexec.WithDeployGroup("production")).mustSucceed()
	})
}

func TestOwnIDIsAdvisedOnlyForAnotherGroup(t *testing.T) {
	t.Parallel()
	tests := map[string]struct {
		group string
		call  func(*fleet) *call
	}{
		"the default group": {group: service, call: func(f *fleet) *call { return f.deploy("v1") }},
		"a rollback":        {group: "staging", call: func(f *fleet) *call { return f.rollBack("v1") }},
	}
	for name, test := range tests {
		runOnFleet(t, name, 3, func(_ *testing.T, f *fleet) {
			f.deploy("v1", consulexec.WithDeployGroup(test.group)).mustSucceed()

			refused := test.call(f).mustBeRefused(consulexec.ErrIDConflict)
			refused.checkErrorSays("leaves out: repeat that option")
		})
	}
}
