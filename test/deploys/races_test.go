package deploys

import (
	"context"
	"fmt"
	"net/http"
	"path"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

// This file overtakes and fails single requests of a call that takes over.

func writesJob(r *http.Request, body string) bool {
	return r.Method == http.MethodPut && strings.Contains(r.URL.Path+`"`+body, `/job"`)
}

// replacesGroup matches the transaction that supersedes the previous run.
func replacesGroup(r *http.Request, body string) bool {
	return r.URL.Path == "/v1/txn" && strings.Contains(body, groupKey)
}

// listsFolderOf matches a request for the acks under one of the sessions.
func listsFolderOf(sessions []string) matcher {
	return func(r *http.Request, _ string) bool { return slices.Contains(sessions, path.Base(r.URL.Path)) }
}

func TestCallThatLosesTheRaceIsBusy(t *testing.T) {
	t.Parallel()
	tests := map[string]func(*fleet){
		"for a new group":   func(*fleet) {},
		"for a predecessor": func(f *fleet) { f.deploy("v1").mustSucceed() },
	}
	for name, test := range tests {
		runOnFleet(t, name, 2, func(_ *testing.T, f *fleet) {
			test(f)
			loser := f.newCaller()
			loser.before(replacesGroup, func() { f.deploy("v3").mustBeAccepted() })

			loser.deploy("v2").mustBeBusyWith("deploy-v3")

			f.background.Wait()
			f.checkReleases("v3 v3")
			f.checkSupersededBy("deploy-v3", "")
		})
	}
}

func TestCallIsBusyEvenIfTheWinnerOfTheRaceHasFinished(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(_ *testing.T, f *fleet) {
		f.cancelDeployAt("n1", "v1")
		overtake := atFirstWarning(func() { f.deploy("v3").wait() })

		f.deploy("v2", overtake).mustBeBusyWith("deploy-v3")

		f.checkReleases("v3 v3")
	})
}

func TestRollbackThatLosesTheRaceIsLate(t *testing.T) {
	t.Parallel()
	withFleet(t, 3, func(_ *testing.T, f *fleet) {
		f.failOnSecondNode()
		loser := f.newCaller()
		loser.before(replacesGroup, func() { f.deploy("v2").mustBeAccepted() })

		loser.rollBack("v1").mustFail(consulexec.ErrSuperseded)

		f.background.Wait()
		f.checkReleases("v2 v2 v2")
	})
}

// The winner does not supersede that run, so only the group's key shows the race.
func TestRollbackOfARunOutsideOfTheGroupMayLoseTheRaceToo(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(_ *testing.T, f *fleet) {
		f.start("deploy-v1", "v1", consulexec.WithService(service)).mustSucceed()
		loser := f.newCaller()
		loser.before(replacesGroup, func() { f.deploy("v2").checkAccepted() })

		loser.rollBack("v1").mustFail(consulexec.ErrSuperseded)

		f.background.Wait()
		f.checkReleases("v2 v2")
	})
}

func TestCallThatLosesTheRaceDoesNotAskItsGate(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(t *testing.T, f *fleet) {
		loser := f.newCaller()
		loser.before(replacesGroup, func() { f.deploy("v2").mustBeAccepted() })
		drain := consulexec.WithGate(func(_ context.Context, next []string, _ *consulexec.Result) error {
			t.Errorf("the gate may drain %v while another run is at work, want no call of it", next)
			return nil
		})

		loser.deploy("v1", drain).mustBeBusyWith("deploy-v2")
	})
}

func TestRollbackDoesNotQueueBehindAnotherRollback(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(_ *testing.T, f *fleet) {
		f.cancelDeployAt("n1", "v1")
		overtake := atFirstWarning(func() { f.rollBack("v1", withID("winner")).mustBeAccepted() })

		f.rollBack("v1", overtake).mustBeBusyWith("winner")
	})
}

func TestOnlyOneOfTwoWaitingSuccessorsIsAccepted(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(_ *testing.T, f *fleet) {
		f.deploy("v1").mustBeAccepted()

		winner := f.deploy("v2")
		loser := f.deploy("v3")
		want := "v2 v2"
		if winner.wait().Err() != nil {
			winner, loser = loser, winner
			want = "v3 v3"
		}

		winner.mustSucceed()
		loser.mustBeBusyWith(winner.ID())
		f.checkReleases(want)
	})
}

