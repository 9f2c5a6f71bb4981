package deploys

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

// This file tests deploys of a service whose checks are missing or slow.

const (
	hasNoCheck = "has no health check"
	tooSlow    = "too slow to wait for"

	slowInterval = 15 * time.Second
	slowLag      = 2*slowInterval + 10*time.Second
	waitsLonger  = "nodes must stay healthy for 40s instead of WithMinHealthyTime(4s)"
)

// breaksSlowly succeeds, but the node's check fails when it runs next.
func breaksSlowly(_ context.Context, f *fleet, node string) int {
	f.after(slowInterval, func() { f.SetHealth(node, service, api.HealthCritical) })
	return 0
}

// checkWaitIsRefused checks that the call is refused because of its wait for health.
func (c *call) checkWaitIsRefused(texts ...string) {
	c.t.Helper()
	c.mustBeRefused().checkErrorSays(texts...)

	var refusal *consulexec.OptionError
	if err := c.wait().Err(); !errors.As(err, &refusal) || refusal.Option != "WithMinHealthyTime" {
		c.t.Errorf("got the error %v, want an OptionError for WithMinHealthyTime", err)
	}
}

// checkTakesLessThan checks the duration of the call.
func (c *call) checkTakesLessThan(limit time.Duration) {
	c.t.Helper()
	if got := c.wait().Ended.Sub(c.wait().Started); got >= limit {
		c.t.Errorf("%s has taken %v, want less than %v", c.ID(), got, limit)
	}
}

func TestNewRunIsRefusedIfItsChecksCannotProtectIt(t *testing.T) {
	t.Parallel()
	problems := map[string]struct {
		fault exectest.Fault
		want  []string
	}{
		"no check": {
			fault: testutil.WithoutChecks("n2", "n3"),
			want:  []string{hasNoCheck + " on n2, n3,", "add a check", "select the nodes with WithNodes"},
		},
		"a very slow check": {
			fault: testutil.ChecksEvery(10*time.Minute, "n3"),
			want:  []string{"on n3 runs every 10m0s", "change its notes", "give WithMinHealthyTime(20m10s)"},
		},
	}
	for name, problem := range problems {
		runOnFleet(t, name, 3, func(t *testing.T, f *fleet) {
			f.deploy("v1").mustSucceed()
			repair := f.Fault(problem.fault)

			f.deploy("v2").checkWaitIsRefused(problem.want...)
			f.start("", "v2", rollout...).checkWaitIsRefused(problem.want...)
			f.start("", "v2", with(rollout, gate(0, nil))...).checkWaitIsRefused(problem.want...)
			if _, err := f.plan("v2"); !errors.As(err, new(*consulexec.OptionError)) {
				t.Errorf("the dry run has the error %v, want an OptionError", err)
			}
			f.checkReleases("v1 v1 v1")
			f.checkSupersededBy("deploy-v1", "")

			// The refusal has bound the ID to neither its command nor its options.
			repair()
			f.start("deploy-v2", "v3", consulexec.WithNodes("n1")).mustSucceed()
		})
	}
}

func TestOnlyChecksOfInstancesThatCountProtectANode(t *testing.T) {
	t.Parallel()
	tests := map[string]func(*fleet) options{
		"the node has a check of its own": func(f *fleet) options {
			f.Fault(testutil.WithoutChecks("n2"))
			f.SetHealth("n2", "", api.HealthWarning)
			return nil
		},
		"the service is in maintenance, which may end before its turn": func(f *fleet) options {
			f.Fault(testutil.WithoutChecks("n2"))
			f.SetHealth("n2", service, api.HealthMaint)
			return options{withoutDown}
		},
		"only another instance has a check": func(f *fleet) options {
			f.register("n2", "web-a", "admin")
			f.Fault(testutil.EditChecks(func(check *api.HealthCheck) bool {
				return check.ServiceID != "web-a"
			}))
			return options{consulexec.WithServiceIDRegexp("web")}
		},
	}
	for name, prepare := range tests {
		runOnFleet(t, name, 3, func(_ *testing.T, f *fleet) {
			f.deploy("v1", prepare(f)...).checkWaitIsRefused(hasNoCheck + " on n2,")
		})
	}
}

