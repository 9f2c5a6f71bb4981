package deploys

import (
	"context"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
)

// This file tests a call while it waits for the commands of an earlier run, or kills them.

// supersedeHangingCommands leaves v1 running on n1 and n2 of four nodes. v2 has excluded both.
func (f *fleet) supersedeHangingCommands() {
	f.t.Helper()
	f.on("v1", hangs)
	f.cancelDeployAt("n2", "v1", consulexec.WithBatches("2"))
	f.deploy("v2", consulexec.WithoutNodes("n1", "n2")).mustSucceed()
	f.checkRunning("n1 n2")
}

// checkRunning checks on which nodes a command is running, as in "n1 n2".
func (f *fleet) checkRunning(want string) {
	f.t.Helper()
	f.mu.Lock()
	defer f.mu.Unlock()

	running := slices.DeleteFunc(slices.Clone(f.names), func(name string) bool {
		command := f.machines[name].command
		return command == nil || command.Err() != nil
	})
	if got := strings.Join(running, " "); got != want {
		f.t.Errorf("commands are running on %q, want %q", got, want)
	}
}

// atFirstWarning holds up a call until do returns. The warning of a wait comes before that begins.
func atFirstWarning(do func()) consulexec.Option {
	var once sync.Once
	return consulexec.OnEvent(func(event consulexec.Event) {
		if event.Type == consulexec.EventWarning {
			once.Do(do)
		}
	})
}

func TestCallAndPlanAnnounceAKill(t *testing.T) {
	t.Parallel()
	withFleet(t, 4, func(t *testing.T, f *fleet) {
		f.supersedeHangingCommands()

		plan, err := f.plan("v3")
		must(t, err)
		want := []string{"would first kill"}
		if !slices.EqualFunc(plan.Warnings, want, strings.Contains) {
			t.Errorf("the plan has the warnings %q, want them to contain %q", plan.Warnings, want)
		}

		f.deploy("v3").mustSucceed().checkWarnings(`killing the command of run "deploy-v1"`)
	})
}

func TestPlanFailsIfItCannotReadTheGroup(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(t *testing.T, f *fleet) {
		groupReads := exectest.Path(http.MethodGet, "/v1/kv/_rexec/ids/groups/")
		f.Fault(exectest.Fault{Match: groupReads, Do: exectest.RefuseConnection})

		_, err := f.plan("v1")

		checkErrorIs(t, err, consulexec.ErrUnavailable)
	})
}

func TestCallAndPlanAnnounceNoKillAfterTheDeathOfARunner(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(t *testing.T, f *fleet) {
		f.on("v1", hangs)
		f.after(5*time.Second, func() { f.Reboot("n1") })
		f.deploy("v1").mustFail(consulexec.ErrHalted)

		plan, err := f.plan("v2")
		must(t, err)
		want := []string{"would first check whether", cutsShort}
		if !slices.EqualFunc(plan.Warnings, want, strings.Contains) {
			t.Errorf("the plan has the warnings %q, want them to contain %q", plan.Warnings, want)
		}

		f.deploy("v2").mustSucceed().checkWarnings("has left processes on n1", cutsShort)
	})
}

func TestMistypedExclusionKillsNothing(t *testing.T) {
	t.Parallel()
	withFleet(t, 4, func(_ *testing.T, f *fleet) {
		f.supersedeHangingCommands()

		f.deploy("v3", consulexec.WithoutNodes("n1", "m2")).mustBeRefused().checkErrorSays("m2")
		f.rollBack("v2", consulexec.WithoutNodes("n1", "m2")).mustBeRefused().checkErrorSays("m2")

		f.checkRunning("n1 n2")
	})
}

func TestOmittedExclusionKillsNothing(t *testing.T) {
	t.Parallel()
	withFleet(t, 4, func(_ *testing.T, f *fleet) {
		f.supersedeHangingCommands()

		f.deploy("v2").checkMissing("WithoutNodes")
		f.deploy("v2", consulexec.WithNodes("n1", "n3")).checkMissing("WithoutNodes")

		f.checkRunning("n1 n2")
	})
}

