package deploys

import (
	"context"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

// This file tests that no service comes back worse from a rollout that watches all services, and that
// the rollout says what it does not watch.

func setsInstance(id, status string) change {
	return func(f *fleet, node string) { f.SetHealth(node, id, status) }
}

func TestServiceNeedsAsManyInstancesAgain(t *testing.T) {
	t.Parallel()
	kills := setsInstance("cache-0", api.HealthCritical)
	onlySecond := leaves(exectest.WithServiceInstance("cache-1", "cache"))
	const (
		wasPassing = "service cache was passing before the command"
		wasServing = "service cache was serving before the command"
		oneOfTwo   = "service cache has only 1 of the 2 instances that were "
	)
	tests := map[string]struct {
		instances   string
		hasLeftover bool // the second instance has no check
		during      change
		want        string
	}{
		"a warning is killed":   {instances: "cache?", during: kills, want: wasServing},
		"a warning deregisters": {instances: "cache?", during: leaves(), want: wasServing},
		"one of two is killed":  {instances: "cache,cache", during: kills, want: oneOfTwo + "passing"},
		"one of two leaves":     {instances: "cache,cache", during: onlySecond, want: oneOfTwo + "passing"},
		"a standby is killed":   {instances: "cache?,cache", during: kills, want: oneOfTwo + "serving"},

		"beside a leftover": {instances: "cache,cache", hasLeftover: true, during: kills, want: wasPassing},
		"only a leftover remains": {
			instances: "cache,cache", hasLeftover: true, during: onlySecond,
			want: wasPassing + ", but only an instance without a check is left",
		},
	}
	for name, test := range tests {
		runOnLayout(t, name, strings.Repeat(test.instances+" ", 4), func(_ *testing.T, f *fleet) {
			if test.hasLeftover {
				keeps := func(c *api.HealthCheck) bool { return c.ServiceID != "cache-1" }
				f.Fault(testutil.EditChecks(keeps))
			}
			f.on("v1", test.during.script())

			for range 2 { // the second call has only the record
				f.patch("patch").mustFail(consulexec.ErrHalted).checkErrorSays("n1: unhealthy", test.want)
			}
			f.checkReleases("v1 v0 v0 v0")
		})
	}
}

func TestRetryDoesNotTakeTheNodeThatItDamagedForACanary(t *testing.T) {
	t.Parallel()
	for _, instances := range []string{"cache", "cache?", "cache,cache", "cache,web"} {
		runOnLayout(t, instances, strings.Repeat(instances+" ", 4), func(_ *testing.T, f *fleet) {
			f.on("v1", setsInstance("cache-0", api.HealthCritical).script())
			f.patch("patch").mustFail(consulexec.ErrHalted)

			f.patch("retry").mustFail(consulexec.ErrHalted).checkBatches("n1 | n2")
		})
	}
}

func TestInstancesWithoutACheckCountAsOne(t *testing.T) {
	t.Parallel()
	const layout = "cache,cache cache,cache"
	onlyOne := leaves(exectest.WithService("cache"))

	runOnLayout(t, "one of two deregisters", layout, func(_ *testing.T, f *fleet) {
		f.Fault(testutil.WithoutChecks())
		f.on("v1", onlyOne.script())

		f.patch("patch").mustSucceed()
	})
	runOnLayout(t, "the only instance loses its check", "cache cache", func(_ *testing.T, f *fleet) {
		f.on("v1", causes(testutil.WithoutChecks()))

		f.patch("patch").mustSucceed()
	})
}

func TestRollbackWatchesTheServicesOfItsRun(t *testing.T) {
	t.Parallel()
	undo := func(f *fleet, id string) *call {
		return f.start(id, "v0", with(patching, consulexec.WithRollbackOf("patch"))...)
	}
	restores := leaves(hasWeb, hasMail).script()
	hasExtra := exectest.WithService("extra")

	for name, breaks := range map[string]script{
		"an unhealthy node keeps its baseline": leaves(hasWeb, hasExtra).script(),
		"and so does one whose command failed": failsDeregistered,
	} {
		runOnMixedFleet(t, name, func(_ *testing.T, f *fleet) {
			f.on("v1", breaks)
			f.patch("patch").mustFail(consulexec.ErrHalted)

			rollback := undo(f, "undo").mustFail()
			rollback.checkErrorSays("n1: unhealthy", lostMail)
			rollback.checkWarnings()
			undo(f, "undo").mustFail().checkErrorSays(lostMail)

			f.on("v0", restores)
			undo(f, "undo-again").mustSucceed()
		})
	}
	runOnMixedFleet(t, "a verified node gets a new baseline", func(_ *testing.T, f *fleet) {
		f.patch("patch").mustSucceed()
		f.SetServices("n1", hasWeb)
		f.on("v0", leaves(hasWeb).script())

		rollback := undo(f, "undo").mustFail(consulexec.ErrHalted)

		rollback.checkBatches("n1 | n2")
		rollback.checkErrorSays("n2: unhealthy", lostMail)
	})
	runOnMixedFleet(t, "without the services that the run added", func(_ *testing.T, f *fleet) {
		f.SetServices("n4")
		f.on("v1", leaves(hasWeb, hasMail, hasExtra).script())
		f.patch("patch").mustSucceed()
		f.on("v0", restores)

		undo(f, "undo").mustSucceed().checkWarnings()
	})
	runOnMixedFleet(t, "of all services if the run stored none", func(_ *testing.T, f *fleet) {
		f.start("patch", "v1", consulexec.WithNodeRegexp("^n")).mustSucceed()
		f.on("v0", leaves(hasWeb).script())

		undo(f, "undo").mustFail(consulexec.ErrHalted).checkErrorSays("n1: unhealthy", lostMail)
	})
	runOnMixedFleet(t, "the next run of a group inherits nothing", func(_ *testing.T, f *fleet) {
		inGroup := consulexec.WithDeployGroup("patches")
		f.on("v1", leaves(hasWeb).script(), "n1")
		f.patch("patch", inGroup).mustFail(consulexec.ErrHalted)

		f.start("next", "v2", with(patching, inGroup)...).mustSucceed()
	})
}

func TestRepeatedCallKeepsTheBaselineOfTheBatchAtItsGate(t *testing.T) {
	t.Parallel()
	interruptAt := func(f *fleet, node string, end func(*caller)) {
		c := f.newCaller()
		drains := consulexec.WithGate(func(_ context.Context, next []string, _ *consulexec.Result) error {
			if next[0] == node {
				f.SetHealth(node, mail, api.HealthMaint)
				end(c)
			}
			return nil
		})
		c.start("patch", "v1", with(patching, oneByOne, drains)...).mustFail(context.Canceled)
	}
	repeat := func(f *fleet) *call { return f.patch("patch", oneByOne, gate(0, nil)) }

	ends := map[string]func(*caller){"cancelled": func(c *caller) { c.cancel() }, "killed": (*caller).kill}
	for name, end := range ends {
		for _, node := range []string{"n1", "n2"} {
			runOnMixedFleet(t, name+" before "+node, func(_ *testing.T, f *fleet) {
				interruptAt(f, node, end)

				repeated := repeat(f).mustFail(consulexec.ErrHalted)

				repeated.checkErrorSays(node+": unhealthy", lostMail)
				repeated.checkWarnings()
			})
		}
	}

	runOnMixedFleet(t, "other nodes get a new baseline", func(_ *testing.T, f *fleet) {
		interruptAt(f, "n2", ends["cancelled"])
		f.on("v1", setsMail(api.HealthPassing).script(), "n2")
		f.SetServices("n3", hasWeb)

		repeat(f).mustSucceed()
	})
}

func TestNodeThatAnAnswerLacksHasNoBaseline(t *testing.T) {
	t.Parallel()
	hidesSecondNode := exectest.Fault{
		Match: func(r *http.Request) bool {
			return testutil.ListsServices(r) && strings.ContainsAny(r.URL.Query().Get("filter"), "234")
		},
		Do: exectest.FilteredByACLs,
	}

	runOnMixedFleet(t, "for a while", func(_ *testing.T, f *fleet) {
		f.on("v1", func(_ context.Context, f *fleet, _ string) int {
			f.after(minHealthyTime+3*time.Second, f.Fault(hidesSecondNode))
			return 0
		}, "n1")
		f.on("v1", leaves(hasWeb).script(), "n2")

		f.patch("patch", oneByOne).mustFail(consulexec.ErrHalted).checkErrorSays("n2: unhealthy", lostMail)
	})
	runOnMixedFleet(t, "permanently", func(_ *testing.T, f *fleet) {
		f.on("v1", causes(hidesSecondNode))

		f.patch("patch", oneByOne).mustFail().checkErrorSays("the answer lacks")
		f.checkReleases("v1 v0 v0 v0")
	})
	runOnMixedFleet(t, "from the start", func(_ *testing.T, f *fleet) {
		f.Fault(hidesSecondNode)

		f.patch("").mustFail(consulexec.ErrUnavailable).checkErrorSays("the answer lacks")
		f.checkReleases("v0 v0 v0 v0")
	})
	runOnMixedFleet(t, "unless it has left", func(_ *testing.T, f *fleet) {
		leavesAtGate := func(_ context.Context, next []string, _ *consulexec.Result) error {
			if next[0] == "n2" {
				f.Leave("n2")
			}
			return nil
		}

		patch := f.patch("patch", oneByOne, consulexec.WithGate(leavesAtGate)).mustFail()

		patch.checkState("n2", consulexec.StateDown)
		f.checkReleases("v1 v0 v1 v1")
	})
}

// checkPatchWarnings checks the warnings of a patch that succeeds, and of its dry run.
func (f *fleet) checkPatchWarnings(want ...string) {
	f.t.Helper()
	planned := f.planPatch().Warnings
	patch := f.patch("patch").mustSucceed()

	patch.checkWarnings(want...)
	if strings.Join(planned, "\n") != strings.Join(patch.warnings, "\n") {
		f.t.Errorf("the plan has the warnings %q, want those of the run, %q", planned, patch.warnings)
	}
}

func TestRolloutNamesTheServicesThatAreCriticalAlready(t *testing.T) {
	t.Parallel()
	runOnLayout(t, "on later nodes too", "a a,b! a,b? c!,c b! b b b", func(_ *testing.T, f *fleet) {
		f.checkPatchWarnings(notWatched + "b on n2, n5")
	})
	runOnLayout(t, "briefly", "a!,b!,c!,d!,e!,f!,g! a! a! a! a!", func(_ *testing.T, f *fleet) {
		f.checkPatchWarnings(notWatched +
			"a on n1, n2, n3, and 2 more; b on n1; c on n1; d on n1; e on n1; and 2 more")
	})
	runOnLayout(t, "the sixth comes later", "a!,b!,c!,d!,e! f!", func(_ *testing.T, f *fleet) {
		f.patch("patch").mustSucceed().checkWarnings("e on n1; and 1 more", notWatched+"f on n2")
	})
	runOnLayout(t, "before their batch", "a,b! a,b!,c a,c a,c", func(t *testing.T, f *fleet) {
		f.on("v1", change(func(f *fleet, _ string) { f.provide("a a,b!,c! a,c! a,c!") }).script(), "n1")

		var events []string
		note := consulexec.OnEvent(func(event consulexec.Event) {
			switch event.Type {
			case consulexec.EventWarning:
				events = append(events, strings.TrimPrefix(event.Err.Error(), notWatched))
			case consulexec.EventBatch:
				events = append(events, strings.Join(event.Nodes, " "))
			}
		})
		f.patch("patch", oneByOne, note).mustSucceed()

		const want = "b on n1, n2 | n1 | c on n2 | n2 | n3 | n4"
		if got := strings.Join(events, " | "); got != want {
			t.Errorf("got the warnings and batches %q, want %q", got, want)
		}
	})
	runOnLayout(t, "unless the call starts no node", "a,b! a,b! a,b!", func(_ *testing.T, f *fleet) {
		f.on("v1", leaves().script())
		f.patch("patch").mustFail(consulexec.ErrHalted).checkWarnings(notWatched)

		f.patch("patch").mustFail(consulexec.ErrHalted).checkWarnings()
	})
}

func TestRolloutWarnsOnceIfTheTokenHidesServices(t *testing.T) {
	t.Parallel()
	withMixedFleet(t, func(_ *testing.T, f *fleet) {
		marksAsFiltered := func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			w.Header().Set("X-Consul-Results-Filtered-By-ACLs", "true")
			next.ServeHTTP(w, r)
		}
		f.Fault(exectest.Fault{Match: testutil.ListsServices, Do: marksAsFiltered})

		f.checkPatchWarnings("the token may not read every service")
	})
}

func TestRolloutWarnsOnceOfServicesWithOnlyTTLChecks(t *testing.T) {
	t.Parallel()
	withMixedFleet(t, func(_ *testing.T, f *fleet) {
		f.Fault(testutil.ChecksWithFields(`"Type":"ttl","Interval":""`))

		f.checkPatchWarnings("service mail on n1 relies on TTL or alias checks")
	})
}