func TestChecksOfNodesThatAreNotSelectedDoNotMatter(t *testing.T) {
	t.Parallel()
	withFleet(t, 4, func(_ *testing.T, f *fleet) {
		f.Fault(testutil.WithoutChecks("n3"))
		f.Fault(testutil.ChecksEvery(time.Hour, "n4"))

		deploy := f.deploy("v1", consulexec.WithoutNodes("n3"), consulexec.WithNodeRegexp("n[1-3]"))

		deploy.mustSucceed().checkWarnings()
		deploy.checkTakesLessThan(slowLag)
	})
}

func TestRollbackNeedsNoCheck(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(_ *testing.T, f *fleet) {
		f.deploy("v1").mustSucceed()
		f.Fault(testutil.WithoutChecks())
		f.deploy("v2").checkWaitIsRefused(hasNoCheck)

		f.rollBack("v1").mustSucceed().checkWarnings(hasNoCheck)

		f.checkReleases("v0 v0")
	})
}

func TestRunThatHasStartedANodeNeedsNoCheck(t *testing.T) {
	t.Parallel()
	withFleet(t, 3, func(_ *testing.T, f *fleet) {
		f.cancelDeployAt("n1", "v1")
		f.Fault(testutil.WithoutChecks("n2", "n3"))
		f.deploy("v2").checkWaitIsRefused(hasNoCheck)

		f.deploy("v1").mustSucceed().checkWarnings(hasNoCheck)

		f.checkReleases("v1 v1 v1")
	})
}

func TestSuspectThatLostItsServiceNeedsNoCheck(t *testing.T) {
	t.Parallel()
	withFleet(t, 3, func(_ *testing.T, f *fleet) {
		f.on("v1", failsDeregistered)
		f.deploy("v1").mustFail(consulexec.ErrHalted)
		f.on("v2", registers(service))
		repair := f.Fault(testutil.WithoutChecks("n1", "n3"))
		f.deploy("v2").checkWaitIsRefused(hasNoCheck + " on n3,")
		repair()

		f.deploy("v2").mustSucceed().checkWarnings(cutsShort)

		f.checkReleases("v2 v2 v2")
	})
}

func TestServersNeedNoCheck(t *testing.T) {
	t.Parallel()
	servers := nodeOptions{"n1": exectest.ConsulServer(), "n2": exectest.ConsulServer()}
	withCustomFleet(t, 2, servers, func(_ *testing.T, f *fleet) {
		opts := with(waitsForHealth, consulexec.WithService("consul"), consulexec.WithNodes("n1", "n2"))

		f.start("upgrade", "v1", opts...).mustSucceed().checkWarnings()
	})
}

func TestSlowCheckStopsABadReleaseAtItsFirstBatch(t *testing.T) {
	isRollback := func(kind rolloutKind) bool { return kind.name == "a rollback" }
	deploys := slices.DeleteFunc(slices.Clone(allKinds), isRollback)
	forEachKind(t, deploys, func(f *fleet, rollOut rollOutFunc) {
		f.Fault(testutil.ChecksEvery(slowInterval))
		f.on("v1", breaksSlowly)

		rollOut().mustFail(consulexec.ErrHalted)

		f.checkReleases("v1 v0 v0 v0")
	})
}

func TestRunAndDryRunSayThatTheyWaitLonger(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(t *testing.T, f *fleet) {
		f.Fault(testutil.ChecksEvery(slowInterval, "n2"))

		plan, err := f.plan("v1")
		must(t, err)
		if !slices.EqualFunc(plan.Warnings, []string{waitsLonger}, strings.Contains) {
			t.Errorf("the plan has the warnings %q, want one with %q", plan.Warnings, waitsLonger)
		}
		if plan.HealthyTime != slowLag {
			t.Errorf("the plan has the healthy time %v, want %v", plan.HealthyTime, slowLag)
		}

		var waits []time.Duration
		noteWait := consulexec.OnEvent(func(event consulexec.Event) {
			if event.Type == consulexec.EventHealthWait {
				waits = append(waits, time.Until(event.Until))
			}
		})
		f.deploy("v1", noteWait).mustSucceed().
			checkWarnings(waitsLonger + ", because check service:web on n2")
		if want := []time.Duration{slowLag, slowLag}; !slices.Equal(waits, want) {
			t.Errorf("the run has announced the waits %v, want %v", waits, want)
		}
	})
}