func TestPredecessorThatIsResumedBeforeTheTransactionWins(t *testing.T) {
	t.Parallel()
	secondStage := consulexec.WithNodes("n2")
	tests := map[string]func(*fleet){
		"still at work": func(f *fleet) { f.deploy("v1", secondStage).mustBeAccepted() },
		"at a gate": func(f *fleet) {
			f.deploy("v1", secondStage, gate(slowTime, nil)).mustBeAccepted()
			synctest.Wait()
		},
		"cancelled again": func(f *fleet) { f.cancelDeployAt("n2", "v1", secondStage) },
	}
	for name, test := range tests {
		runOnFleet(t, name, 2, func(_ *testing.T, f *fleet) {
			f.deploy("v1", consulexec.WithNodes("n1")).mustSucceed()
			c := f.newCaller()
			c.before(replacesGroup, func() { test(f) })

			c.deploy("v2").mustBeBusyWith("deploy-v1")

			f.background.Wait()
			synctest.Wait() // a node starts the command only after its ack
			f.checkReleases("v1 v1")
			f.checkSupersededBy("deploy-v1", "")
		})
	}
}

// The rollback would not know of n2, and leave the release there.
func TestDeployThatIsResumedBeforeTheTransactionRefusesItsRollback(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(_ *testing.T, f *fleet) {
		f.deploy("v1", consulexec.WithNodes("n1")).mustSucceed()
		c := f.newCaller()
		c.before(replacesGroup, func() { f.deploy("v1", consulexec.WithNodes("n2")).mustBeAccepted() })

		c.rollBack("v1").mustBeBusyWith("deploy-v1")

		f.checkReleases("v1 v1")
	})
}

func TestResumedPredecessorWinsEvenIfTheCallThenLosesItsSession(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(_ *testing.T, f *fleet) {
		f.start("deploy-v1", "v1", inGroupOfService, consulexec.WithNodes("n1")).mustSucceed()
		f.on("v1", succeedsSlowly)
		c := f.newCaller()
		c.before(replacesGroup, func() {
			for _, id := range f.Sessions() {
				f.after(10*time.Second, func() { f.DestroySession(id) })
			}
			f.start("deploy-v1", "v1", inGroupOfService, consulexec.WithNodes("n2")).mustBeAccepted()
			time.Sleep(3 * time.Second) // until the record has n2
		})

		c.deploy("v2").mustBeBusyWith("deploy-v1")

		f.checkReleases("v1 v1")
	})
}

func TestCallThatChangesNoNodeDoesNotRefuseTheSuccessor(t *testing.T) {
	t.Parallel()
	tests := map[string]struct {
		overtake     func(*fleet)
		wantOfRepeat []error
	}{
		"a replay": {
			overtake:     func(f *fleet) { f.deploy("v1").wait() },
			wantOfRepeat: []error{consulexec.ErrStopped, consulexec.ErrSuperseded},
		},
		"Stop": {
			overtake:     func(f *fleet) { f.stop("deploy-v1") },
			wantOfRepeat: []error{consulexec.ErrStopped, consulexec.ErrSuperseded},
		},
	}
	for name, test := range tests {
		runOnFleet(t, name, 2, func(_ *testing.T, f *fleet) {
			f.deploy("v1").mustSucceed()
			c := f.newCaller()
			c.before(replacesGroup, func() { test.overtake(f) })

			c.deploy("v2").mustSucceed()

			f.deploy("v1").mustBeRefused(test.wantOfRepeat...)
			f.checkReleases("v2 v2")
		})
	}
}

