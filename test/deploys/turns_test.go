package deploys

import (
	"bytes"
	"context"
	"encoding/gob"
	"encoding/json"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
)

// This file tests how a call waits for the callers and the commands of earlier runs.

const (
	awaitsCaller  = `run "deploy-v1" is at work, or has just crashed: waiting up to 45s`
	awaitsCommand = `waiting for the command of run "deploy-v1" to end on n1 (Stop would kill it)`
	cutsShort     = `run "deploy-v1" has not succeeded`
)

// inGroupOfService puts a call into the group of the deploys, even if it does not wait for health.
var inGroupOfService = consulexec.WithDeployGroup(service)

func TestLiveCallerMakesTheNextOneBusy(t *testing.T) {
	t.Parallel()
	tests := map[string]struct {
		script  script
		options options
	}{
		"running a command":  {script: succeedsSlowly},
		"waiting for health": {options: options{consulexec.WithMinHealthyTime(slowTime)}},
		"waiting at a gate":  {options: options{gate(slowTime, nil)}},
	}
	for name, test := range tests {
		runOnFleet(t, name, 2, func(t *testing.T, f *fleet) {
			f.on("v1", test.script)
			first := f.deploy("v1", with(test.options, consulexec.WithNodes("n1"))...).mustBeAccepted()

			began := time.Now()
			next := f.deploy("v2")
			undo := f.rollBack("v1")
			plain := f.start("plain", "v3", inGroupOfService)

			next.mustBeBusyWith("deploy-v1").checkWarnings(awaitsCaller)
			next.checkErrorSays("need a separate group")
			undo.mustBeBusyWith("deploy-v1")
			plain.mustBeBusyWith("deploy-v1")
			if took := time.Since(began); took < busyGrace || took > busyGrace+2*time.Second {
				t.Errorf("the calls were refused after %v, want %v", took, busyGrace)
			}
			first.mustSucceed()
			f.checkReleases("v1 v0")

			// The refusal has not used up the ID.
			f.deploy("v2").mustSucceed()
			f.checkReleases("v2 v2")
		})
	}
}

// The record shows a success while the second call makes the run's first wait for health.
func TestLiveCallerOfARunThatHasSucceededMakesTheNextOneBusy(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(_ *testing.T, f *fleet) {
		f.start("deploy-v1", "v1", consulexec.WithService(service), inGroupOfService).mustSucceed()
		waiting := f.deploy("v1", inGroupOfService, consulexec.WithMinHealthyTime(slowTime))
		time.Sleep(time.Second)

		f.deploy("v2").mustBeBusyWith("deploy-v1")

		waiting.mustSucceed()
		f.checkReleases("v1 v1")
	})
}

func TestRunThatJoinsTheGroupLaterTakesItsTurn(t *testing.T) {
	t.Parallel()
	withFleet(t, 3, func(_ *testing.T, f *fleet) {
		f.on("v1", succeedsSlowly)
		f.deploy("v1", consulexec.WithNodes("n1")).mustBeAccepted()
		f.start("deploy-v2", "v2", consulexec.WithNodes("n2")).mustSucceed()

		f.deploy("v2", consulexec.WithNodes("n3")).mustBeBusyWith("deploy-v1")

		f.checkReleases("v1 v2 v0")
	})
}

func TestBusyErrorSurvivesJSONAndGob(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(t *testing.T, f *fleet) {
		f.on("v1", succeedsSlowly, "n1")
		f.deploy("v1").mustBeAccepted()
		result := f.deploy("v2").wait()

		var fromJSON consulexec.Result
		text, err := json.Marshal(result)
		must(t, err)
		must(t, json.Unmarshal(text, &fromJSON))
		checkBusy(t, &fromJSON, "deploy-v1")

		var fromGob consulexec.Result
		var buffer bytes.Buffer
		must(t, gob.NewEncoder(&buffer).Encode(result))
		must(t, gob.NewDecoder(&buffer).Decode(&fromGob))
		checkBusy(t, &fromGob, "deploy-v1")
	})
}

func TestCallWaitsForACallerThatEndsSoon(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(_ *testing.T, f *fleet) {
		first := f.deploy("v1").mustBeAccepted()

		f.deploy("v2").mustSucceed().checkWarnings(awaitsCaller)

		first.mustSucceed()
		f.checkReleases("v2 v2")
	})
}