func TestLongerWaitDoesNotChangeTheOptionsOfARun(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(t *testing.T, f *fleet) {
		f.cancelDeployAt("n1", "v1")
		before := f.Keys(recordFolder("deploy-v1") + "calls/")
		f.Fault(testutil.ChecksEvery(slowInterval))

		f.deploy("v1").mustSucceed().checkWarnings(waitsLonger)

		after := f.Keys(recordFolder("deploy-v1") + "calls/")
		if len(after) != 1 || !slices.Equal(after, before) {
			t.Errorf("the record has the calls %q, want only %q", after, before)
		}
	})
}

func TestCheckMayAddFiveMinutesToTheWaitsOfANewRun(t *testing.T) {
	t.Parallel()
	const longest = (5*time.Minute + minHealthyTime - 10*time.Second) / 2
	withFleet(t, 1, func(t *testing.T, f *fleet) {
		repair := f.Fault(testutil.ChecksEvery(longest))
		_, err := f.plan("v1", withoutFloor)
		must(t, err)
		repair()

		f.Fault(testutil.ChecksEvery(longest + time.Second))
		f.deploy("v1", withoutFloor).checkWaitIsRefused("give WithMinHealthyTime(5m6s)")

		asAdvised := consulexec.WithMinHealthyTime(5*time.Minute + 6*time.Second)
		f.start("", "v1", oneByOne, withoutFloor, consulexec.WithService(service), asAdvised).
			mustSucceed().checkWarnings()
	})
}

func TestRunThatHasStartedANodeAddsFiveMinutesForAVerySlowCheck(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(_ *testing.T, f *fleet) {
		f.Fault(testutil.ChecksEvery(time.Hour))
		patient := f.newCaller()
		asAdvised := consulexec.WithMinHealthyTime(3 * time.Hour)
		patient.deploy("v1", asAdvised, atAck("n1", patient.cancel)).mustFail(context.Canceled)
		f.after(9*time.Minute, func() { f.SetHealth("n2", service, api.HealthCritical) })

		deploy := f.deploy("v1").mustFail()

		deploy.checkWarnings("must stay healthy for 5m4s", tooSlow)
		deploy.checkState("n1", consulexec.StateSucceeded)
		deploy.checkState("n2", consulexec.StateFailed)
		deploy.checkTakesLessThan(11 * time.Minute)
	})
}

func TestVerySlowCheckBesideAQuickOneDoesNotLengthenTheWait(t *testing.T) {
	t.Parallel()
	certificate := testutil.SecondCheck("certificate", time.Hour, api.HealthPassing)
	const warning = "check certificate on n1 runs every 1h0m0s with a timeout of 10s, which is " + tooSlow

	runOnFleet(t, "from the start", 2, func(t *testing.T, f *fleet) {
		f.Fault(certificate)

		plan, err := f.plan("v1")
		must(t, err)
		hasWarning := slices.EqualFunc(plan.Warnings, []string{warning}, strings.Contains)
		if plan.HealthyTime != minHealthyTime || !hasWarning {
			t.Errorf("the plan has the healthy time %v and the warnings %q, want %v and %q",
				plan.HealthyTime, plan.Warnings, minHealthyTime, warning)
		}

		deploy := f.deploy("v1").mustSucceed()
		deploy.checkWarnings(warning)
		deploy.checkTakesLessThan(slowLag)
	})
	runOnFleet(t, "added by the release", 2, func(_ *testing.T, f *fleet) {
		f.on("v1", causes(certificate), "n1")

		deploy := f.deploy("v1").mustSucceed()

		deploy.checkWarnings(warning)
		deploy.checkTakesLessThan(slowLag)
	})
}

// causes returns a script that succeeds, and leaves a fault in place.
func causes(fault exectest.Fault) script {
	return func(_ context.Context, f *fleet, _ string) int {
		f.Fault(fault)
		return 0
	}
}

func TestVerySlowCheckMustPassAndIsExplainedIfItHasNotRun(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(_ *testing.T, f *fleet) {
		f.on("v1", causes(testutil.SecondCheck("certificate", time.Hour, api.HealthCritical, "n1")))

		f.deploy("v1").mustFail(consulexec.ErrHalted).
			checkErrorSays("check certificate is critical: it has not run yet", `status = "passing"`)

		f.checkReleases("v1 v0")
	})
}