func TestCatchingUpKillsOnlyOnTheNamedNodes(t *testing.T) {
	t.Parallel()
	withFleet(t, 4, func(_ *testing.T, f *fleet) {
		f.supersedeHangingCommands()

		f.deploy("v2", consulexec.WithNodes("n1")).mustSucceed()

		f.checkReleases("v2 v1 v2 v2")
		f.checkRunning("n2")
	})
}

func TestCallAlsoKillsOnANodeThatReturnsDuringItsFirstKill(t *testing.T) {
	t.Parallel()
	withFleet(t, 4, func(_ *testing.T, f *fleet) {
		f.supersedeHangingCommands()
		f.KillAgent("n2")

		f.deploy("v3", atFirstWarning(func() { f.StartAgent("n2") })).mustSucceed()

		f.checkReleases("v3 v3 v3 v3")
	})
}

func TestCallQueriesNodesThatDoNotAnswerOnlyOnce(t *testing.T) {
	t.Parallel()
	withFleet(t, 10, func(_ *testing.T, f *fleet) {
		f.on("v1", hangs)
		f.cancelDeployAt("n1", "v1", consulexec.WithBatches("9"))
		for _, name := range f.names {
			f.freeze(name)
		}

		f.deploy("v2", withoutFloor).mustFail().checkWarnings("waiting for the command", cutsShort)
		f.deploy("v3", withoutFloor).mustFail().checkWarnings("killing the command", "has not succeeded")
	})
}

func TestCallEndsTheCommandsOfSeveralEarlierRuns(t *testing.T) {
	t.Parallel()
	withFleet(t, 4, func(_ *testing.T, f *fleet) {
		f.supersedeHangingCommands()
		f.on("v3", succeedsSlowly)
		f.cancelDeployAt("n3", "v3", consulexec.WithoutNodes("n1", "n2"))

		f.deploy("v4").mustSucceed()

		f.checkReleases("v4 v4 v4 v4")
	})
}

// v1 is still running on n1, whose agent was down during v2.
func TestEveryKindOfCallStartsANodeOnlyOnceItHasKilledAnOlderCommand(t *testing.T) {
	t.Parallel()
	tests := map[string]func(*fleet) *call{
		"a repeat":   func(f *fleet) *call { return f.deploy("v2") },
		"a rollback": func(f *fleet) *call { return f.rollBack("v2") },
		"by name":    func(f *fleet) *call { return f.deploy("v3", consulexec.WithNodes("n1", "n2")) },
		"without a wait for health": func(f *fleet) *call {
			return f.start("deploy-v3", "v3", consulexec.WithService(service), inGroupOfService)
		},
	}
	for name, next := range tests {
		runOnFleet(t, name, 3, func(_ *testing.T, f *fleet) {
			f.on("v1", hangs)
			f.cancelDeployAt("n1", "v1")
			f.KillAgent("n1")
			f.deploy("v2").mustFail()
			f.StartAgent("n1")

			thaw := f.freeze("n1")
			next(f).mustFail().checkState("n1", consulexec.StateDown)
			f.checkRunning("n1")

			thaw()
			next(f).mustSucceed().checkState("n1", consulexec.StateSucceeded)
			f.checkRecorded("deploy-v1", "n1", consulexec.StateKilled)
		})
	}
}

func TestStopKillsTheCommandsOfASupersededRun(t *testing.T) {
	t.Parallel()
	withFleet(t, 4, func(_ *testing.T, f *fleet) {
		f.supersedeHangingCommands()

		f.stop("deploy-v1")

		f.checkRunning("")
		f.checkSupersededBy("deploy-v1", "deploy-v2")
	})
}

func TestRepeatOfASupersededRunKillsItsCommands(t *testing.T) {
	t.Parallel()
	withFleet(t, 4, func(_ *testing.T, f *fleet) {
		f.supersedeHangingCommands()

		f.deploy("v1").mustFail(consulexec.ErrStopped, consulexec.ErrSuperseded)

		f.checkRunning("")
		f.checkReleases("v1 v1 v2 v2")
	})
}

func TestStopKillsACommandThatHasOutlivedItsID(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(_ *testing.T, f *fleet) {
		const ttl = time.Hour
		f.on("v1", hangs)
		f.cancelDeployAt("n1", "v1", consulexec.WithID("brief", ttl))
		time.Sleep(2 * ttl)
		f.checkRunning("n1")

		f.stop("brief")

		f.checkRunning("")
	})
}

