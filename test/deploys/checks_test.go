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
			want:  []string{"on n3 runs every 10m0s", "give WithMinHealthyTime(20m10s)"},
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
		f.Fault(testutil.WithoutChecks())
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

func TestRunThatHasStartedANodeWaitsForAVerySlowCheck(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(_ *testing.T, f *fleet) {
		f.cancelDeployAt("n1", "v1")
		f.Fault(testutil.ChecksEvery(3*time.Minute, "n1"))
		f.after(6*time.Minute, func() { f.SetHealth("n1", service, api.HealthCritical) })

		f.deploy("v1").mustFail(consulexec.ErrHalted).checkWarnings("must stay healthy for 6m10s")

		f.checkReleases("v1 v0")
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