// checkLosses are the ways in which a release can leave n1 without a check that is worth waiting for.
var checkLosses = map[string]struct {
	fault  exectest.Fault
	advice string
	follow func(*fleet) *call
}{
	"no check": {
		fault:  testutil.WithoutChecks("n1"),
		advice: "has lost its health check: if that is intended, start a new run without WithMinHealthyTime",
		follow: func(f *fleet) *call {
			return f.start("again", "v1", oneByOne, consulexec.WithService(service))
		},
	},
	"only a very slow check": {
		fault:  testutil.ChecksEvery(3*time.Minute, "n1"),
		advice: "has lost its quick health check: if that is intended, raise WithMinHealthyTime to 6m10s",
		follow: func(f *fleet) *call {
			return f.deploy("v1", consulexec.WithMinHealthyTime(370*time.Second))
		},
	},
}

func TestNodeThatLosesItsQuickCheckIsUnhealthy(t *testing.T) {
	t.Parallel()
	for name, loss := range checkLosses {
		runOnFleet(t, name, 3, func(_ *testing.T, f *fleet) {
			f.on("v1", causes(loss.fault), "n1")

			for range 2 {
				deploy := f.deploy("v1").mustFail(consulexec.ErrHalted)
				deploy.checkErrorSays(loss.advice)
				deploy.checkTakesLessThan(slowLag)
				f.checkReleases("v1 v0 v0")
			}

			loss.follow(f).mustSucceed()
			f.checkReleases("v1 v1 v1")
		})
		runOnFleet(t, name+", without an ID", 2, func(_ *testing.T, f *fleet) {
			f.on("v1", causes(loss.fault))

			f.start("", "v1", rollout...).mustFail(consulexec.ErrHalted).checkErrorSays(loss.advice)
		})
	}
}

func TestNextDeployMustRestoreTheLostCheck(t *testing.T) {
	t.Parallel()
	for name, loss := range checkLosses {
		runOnFleet(t, name, 3, func(_ *testing.T, f *fleet) {
			var restore func()
			f.on("v1", func(context.Context, *fleet, string) int {
				restore = f.Fault(loss.fault)
				return 0
			})
			f.deploy("v1").mustFail(consulexec.ErrHalted)

			f.deploy("v2").mustFail(consulexec.ErrHalted).checkErrorSays(loss.advice)
			f.checkReleases("v2 v0 v0")

			f.on("v3", func(context.Context, *fleet, string) int {
				restore()
				return 0
			}, "n1")
			f.deploy("v3").mustSucceed().checkTakesLessThan(slowLag)
			f.checkReleases("v3 v3 v3")
		})
	}
}

func TestFixedReleaseIsNotRefusedAfterARunThatLeftTheCheckLost(t *testing.T) {
	t.Parallel()
	between := map[string]func(*fleet) *call{
		"a rollback":   func(f *fleet) *call { return f.rollBack("v1") },
		"an exclusion": func(f *fleet) *call { return f.deploy("v2", consulexec.WithoutNodes("n1")) },
	}
	for name, run := range between {
		runOnFleet(t, name, 3, func(_ *testing.T, f *fleet) {
			var restore func()
			f.on("v1", func(context.Context, *fleet, string) int {
				restore = f.Fault(testutil.WithoutChecks("n1"))
				return 0
			})
			f.deploy("v1").mustFail(consulexec.ErrHalted)
			run(f).mustSucceed()

			f.on("v3", func(context.Context, *fleet, string) int {
				restore()
				return 0
			}, "n1")
			f.deploy("v3").mustSucceed()
			f.checkReleases("v3 v3 v3")
		})
	}
}

func TestRollbackMayRemoveTheCheck(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(_ *testing.T, f *fleet) {
		f.deploy("v1").mustSucceed()
		f.on("v0", causes(testutil.WithoutChecks()))

		f.rollBack("v1").mustSucceed().checkWarnings(hasNoCheck)
	})
}