// A call gives up its lock for each wait. If it seemed to be gone in between, it could be superseded.
func TestLiveCallerIsNeverOutOfSight(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(t *testing.T, f *fleet) {
		c := f.newCaller()
		look := func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			if f.releases() == "v1 v0" && !f.status("deploy-v1").State.Active() {
				t.Errorf("the run is not active before %s %s, want it to be", r.Method, r.URL.Path)
			}
			next.ServeHTTP(w, r)
		}
		f.Fault(exectest.Fault{Match: c.hasSent, Do: look})

		c.deploy("v1", gate(0, nil)).mustSucceed()
	})
}

func TestCallDoesNotWaitForHealthUnlessOthersCanSeeIt(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(_ *testing.T, f *fleet) {
		c := f.newCaller()
		showsWait := func(_ *http.Request, body string) bool { return strings.Contains(body, "/gates/") }
		c.intercept(showsWait, exectest.Deny)

		c.deploy("v1").mustFail().checkState("n1", consulexec.StateUnverified)

		f.checkReleases("v1 v0")
	})
}

func TestCallWaitsForTheCommandOfACallerThatIsGone(t *testing.T) {
	t.Parallel()
	tests := map[string]struct {
		history      func(*fleet)
		wantWarnings []string
	}{
		"cancelled": {
			history:      func(f *fleet) { f.cancelDeployAt("n1", "v1") },
			wantWarnings: []string{awaitsCommand, cutsShort},
		},
		"killed before the ack": {
			history:      func(f *fleet) { f.killDeployAt("n1", "v1", succeedsSlowly) },
			wantWarnings: []string{awaitsCaller, awaitsCommand, cutsShort},
		},
		"killed just after the call has begun": {
			history: func(f *fleet) {
				c := f.newCaller()
				c.deploy("v1").mustBeAccepted()
				f.after(10*time.Second, c.kill)
			},
			wantWarnings: []string{awaitsCaller, awaitsCommand, cutsShort},
		},
	}
	for name, test := range tests {
		runOnFleet(t, name, 2, func(_ *testing.T, f *fleet) {
			f.on("v1", succeedsSlowly)
			test.history(f)

			f.deploy("v2").mustSucceed().checkWarnings(test.wantWarnings...)

			f.checkReleases("v2 v2")
			f.checkRecorded("deploy-v1", "n1", consulexec.StateUnverified) // so it was not killed
		})
	}
}

// checkRecorded checks the state of a node in the record of a run.
func (f *fleet) checkRecorded(id, name string, want consulexec.State) {
	f.t.Helper()
	recorded := consulexec.Result{Nodes: f.status(id).Nodes}
	if node, _ := recorded.Node(name); node.State != want {
		f.t.Errorf("the record of %s has %s as %q (%v), want %q", id, name, node.State, node.Err, want)
	}
}

func TestCallReadsHealthOnlyAfterTheEarlierCommand(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(_ *testing.T, f *fleet) {
		f.on("v1", func(ctx context.Context, f *fleet, node string) int {
			sleep(ctx, slowTime)
			return failsDrained(ctx, f, node)
		})
		f.cancelDeployAt("n1", "v1")

		f.deploy("v2", consulexec.WithNodes("n2")).mustFail(consulexec.ErrHalted, consulexec.ErrMinAvailable)

		f.checkReleases("v1 v0")
	})
}

func TestEveryKindOfCallWaitsForTheEarlierCommand(t *testing.T) {
	t.Parallel()
	tests := map[string]consulexec.Option{
		"on other nodes by name":      consulexec.WithNodes("n2"),
		"on other nodes by pattern":   consulexec.WithNodeRegexp("n2"),
		"on other nodes by filter":    consulexec.WithFilter(`Node == "n2"`),
		"on any one node":             consulexec.WithMaxNodes(1),
		"with a gate":                 gate(0, nil),
		"with a short timeout":        consulexec.WithCommandTimeout(2 * installTime),
		"without nodes that are down": withoutDown,
		"without replay":              consulexec.WithoutReplay(),
	}
	for name, option := range tests {
		runOnFleet(t, name, 2, func(_ *testing.T, f *fleet) {
			f.on("v1", succeedsSlowly)
			f.cancelDeployAt("n1", "v1")

			next := f.start("deploy-v2", "v2", inGroupOfService, consulexec.WithService(service), option)
			time.Sleep(slowTime - time.Second)

			f.checkRunning("n1")
			f.checkReleases("v1 v0")
			next.mustSucceed()
			f.checkSupersededBy("deploy-v1", "deploy-v2")
		})
	}
}