func TestTakeoverSurvivesAFaultOfItsTransaction(t *testing.T) {
	t.Parallel()
	tests := map[string]func(*caller){
		"the answer is lost":  func(c *caller) { c.intercept(replacesGroup, exectest.DropResponse) },
		"the request is lost": func(c *caller) { c.intercept(replacesGroup, exectest.Hang) },
		"the session is lost": func(c *caller) { c.before(replacesGroup, c.fleet.destroySessions) },
	}
	for name, test := range tests {
		runOnFleet(t, name, 3, func(_ *testing.T, f *fleet) {
			f.failOnSecondNode()
			f.on("v2", fails)
			c := f.newCaller()
			test(c)

			c.deploy("v2").mustFail(consulexec.ErrHalted)
			f.checkReleases("v1 v2 v0")
			f.checkSupersededBy("deploy-v1", "deploy-v2")

			// Only the group knows that n1 is changed.
			f.rollBack("v2").mustSucceed()
			f.checkReleases("v0 v0 v0")
		})
	}
}

func TestCallThatCannotSupersedeStartsNothing(t *testing.T) {
	t.Parallel()
	tests := map[string]func(*caller){
		"the transaction is denied": func(c *caller) { c.intercept(replacesGroup, exectest.Deny) },
		"replays keep overtaking it": func(c *caller) {
			c.beforeEach(replacesGroup, func() { c.fleet.deploy("v1").wait() })
		},
	}
	for name, test := range tests {
		runOnFleet(t, name, 2, func(t *testing.T, f *fleet) {
			f.deploy("v1").mustSucceed()
			c := f.newCaller()
			test(c)

			if c.deploy("v2").wait().Err() == nil {
				t.Error("the call has succeeded, want an error")
			}

			f.checkReleases("v1 v1")
			f.checkSupersededBy("deploy-v1", "")
		})
	}
}

func TestCallThatCannotSupersedeInAnOutageDoesNotAskItsGate(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(t *testing.T, f *fleet) {
		c := f.newCaller()
		c.interceptEach(replacesGroup, exectest.RefuseConnection)
		drain := atGate("n1", func() { t.Error("the gate may drain n1 out of turn, want no call of it") })

		c.deploy("v1", drain, consulexec.WithRecovery(time.Second)).mustFail(consulexec.ErrUnavailable)

		f.checkReleases("v0 v0")
	})
}

// beforeEach calls do just before each of the caller's requests that matches.
func (c *caller) beforeEach(matches matcher, do func()) {
	c.interceptEach(matches, func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		do()
		next.ServeHTTP(w, r)
	})
}

// interceptEach lets an action answer each of the caller's requests that matches.
func (c *caller) interceptEach(matches matcher, action exectest.Action) {
	do := func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		body := testutil.PeekBody(r)
		if matches(r, string(body)) {
			action(w, r, next)
			return
		}
		next.ServeHTTP(w, r)
	}
	c.fleet.Fault(exectest.Fault{Match: c.hasSent, Do: do})
}

func (f *fleet) destroySessions() {
	for _, id := range f.Sessions() {
		f.DestroySession(id)
	}
}

func TestCallerThatWasCutOffStartsNothingAfterItsSuccessor(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(_ *testing.T, f *fleet) {
		c := f.newCaller()
		first := c.deploy("v1").mustBeAccepted()
		time.Sleep(installTime)
		reconnect := f.Fault(exectest.Fault{Match: c.hasSent, Do: exectest.RefuseConnection})

		f.deploy("v2").mustSucceed()
		reconnect()

		first.mustFail(consulexec.ErrStopped, consulexec.ErrSuperseded)
		f.checkReleases("v2 v2")
	})
}

// Stop moves the ack from the dead caller's folder to the record, which the rollback has just read.
func TestRollbackSeesAnAckThatACheckpointMovesBetweenItsReads(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(_ *testing.T, f *fleet) {
		f.killDeployAt("n2", "v1", hangs)
		listsAcks := listsFolderOf(f.Sessions())
		f.destroySessions()

		c := f.newCaller()
		c.before(listsAcks, func() { f.stop("deploy-v1") })

		c.rollBack("v1").mustSucceed()

		f.checkReleases("v0 v0")
	})
}

func TestRecordThatKeepsChangingHidesNoRunningCommand(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(_ *testing.T, f *fleet) {
		f.killDeployAt("n2", "v1", hangs)
		listsAcks := listsFolderOf(f.Sessions())
		f.destroySessions()

		c := f.newCaller()
		c.beforeEach(listsAcks, func() {
			f.setField(recordFolder("deploy-v1")+"lock", "Process", fmt.Sprint(len(f.Requests())))
		})

		c.deploy("v2").mustBeRefused()

		f.checkReleases("v1 v1")
	})
}