func TestRunAndDryRunSayIfTheTimingOfTheChecksIsUnknown(t *testing.T) {
	t.Parallel()
	advice := []string{"WithMinHealthyTime(4s) is at least twice the TTL"}
	tests := map[string]struct {
		fields string
		want   []string
	}{
		"TTL":                      {fields: `"Type":"ttl","Interval":""`, want: advice},
		"alias":                    {fields: `"Type":"alias","Interval":""`, want: advice},
		"TTL in a top-level block": {fields: `"Type":"","Interval":"0s"`, want: advice},
		"TTL on Consul 1.8":        {fields: `"Type":"ttl"`},
		"HTTP on Consul 1.8":       {fields: `"Type":"http"`},
	}
	for name, test := range tests {
		runOnFleet(t, name, 2, func(t *testing.T, f *fleet) {
			f.Fault(testutil.ChecksWithFields(test.fields))

			plan, err := f.plan("v1")
			must(t, err)
			if !slices.EqualFunc(plan.Warnings, test.want, strings.Contains) {
				t.Errorf("the plan has the warnings %q, want them to contain %q", plan.Warnings, test.want)
			}
			f.deploy("v1").mustSucceed().checkWarnings(test.want...)
		})
	}
}

func TestCheckOfUnknownTypeMayBeAScriptThatHangs(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(_ *testing.T, f *fleet) {
		f.Fault(testutil.ChecksWithFields(`"Type":"","Interval":"1s","Timeout":"0s"`))
		f.on("v1", func(_ context.Context, f *fleet, node string) int {
			f.after(31*time.Second, func() { f.SetHealth(node, service, api.HealthCritical) })
			return 0
		})

		f.deploy("v1").mustFail(consulexec.ErrHalted).checkWarnings("must stay healthy for 32s")

		f.checkReleases("v1 v0")
	})
}

// A slow check needs as long to show that a node has recovered.
func TestCrashEndsAWaitOnlyAfterTheLongerHealthyTime(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(_ *testing.T, f *fleet) {
		f.Fault(testutil.ChecksEvery(slowInterval))
		f.on("v1", func(_ context.Context, f *fleet, _ string) int {
			f.SetHealth("n1", service, api.HealthCritical)
			f.after(slowInterval, func() { f.SetHealth("n1", service, api.HealthPassing) })
			return 0
		}, "n2")

		f.deploy("v1", consulexec.WithHealthyDeadline(time.Minute)).mustSucceed()
	})
}

func TestWaitAllowsForACheckThatTheReleaseSlowsDown(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(_ *testing.T, f *fleet) {
		f.on("v1", func(ctx context.Context, f *fleet, node string) int {
			f.Fault(testutil.ChecksEvery(slowInterval, node))
			return breaksSlowly(ctx, f, node)
		})

		f.deploy("v1").mustFail(consulexec.ErrHalted).checkWarnings(waitsLonger)

		f.checkReleases("v1 v0")
	})
}

func TestChecksOfANodeDoNotLengthenAWait(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(_ *testing.T, f *fleet) {
		f.SetHealth("n1", "", api.HealthPassing)
		f.Fault(testutil.EditChecks(func(check *api.HealthCheck) bool {
			if check.CheckID == "node" {
				check.Definition.IntervalDuration = time.Hour
			}
			return true
		}))

		deploy := f.deploy("v1")

		deploy.mustSucceed().checkWarnings()
		deploy.checkTakesLessThan(slowLag)
	})
}

func TestNothingLengthensTheWaitsOfARollback(t *testing.T) {
	t.Parallel()
	withFleet(t, 3, func(_ *testing.T, f *fleet) {
		f.failOnSecondNode()
		f.Fault(testutil.ChecksEvery(time.Hour))
		f.deploy("v2").checkWaitIsRefused("runs every 1h0m0s")

		rollback := f.rollBack("v1", consulexec.WithoutNodes("n2")) // a suspect that helps to meet the floor

		rollback.mustSucceed().checkWarnings("may miss a failure", "leaves out n2")
		rollback.checkTakesLessThan(slowLag)
	})
}

func TestFloorDoesNotCountOnASuspectUntilItsSlowCheckHasRun(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(_ *testing.T, f *fleet) {
		f.Fault(testutil.ChecksEvery(slowInterval))
		f.on("v1", func(ctx context.Context, f *fleet, node string) int {
			breaksSlowly(ctx, f, node)
			return 1
		})
		f.deploy("v1").mustFail(consulexec.ErrHalted)

		f.deploy("v2", consulexec.WithoutNodes("n1")).
			mustFail(consulexec.ErrHalted, consulexec.ErrMinAvailable)

		f.checkReleases("v1 v0")
	})
}