func TestCallWaitsForACommandThatItsRunHasGivenUp(t *testing.T) {
	t.Parallel()
	tests := map[string]consulexec.Option{
		"lost":        consulexec.WithRecovery(time.Second),
		"written off": consulexec.WithoutNodes("n1"),
	}
	for name, option := range tests {
		runOnFleet(t, name, 2, func(_ *testing.T, f *fleet) {
			f.on("v1", succeedsSlowly)
			limit := consulexec.WithCommandTimeout(time.Hour)
			f.cancelDeployAt("n1", "v1", limit)
			f.KillAgent("n1")
			f.deploy("v1", limit, option).mustFail(consulexec.ErrHalted)
			f.StartAgent("n1")
			f.checkRunning("n1")

			f.deploy("v2").mustSucceed()

			f.checkReleases("v2 v2")
		})
	}
}

func TestCallWaitsForACommandThatHasOutlivedItsID(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(_ *testing.T, f *fleet) {
		const ttl = time.Hour
		f.on("v1", func(ctx context.Context, f *fleet, node string) int {
			sleep(ctx, ttl)
			return succeedsSlowly(ctx, f, node)
		})
		f.cancelDeployAt("n1", "v1", consulexec.WithID("deploy-v1", ttl))
		time.Sleep(ttl)

		f.deploy("v2").mustSucceed().checkWarnings(awaitsCommand, cutsShort)

		f.checkReleases("v2 v2")
	})
}

func TestCallWaitsForAnUnreachableCommandForItsOwnRecoveryTime(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(_ *testing.T, f *fleet) {
		f.cancelDeployAt("n1", "v1")
		thaw := f.freeze("n1")
		f.after(4*time.Minute, thaw)

		f.deploy("v2", consulexec.WithRecovery(10*time.Minute)).mustSucceed()

		f.checkReleases("v2 v2")
	})
}

func TestCancellingTheWaitLeavesTheEarlierRunAlone(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(_ *testing.T, f *fleet) {
		f.on("v1", succeedsSlowly, "n1")
		f.cancelDeployAt("n1", "v1")

		c := f.newCaller()
		f.after(slowTime/2, c.cancel)
		c.deploy("v2").mustFail(context.Canceled)

		f.deploy("v1").mustSucceed()
		f.checkReleases("v1 v1")
	})
}

func TestStopEndsTheWaitForACommand(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(_ *testing.T, f *fleet) {
		f.on("v1", hangs)
		f.cancelDeployAt("n1", "v1")
		next := f.deploy("v2")
		time.Sleep(10 * time.Second)

		f.stop("deploy-v1")

		next.mustSucceed()
		f.checkReleases("v2 v2")
	})
}

func TestUnreachableCommandIsKilledWhenItsNodeAnswers(t *testing.T) {
	t.Parallel()
	tests := map[string]func(*fleet) (restore func()){
		"frozen agent": func(f *fleet) func() { return f.freeze("n1") },
		"dead agent": func(f *fleet) func() {
			f.KillAgent("n1")
			return func() { f.StartAgent("n1") }
		},
	}
	for name, test := range tests {
		runOnFleet(t, name, 3, func(_ *testing.T, f *fleet) {
			f.on("v1", hangs)
			f.cancelDeployAt("n1", "v1")
			restore := test(f)

			// The group remembers the command beyond the next run.
			for _, release := range []string{"v2", "v3"} {
				deploy := f.deploy(release, allAtOnce).mustFail()
				deploy.checkState("n1", consulexec.StateDown)
				deploy.checkBatches("n2 | n3") // n1 does not count for the floor
			}
			f.checkReleases("v1 v3 v3")

			restore()
			f.deploy("v4").mustSucceed()
			f.checkReleases("v4 v4 v4")
			f.checkRecorded("deploy-v1", "n1", consulexec.StateKilled)
		})
	}
}

func TestExcludedCommandIsNotAwaitedAndDoesNotCountForTheFloor(t *testing.T) {
	t.Parallel()
	withFleet(t, 3, func(_ *testing.T, f *fleet) {
		f.on("v1", hangs)
		f.cancelDeployAt("n1", "v1")

		f.deploy("v2", allAtOnce, consulexec.WithoutNodes("n1")).mustSucceed().checkBatches("n2 | n3")

		f.deploy("v3").mustSucceed()
		f.checkReleases("v3 v3 v3")
	})
}