func TestCallThatCannotAskAboutEarlierCommandsStartsNothing(t *testing.T) {
	t.Parallel()
	reads := func(key string) matcher {
		return func(r *http.Request, _ string) bool { return r.URL.Path == "/v1/kv/"+key }
	}
	tests := map[string]matcher{
		"the group":      reads(groupKey),
		"the newest run": reads(recordFolder("deploy-v2")),
		"an older run":   reads(recordFolder("deploy-v1")),
		"the kill":       writesJob,
	}
	for name, request := range tests {
		runOnFleet(t, name, 4, func(_ *testing.T, f *fleet) {
			f.supersedeHangingCommands()
			c := f.newCaller()
			c.intercept(request, exectest.Deny)

			c.deploy("v3").mustBeRefused(consulexec.ErrPermissionDenied)

			f.checkReleases("v1 v1 v2 v2")
			f.checkSupersededBy("deploy-v2", "")
		})
	}
}

func TestCallStartsNothingWhileEarlierRunsAreUnavailable(t *testing.T) {
	t.Parallel()
	tests := map[string]string{
		"the group":      groupKey,
		"the newest run": recordFolder("deploy-v2"),
		"an older run":   recordFolder("deploy-v1"),
	}
	for name, key := range tests {
		runOnFleet(t, name, 4, func(_ *testing.T, f *fleet) {
			f.supersedeHangingCommands()
			f.Fault(exectest.Fault{
				Match: exectest.Path(http.MethodGet, "/v1/kv/"+key),
				Do:    exectest.Respond(http.StatusInternalServerError, "No cluster leader"),
			})

			f.deploy("v3").mustFail(consulexec.ErrUnavailable)

			f.checkReleases("v1 v1 v2 v2")
		})
	}
}

// The caller of a first rollback has crashed, and its command is still running on n2.
func TestNoStepOfATakeoverIsSkippedInAnOutage(t *testing.T) {
	t.Parallel()
	previous := recordFolder("undo-v1")
	steps := map[string]matcher{
		"read the previous run": func(r *http.Request, _ string) bool {
			return r.URL.Path == "/v1/kv/"+previous
		},
		"wait for its command": func(_ *http.Request, body string) bool {
			return strings.Contains(body, previous+"lock") && strings.Contains(body, `"Verb":"lock"`)
		},
		"supersede it": replacesGroup,
	}
	kinds := map[string]options{"deploy": nil, "rollback": {consulexec.WithRollbackOf("deploy-v1")}}
	for name, step := range steps {
		for kind, opts := range kinds {
			runOnFleet(t, name+"/"+kind, 3, func(_ *testing.T, f *fleet) {
				f.failOnSecondNode()
				first := f.newCaller()
				f.on("v0", succeedsSlowly)
				first.rollBack("v1", atAck("n2", first.kill)).wait()
				f.destroySessions()
				c := f.newCaller()
				c.interceptEach(step, exectest.RefuseConnection)

				c.deploy("v2", opts...).mustFail(consulexec.ErrUnavailable)

				f.checkReleases("v1 v0 v0")
				f.checkSupersededBy("undo-v1", "")
			})
		}
	}
}

func TestCallStillWaitsForTheCommandOfARunThatIsBrieflyResumed(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(_ *testing.T, f *fleet) {
		f.on("v1", succeedsSlowly, "n1")
		f.cancelDeployAt("n1", "v1")
		resume := atFirstWarning(func() {
			c := f.newCaller()
			c.deploy("v1").checkAccepted()
			f.after(5*time.Second, c.cancel)
		})

		f.deploy("v2", resume).mustSucceed()

		f.checkReleases("v2 v2")
	})
}

func TestCallKillsEarlierCommandsWithoutTheCatalog(t *testing.T) {
	t.Parallel()
	withFleet(t, 4, func(_ *testing.T, f *fleet) {
		f.supersedeHangingCommands()
		f.Fault(exectest.Fault{Match: exectest.Path(http.MethodGet, "/v1/health/"), Do: exectest.Deny})

		f.start("deploy-v3", "v3", inGroupOfService,
			consulexec.WithNodes("n1"), consulexec.WithoutDiscovery()).mustSucceed()

		f.checkReleases("v3 v1 v2 v2")
		f.checkRunning("")
	})
}

