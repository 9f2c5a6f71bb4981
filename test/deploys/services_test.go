package deploys

import (
	"bytes"
	"context"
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

// This file tests rollouts that name no service, and so watch all services on their nodes.

const (
	mail     = "mail"
	lostMail = "service mail was passing before the command"

	seesNoCheck = "has a health check that the token may read"
	notWatched  = "already critical, and so not watched: "
)

var (
	patching = with(waitsForHealth, consulexec.WithNodeRegexp("^n"), consulexec.WithBatches("1", "100%"))

	hasWeb  = exectest.WithService(service)
	hasMail = exectest.WithServiceInstance("smtp", mail)
)

// withMixedFleet is withFleet for four nodes, each of which has the services web and mail.
func withMixedFleet(t *testing.T, test func(*testing.T, *fleet)) {
	withFleet(t, 4, func(t *testing.T, f *fleet) {
		for _, node := range f.names {
			f.SetServices(node, hasWeb, hasMail)
		}
		test(t, f)
	})
}

// runOnMixedFleet is withMixedFleet in a parallel subtest.
func runOnMixedFleet(t *testing.T, name string, test func(*testing.T, *fleet)) {
	t.Run(name, func(t *testing.T) {
		t.Parallel()
		withMixedFleet(t, test)
	})
}

// patch starts a rollout of v1 without a service.
func (f *fleet) patch(id string, more ...consulexec.Option) *call {
	return f.start(id, "v1", with(patching, more...)...)
}

// A change is something that happens to a node.
type change func(f *fleet, node string)

// script returns a script that makes the change and succeeds.
func (do change) script() script {
	return func(_ context.Context, f *fleet, node string) int {
		do(f, node)
		return 0
	}
}

func setsMail(status string) change {
	return func(f *fleet, node string) { f.SetHealth(node, mail, status) }
}

func leaves(services ...exectest.NodeOption) change {
	return func(f *fleet, node string) { f.SetServices(node, services...) }
}

var mailLosses = map[string]change{
	"critical":     setsMail(api.HealthCritical),
	"warning":      setsMail(api.HealthWarning),
	"drained":      setsMail(api.HealthMaint),
	"deregistered": leaves(hasWeb),
	"broken under a new ID": func(f *fleet, node string) {
		f.SetServices(node, hasWeb, exectest.WithServiceInstance("smtp-2", mail))
		f.SetHealth(node, mail, api.HealthCritical)
	},
	"left to Nomad": leaves(hasWeb, exectest.WithServiceInstance("_nomad-task-1", mail)),
}

func TestRolloutHaltsIfAnyServiceOfItsNodeIsLost(t *testing.T) {
	t.Parallel()
	for name, lose := range mailLosses {
		runOnMixedFleet(t, name+", without an ID", func(_ *testing.T, f *fleet) {
			f.on("v1", lose.script())

			patch := f.patch("").mustFail(consulexec.ErrHalted)

			patch.checkErrorSays("n1: unhealthy", lostMail)
			patch.checkWarnings()
			f.checkReleases("v1 v0 v0 v0")
		})
		runOnMixedFleet(t, name+", in repeated calls", func(_ *testing.T, f *fleet) {
			f.on("v1", lose.script(), "n1")
			for range 2 {
				f.patch("patch").mustFail(consulexec.ErrHalted).checkErrorSays(lostMail)
			}

			f.SetServices("n1", hasWeb, hasMail)
			f.patch("patch").mustSucceed().checkBatches("n2 n3 | n4")
		})
		runOnMixedFleet(t, name+", in a retry", func(_ *testing.T, f *fleet) {
			f.on("v1", lose.script())
			f.patch("patch").mustFail(consulexec.ErrHalted)

			f.patch("retry").mustFail(consulexec.ErrHalted).checkBatches("n1 | n2")
		})
	}
}

func TestServiceMayComeBackInAnotherForm(t *testing.T) {
	t.Parallel()
	second := exectest.WithServiceInstance("smtp-2", mail)
	tests := map[string]struct {
		before, during change
		warnings       []string
	}{
		"under a new ID":  {during: leaves(hasWeb, second)},
		"in another case": {during: leaves(hasWeb, exectest.WithService("MAIL"))},
		"late": {during: func(f *fleet, node string) {
			f.SetServices(node)
			f.after(healthyDeadline-2*time.Second, func() { f.SetServices(node, hasWeb, hasMail) })
		}},
		"with more instances": {during: leaves(hasWeb, hasMail, second)},
		"better":              {before: setsMail(api.HealthWarning), during: setsMail(api.HealthPassing)},
		"with its warning":    {before: setsMail(api.HealthWarning), during: setsMail(api.HealthWarning)},
		"unless it was critical": {
			before:   setsMail(api.HealthCritical),
			during:   leaves(hasWeb),
			warnings: []string{notWatched + "mail on n1, n2, n3, and 1 more"},
		},
		"unless it is new":     {before: leaves(hasWeb), during: mailLosses["broken under a new ID"]},
		"unless Nomad runs it": {before: mailLosses["left to Nomad"], during: leaves(hasWeb)},
	}
	for name, test := range tests {
		runOnMixedFleet(t, name, func(_ *testing.T, f *fleet) {
			for _, node := range f.names {
				if test.before != nil {
					test.before(f, node)
				}
			}
			f.on("v1", test.during.script())

			patch := f.patch("patch").mustSucceed()

			patch.checkBatches("n1 | n2 n3 | n4")
			patch.checkWarnings(test.warnings...)
		})
	}
}

func TestServiceWithoutACheckMustStayRegistered(t *testing.T) {
	t.Parallel()
	withMixedFleet(t, func(_ *testing.T, f *fleet) {
		f.Fault(testutil.WithoutChecks())
		f.on("v1", leaves(hasWeb).script())

		patch := f.patch("").mustFail(consulexec.ErrHalted)

		patch.checkErrorSays(lostMail + ", but is not in the catalog")
		patch.checkWarnings(seesNoCheck)
	})
}

func (f *fleet) planPatch(more ...consulexec.Option) *consulexec.Plan {
	f.t.Helper()
	plan, err := f.newCaller().prepare("patch", "v1", with(patching, more...)...).Plan(f.t.Context())
	must(f.t, err)
	return plan
}

func TestServicesAreThoseJustBeforeTheBatch(t *testing.T) {
	t.Parallel()
	runOnMixedFleet(t, "one fails meanwhile", func(_ *testing.T, f *fleet) {
		f.on("v1", change(func(f *fleet, _ string) { f.SetServices("n3", hasWeb) }).script(), "n1")

		f.patch("patch").mustSucceed()
	})
	runOnMixedFleet(t, "one recovers meanwhile", func(_ *testing.T, f *fleet) {
		f.SetHealth("n3", mail, api.HealthCritical)
		f.on("v1", change(func(f *fleet, _ string) { f.SetServices("n3", hasWeb, hasMail) }).script(), "n1")
		f.on("v1", leaves(hasWeb).script(), "n3")

		f.patch("patch").mustFail(consulexec.ErrHalted).checkErrorSays("n3: unhealthy", lostMail)
	})
	runOnMixedFleet(t, "the gate drains one", func(_ *testing.T, f *fleet) {
		drain := consulexec.WithGate(func(_ context.Context, next []string, _ *consulexec.Result) error {
			f.SetHealth(next[0], mail, api.HealthMaint)
			return nil
		})
		f.on("v1", setsMail(api.HealthPassing).script(), "n1")

		patch := f.patch("patch", drain).mustFail(consulexec.ErrHalted)

		patch.checkBatches("n1 | n2 n3")
		patch.checkErrorSays("n2: unhealthy", lostMail)
	})
	runOnMixedFleet(t, "the caller dies before it learns of the ack", func(_ *testing.T, f *fleet) {
		c := f.newCaller()
		f.on("v1", leaves(hasWeb).script())
		kill := testutil.OnBatch(func(int, []string) { f.after(ackTime/2, c.kill) })
		c.start("patch", "v1", with(patching, kill)...).mustFail(context.Canceled)

		f.patch("patch").mustFail(consulexec.ErrHalted).checkErrorSays("n1: unhealthy", lostMail)
	})
}

func TestServicesCountOnlyUntilTheirNodeIsHealthy(t *testing.T) {
	t.Parallel()
	runOnMixedFleet(t, "in one call", func(_ *testing.T, f *fleet) {
		f.on("v1", change(func(f *fleet, _ string) { f.SetServices("n1") }).script(), "n2")

		f.patch("", oneByOne).mustSucceed()
	})
	runOnMixedFleet(t, "even if the node was unhealthy since", func(_ *testing.T, f *fleet) {
		f.on("v1", change(func(f *fleet, _ string) { f.KillAgent("n1") }).script(), "n2")
		f.patch("patch", oneByOne).mustFail(consulexec.ErrHalted).checkState("n1", consulexec.StateFailed)
		f.StartAgent("n1")
		f.SetServices("n1")

		f.patch("patch", oneByOne).mustSucceed()
	})
}

func TestChecksOfAnyServiceLengthenOnlyTheWaitOfTheirNode(t *testing.T) {
	t.Parallel()
	tests := map[string]struct {
		fault    exectest.Fault
		want     time.Duration // for n2
		warnings []string
	}{
		"slow": {
			fault:    testutil.ChecksEvery(slowInterval, "n2"),
			want:     slowLag,
			warnings: []string{"some nodes must stay healthy for up to 40s"},
		},
		"very slow beside a quick one": {
			fault:    testutil.SecondCheck("certificate", time.Hour, api.HealthPassing, "n2"),
			want:     minHealthyTime,
			warnings: []string{"check certificate on n2"},
		},
		"only very slow": {
			fault:    testutil.ChecksEvery(time.Hour, "n2"),
			want:     minHealthyTime,
			warnings: []string{tooSlow},
		},
	}
	for name, test := range tests {
		runOnMixedFleet(t, name, func(t *testing.T, f *fleet) {
			f.Fault(test.fault)
			if got := f.planPatch().HealthyTime; got != test.want {
				t.Errorf("the plan has the healthy time %v, want %v", got, test.want)
			}

			var waits []time.Duration
			noteWait := consulexec.OnEvent(func(event consulexec.Event) {
				if event.Type == consulexec.EventHealthWait {
					waits = append(waits, time.Until(event.Until))
				}
			})
			patch := f.patch("patch", oneByOne, noteWait).mustSucceed()

			patch.checkWarnings(test.warnings...)
			patch.checkTakesLessThan(test.want + 7*minHealthyTime)
			want := []time.Duration{minHealthyTime, test.want, minHealthyTime, minHealthyTime}
			if !slices.Equal(waits, want) {
				t.Errorf("the run has announced the waits %v, want %v", waits, want)
			}
		})
	}

	runOnMixedFleet(t, "long enough for a failure", func(_ *testing.T, f *fleet) {
		f.Fault(testutil.ChecksEvery(slowInterval))
		f.on("v1", breaksSlowly)

		f.patch("").mustFail(consulexec.ErrHalted).checkBatches("n1")
	})
}

func TestRolloutWarnsOnlyIfNoSelectedNodeHasAServiceCheck(t *testing.T) {
	t.Parallel()
	withMixedFleet(t, func(t *testing.T, f *fleet) {
		f.Fault(testutil.WithoutChecks("n1", "n2", "n3"))
		if warnings := f.planPatch().Warnings; warnings != nil {
			t.Errorf("the plan has the warnings %q, want none", warnings)
		}

		f.patch("").mustSucceed().checkWarnings()
		f.patch("", consulexec.WithoutNodes("n4")).mustSucceed().checkWarnings(seesNoCheck)
	})
}

func TestRunOfAnEarlierReleaseWatchesNoServices(t *testing.T) {
	t.Parallel()
	withMixedFleet(t, func(t *testing.T, f *fleet) {
		f.on("v1", leaves(hasWeb).script())
		f.patch("patch").mustFail(consulexec.ErrHalted)
		key := f.Keys(recordFolder("patch") + "calls/")[0]
		pair, _, err := f.Client().KV().Get(key, nil)
		must(t, err)
		f.Put(key, bytes.ReplaceAll(pair.Value, []byte("WatchesServices"), []byte("Unknown")))

		c := f.newCaller()
		c.start("patch", "v1", with(patching, oneByOne, atAck("n2", c.cancel))...).mustFail(context.Canceled)
		f.patch("patch", oneByOne).mustSucceed().checkWarnings()
	})
}

func TestCallIsRefusedIfTheStoredServicesAreDamaged(t *testing.T) {
	t.Parallel()
	withMixedFleet(t, func(_ *testing.T, f *fleet) {
		f.on("v1", leaves(hasWeb).script())
		f.patch("patch").mustFail(consulexec.ErrHalted)
		f.Put(f.Keys(recordFolder("patch") + "targets/services/")[0], []byte(`{"Passing":1}`))

		f.patch("patch").mustBeRefused(consulexec.ErrInvalidRecord)
	})
}

func TestServicesAreWatchedIfTheListOfTheWebUIIsBlocked(t *testing.T) {
	t.Parallel()
	for name, blocks := range map[string]exectest.Action{
		"by the agent":           exectest.Deny,
		"by a gateway, with 403": exectest.Respond(http.StatusForbidden, "Forbidden"),
		"by a gateway, with 404": exectest.Respond(http.StatusNotFound, "Not Found"),
	} {
		runOnMixedFleet(t, name, func(_ *testing.T, f *fleet) {
			f.Fault(exectest.Fault{Match: exectest.Path(http.MethodGet, "/v1/internal/"), Do: blocks})
			f.on("v1", leaves(hasWeb).script(), "n2")

			patch := f.patch("patch").mustFail(consulexec.ErrHalted)

			patch.checkErrorSays("n2: unhealthy", lostMail)
			patch.checkTakesLessThan(time.Minute)
		})
	}
}

func TestBatchDoesNotStartIfItsServicesCannotBeRead(t *testing.T) {
	t.Parallel()
	withMixedFleet(t, func(_ *testing.T, f *fleet) {
		readsLaterNodes := func(r *http.Request) bool {
			return testutil.ListsServices(r) && strings.ContainsAny(r.URL.Query().Get("filter"), "234")
		}
		f.on("v1", causes(exectest.Fault{Match: readsLaterNodes, Do: exectest.RefuseConnection}))

		f.patch("", oneByOne).mustFail().checkErrorSays("Consul has failed for more than 30s")

		f.checkReleases("v1 v0 v0 v0")
	})
}

// With so many nodes, most polls are brief.
func TestBriefPollsSeeEveryService(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"critical", "warning", "deregistered"} {
		runOnFleet(t, name, 100, func(t *testing.T, f *fleet) {
			const healthyTime, lostAfter = 20 * time.Second, 10 * time.Second
			f.SetServices("n1", hasWeb, hasMail)
			f.after(lostAfter, func() { mailLosses[name](f, "n1") })
			f.after(lostAfter+2*time.Second, func() { f.SetServices("n1", hasWeb, hasMail) })

			result := f.patch("", consulexec.WithNodes("n1"), consulexec.WithMinHealthyTime(healthyTime),
				consulexec.WithHealthyDeadline(time.Minute)).mustSucceed().wait()

			if took := result.Ended.Sub(result.Started); took < lostAfter+healthyTime {
				t.Errorf("the run has taken %v, want the failure to restart its healthy time", took)
			}
			isRead := func(r exectest.Request) bool { return r.Path == "/v1/internal/ui/nodes" }
			reads := slices.DeleteFunc(f.Requests(), func(r exectest.Request) bool { return !isRead(r) })
			if len(reads) > 6 {
				t.Errorf("the run has read the services %d times, want brief polls instead", len(reads))
			}
		})
	}
}