func TestGroupRemembersACommandThatARollbackHasSpared(t *testing.T) {
	t.Parallel()
	withFleet(t, 3, func(_ *testing.T, f *fleet) {
		f.on("v1", hangs, "n2")
		f.cancelDeployAt("n2", "v1", oneByOne)
		f.rollBack("v1", consulexec.WithoutNodes("n2")).mustSucceed()

		f.deploy("v2").mustSucceed()

		f.checkRecorded("deploy-v1", "n2", consulexec.StateKilled)
		f.checkReleases("v2 v2 v2")
	})
}

func TestGroupRemembersACommandThatStopHasSpared(t *testing.T) {
	t.Parallel()
	withFleet(t, 3, func(t *testing.T, f *fleet) {
		withoutFirst := consulexec.WithoutNodes("n1")
		f.on("v1", hangs)
		f.cancelDeployAt("n1", "v1")
		_, err := consulexec.Stop(t.Context(), "deploy-v1", consulexec.WithClient(f.Client()), withoutFirst)
		must(t, err)
		f.deploy("v2", withoutFirst).mustSucceed()

		f.deploy("v3").mustSucceed()

		f.checkRecorded("deploy-v1", "n1", consulexec.StateKilled)
		f.checkReleases("v3 v3 v3")
	})
}

func TestRebootedNodeIsFreeWithoutStop(t *testing.T) {
	t.Parallel()
	tests := map[string]struct {
		reboot    func(f *fleet, name string)
		isWatched bool // the deploy's caller sees the reboot
	}{
		"during the call":                {reboot: (*fleet).Reboot, isWatched: true},
		"after the call":                 {reboot: (*fleet).Reboot},
		"without state, during the call": {reboot: (*fleet).RebootWithoutState, isWatched: true},
		"without state, after the call":  {reboot: (*fleet).RebootWithoutState},
	}
	for name, test := range tests {
		runOnFleet(t, name, 2, func(_ *testing.T, f *fleet) {
			f.on("v1", hangs)
			if test.isWatched {
				f.after(5*time.Second, func() { test.reboot(f, "n1") })
				f.deploy("v1").mustFail(consulexec.ErrHalted).checkState("n1", consulexec.StateLost)
			} else {
				f.cancelDeployAt("n1", "v1")
				test.reboot(f, "n1")
			}

			f.rollBack("v1").mustSucceed()
			f.checkReleases("v0 v0")

			f.deploy("v2").mustSucceed().checkWarnings() // the node is not asked again
			f.checkReleases("v2 v2")
		})
	}
}

func TestNodeOfADeadRunnerStaysLostForItsOwnRun(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(_ *testing.T, f *fleet) {
		f.on("v1", hangs, "n1")
		f.cancelDeployAt("n1", "v1")
		f.Reboot("n1")

		// This call sends the kill job, and is refused afterwards.
		f.deploy("v2", consulexec.WithMinNodes(3)).mustFail(consulexec.ErrNoTargets)

		f.deploy("v1").mustFail(consulexec.ErrHalted).checkState("n1", consulexec.StateLost)
		f.checkReleases("v1 v0")
	})
}

func TestCallLooksAgainForTheSurvivorsOfACommandThatItHasAwaited(t *testing.T) {
	t.Parallel()
	withCustomFleet(t, 3, nodeOptions{"n1": exectest.Unkillable()}, func(_ *testing.T, f *fleet) {
		f.on("v1", hangs)
		f.cancelDeployAt("n1", "v1", consulexec.WithCommandTimeout(5*time.Second))

		f.deploy("v2").mustFail().checkWarnings(awaitsCommand, "has left processes on n1", cutsShort)
	})
}

func TestNodeIsDownWhileProcessesSurviveATimeout(t *testing.T) {
	t.Parallel()
	custom := nodeOptions{"n1": exectest.Unkillable()}
	withCustomFleet(t, 3, custom, func(_ *testing.T, f *fleet) {
		f.on("v1", hangs)
		f.deploy("v1", consulexec.WithCommandTimeout(5*time.Second)).mustFail(consulexec.ErrHalted)

		next := f.deploy("v2", consulexec.WithoutDown()).mustFail()
		next.checkState("n1", consulexec.StateDown)
		next.checkErrorSays(`of run "deploy-v1"`)
		f.checkReleases("v1 v2 v2")

		f.Reboot("n1")
		f.deploy("v3").mustSucceed()
		f.checkReleases("v3 v3 v3")
	})
}