func TestCallDoesNotQueueBehindARunThatIsResumedBeforeTheWait(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(_ *testing.T, f *fleet) {
		f.on("v1", succeedsSlowly, "n1")
		f.cancelDeployAt("n1", "v1")
		resume := atFirstWarning(func() { f.deploy("v1").mustBeAccepted() })

		f.deploy("v2", resume).mustBeBusyWith("deploy-v1")

		f.background.Wait()
		f.checkReleases("v1 v1")
	})
}

// startWaitingSuccessor returns a deploy of v2 that holds the lock of v1, to wait for its command on n1.
func (f *fleet) startWaitingSuccessor(c *caller) *call {
	f.t.Helper()
	f.on("v1", succeedsSlowly, "n1")
	f.cancelDeployAt("n1", "v1")

	successor := c.deploy("v2")
	for f.status("deploy-v1").State != consulexec.RunRunning {
		time.Sleep(time.Second)
	}
	return successor
}

func TestBusyErrorNamesTheSuccessorThatIsWaiting(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(_ *testing.T, f *fleet) {
		successor := f.startWaitingSuccessor(f.newCaller())

		f.deploy("v3").mustBeBusyWith("deploy-v2").checkWarnings(`"deploy-v2"`)

		successor.mustSucceed()
	})
}

func TestWaitingSuccessorYieldsToAStopThatCannotEvictIt(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(t *testing.T, f *fleet) {
		successor := f.startWaitingSuccessor(f.newCaller())
		c := f.newCaller()
		destroysSession := func(r *http.Request, _ string) bool {
			return strings.HasPrefix(r.URL.Path, "/v1/session/destroy/")
		}
		c.intercept(destroysSession, exectest.Deny)

		_, err := consulexec.Stop(c.ctx, "deploy-v1",
			consulexec.WithClient(f.Client()), consulexec.WithToken(c.token))

		must(t, err)
		f.checkRecorded("deploy-v1", "n1", consulexec.StateKilled)
		successor.mustSucceed()
	})
}

func TestSuccessorThatIsStoppedWhileItWaitsSupersedesNothing(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(_ *testing.T, f *fleet) {
		successor := f.startWaitingSuccessor(f.newCaller())

		f.stop("deploy-v2")

		successor.mustBeRefused(consulexec.ErrStopped).checkWarnings(awaitsCommand)
		f.checkRunning("n1")
		f.deploy("v1").mustSucceed()
		f.checkReleases("v1 v1")
	})
}

func TestWaitingSuccessorIsNoAcceptanceOfItsPredecessor(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(t *testing.T, f *fleet) {
		f.startWaitingSuccessor(f.newCaller())
		c := f.newCaller()
		f.after(slowTime/2, c.cancel)

		err := c.deploy("v1").WaitAccepted(t.Context())

		checkErrorIs(t, err, context.Canceled)
	})
}

// loseAwaitedOutcome ends all sessions just before a waiting successor saves the outcome of the command.
func (c *caller) loseAwaitedOutcome() {
	time.Sleep(slowTime / 2) // so that the next write for a node has its outcome

	writesNode := func(r *http.Request, body string) bool {
		return r.URL.Path == "/v1/txn" && strings.Contains(body, "/nodes/")
	}
	c.before(writesNode, func() {
		time.Sleep(time.Second) // until the wait has nothing else left to do
		c.fleet.destroySessions()
	})
}

func TestAwaitedOutcomeSurvivesTheLossOfTheSession(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(_ *testing.T, f *fleet) {
		c := f.newCaller()
		successor := f.startWaitingSuccessor(c)

		c.loseAwaitedOutcome()

		successor.mustSucceed()
		f.checkReleases("v2 v2")
	})
}

func TestWaitMayBeCancelledBetweenTwoSessions(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(_ *testing.T, f *fleet) {
		c := f.newCaller()
		successor := f.startWaitingSuccessor(c)
		c.loseAwaitedOutcome()

		createsSession := func(r *http.Request, _ string) bool { return r.URL.Path == "/v1/session/create" }
		c.before(createsSession, c.cancel)

		successor.mustFail(context.Canceled)
		f.checkSupersededBy("deploy-v1", "")
	})
}