// hideAckOf kills a deploy of v1, which has the ack of a node only in the folder of its session. It returns a
// caller whose request for that folder is denied.
func (f *fleet) hideAckOf(node string) *caller {
	f.killDeployAt(node, "v1", succeedsSlowly)
	listsAcks := listsFolderOf(f.Sessions())
	f.destroySessions()

	c := f.newCaller()
	c.intercept(listsAcks, exectest.Deny)
	return c
}

func TestDeniedRequestHidesNoRunningCommand(t *testing.T) {
	t.Parallel()
	tests := map[string]func(*caller) *call{
		"deploy":   func(c *caller) *call { return c.deploy("v2") },
		"rollback": func(c *caller) *call { return c.rollBack("v1") },
	}
	for name, test := range tests {
		runOnFleet(t, name, 2, func(_ *testing.T, f *fleet) {
			c := f.hideAckOf("n2")

			test(c).mustBeRefused(consulexec.ErrPermissionDenied)
			f.checkReleases("v1 v1")

			test(f.newCaller()).mustSucceed()
		})
	}
}

// Stop crashes after its mark, so it has neither recorded the ack nor killed the command.
func TestDeniedRequestHidesNoCommandOfAStoppedRun(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(t *testing.T, f *fleet) {
		c := f.hideAckOf("n2")
		stopper := f.newCaller()
		writesMark := func(_ *http.Request, body string) bool { return strings.Contains(body, "/stop") }
		stopper.intercept(writesMark, func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			next.ServeHTTP(w, r)
			stopper.kill()
		})
		_, err := consulexec.Stop(stopper.ctx, "deploy-v1",
			consulexec.WithClient(f.Client()), consulexec.WithToken(stopper.token))
		checkErrorIs(t, err, context.Canceled)

		c.deploy("v2").mustBeRefused(consulexec.ErrPermissionDenied)

		f.checkReleases("v1 v1")
	})
}

func TestOutageHidesNoRunningCommandFromStop(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(t *testing.T, f *fleet) {
		f.killDeployAt("n2", "v1", hangs)
		c := f.newCaller()
		c.interceptEach(listsFolderOf(f.Sessions()), exectest.RefuseConnection)
		f.destroySessions()

		_, err := consulexec.Stop(c.ctx, "deploy-v1",
			consulexec.WithClient(f.Client()), consulexec.WithToken(c.token))
		checkErrorIs(t, err, consulexec.ErrUnavailable)

		f.stop("deploy-v1")
		f.checkRunning("")
	})
}

func TestDeniedRequestHidesNoNodeFromOutputOf(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(t *testing.T, f *fleet) {
		c := f.hideAckOf("n2")

		_, err := consulexec.OutputOf(c.ctx, "deploy-v1",
			consulexec.WithClient(f.Client()), consulexec.WithToken(c.token))

		checkErrorIs(t, err, consulexec.ErrPermissionDenied)
	})
}

// A call of v2 hangs just before it takes over. Meanwhile v1 is resumed and loses a node, and another call of
// v2 takes over. The first must not start that node when it wakes up.
func TestCallThatWakesUpRespectsWhatItsTwinHasFound(t *testing.T) {
	t.Parallel()
	withFleet(t, 3, func(_ *testing.T, f *fleet) {
		f.deploy("v1", consulexec.WithNodes("n1")).mustSucceed()
		f.on("v1", succeedsSlowly, "n2")

		c := f.newCaller()
		c.before(replacesGroup, func() {
			resume := c.suspend()
			defer resume()

			f.destroySessions()
			f.cancelDeployAt("n2", "v1", consulexec.WithNodes("n2"))
			f.KillAgent("n2")
			f.deploy("v2").mustFail()
			f.StartAgent("n2")
		})

		// The error is not ErrBusy, because the result has the nodes of the twin.
		c.deploy("v2").mustFail().checkErrorSays(`"deploy-v1"`, "has just been resumed")

		f.checkReleases("v2 v1 v2")
	})
}
