package scenarios

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"net/http"
	"os"
	"path"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

// The session names the run and its host. It has no health checks, whose failure would
// end it, and it has the shortest TTL that the servers allow.
func TestSessionIsNamedAndHasNoChecks(t *testing.T) {
	t.Parallel()
	withCluster(t, []nodeSpec{node("a", succeeds)}, func(t *testing.T, c *cluster) {
		const ttlTooShort = "Invalid Session TTL '15000000000', must be between [40s=24h0m0s]"
		c.failTimes(1, sessionCreates, exectest.Respond(500, ttlTooShort))

		var sessions []*api.SessionEntry
		result, err := c.run(consulexec.OnAck(func(string) {
			sessions, _, _ = c.Client().Session().List(nil)
		}))
		checkNoError(t, err)
		if len(sessions) != 1 {
			t.Fatalf("the run has %d sessions, want 1", len(sessions))
		}

		session := sessions[0]
		host, _ := os.Hostname()
		if !strings.Contains(session.Name, result.ID) || !strings.Contains(session.Name, host) {
			t.Errorf("the session's name is %q, want one with the run %q and the host %q",
				session.Name, result.ID, host)
		}
		if checks := slices.Concat(session.Checks, session.NodeChecks); len(checks) > 0 {
			t.Errorf("the session has the checks %q, want none", checks)
		}
		checkText(t, "the session's TTL", session.TTL, "40s")

		if n := len(c.Requests()); n > 25 {
			t.Errorf("a run on one node made %d requests, want at most 25", n)
		}
		if n := c.countRequests("GET", "/v1/health/state/critical"); n > 0 {
			t.Errorf("the run looked for failed agents %d times, want never while no node is silent", n)
		}
	})
}

func TestRunLeavesNoSessionOrKey(t *testing.T) {
	t.Parallel()
	// The silent node makes the run open a second session, for its fences.
	nodes := []nodeSpec{node("a", succeeds), node("off", succeeds, execDisabled)}
	for _, variant := range idVariants {
		t.Run("a run"+variant.suffix, func(t *testing.T) {
			withCluster(t, nodes, func(_ *testing.T, c *cluster) {
				c.run(variant.options...)

				c.checkNoLeftovers("after the run")
			})
		})
	}
}

func TestCleanUpOutlastsAnElection(t *testing.T) {
	t.Parallel()
	withCluster(t, []nodeSpec{node("a", succeeds)}, func(_ *testing.T, c *cluster) {
		election := consulexec.OnExit(func(string, int) { c.failFor(10*time.Second, allRequests, noLeader) })

		c.run(election)
		c.checkNoLeftovers("after a run")

		c.runUnchecked(withID, election)
		c.checkNoLeftovers("after a run with an ID")

		c.stop()
		c.runUnchecked(withID, election)
		c.checkNoLeftovers("after a stopped call")
	})
}

// A job may contain secrets.
func TestJobOfACrashedCallerEndsWithItsSessions(t *testing.T) {
	t.Parallel()
	withCluster(t, fleet(runsForever), func(t *testing.T, c *cluster) {
		c.crashAfterAck("n01")

		for _, key := range c.Keys("") {
			if path.Base(key) == "job" {
				t.Errorf("%s is left, want no job", key)
			}
		}
	})
}

// forbidSecondSession fails the test if a session is created while another exists.
func (c *cluster) forbidSecondSession() {
	c.fail(sessionCreates, func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		if old := c.Sessions(); len(old) > 0 {
			c.t.Errorf("the run creates a session while %q exists, want that destroyed first", old)
		}
		next.ServeHTTP(w, r)
	})
}

// The run gives up its session because listings fail, while the session is still alive.
// Until it is destroyed, a late event could start the command under it.
func TestOldSessionIsDestroyedBeforeTheNextIsCreated(t *testing.T) {
	t.Parallel()
	withCluster(t, []nodeSpec{node("a", sleeps(time.Minute))}, func(t *testing.T, c *cluster) {
		time.AfterFunc(time.Second, func() { c.failFor(40*time.Second, kvReads, rpcEOF) })
		c.forbidSecondSession()

		_, err := c.run(withRecovery)

		checkNoError(t, err)
		if n := c.countRequests("PUT", "/v1/session/create"); n != 2 {
			t.Errorf("the run has created %d sessions, want 2", n)
		}
	})
}

func TestRecoveryDoesNotContinueBesideASessionThatItCannotDestroy(t *testing.T) {
	t.Parallel()
	nodes := []nodeSpec{node("a", sleeps(time.Minute)), node("off", succeeds, execDisabled)}
	tests := map[string]options{
		"without fences": {withRecovery, consulexec.WithNodes("a")},
		"with a fence":   {withRecovery},
		"with an ID":     {withID, consulexec.WithNodes("a")},
	}
	for name, opts := range tests {
		t.Run(name, func(t *testing.T) {
			withCluster(t, nodes, func(t *testing.T, c *cluster) {
				c.fail(sessionDestroys, deny)
				time.AfterFunc(10*time.Second, func() {
					c.failFor(40*time.Second, kvReads, rpcEOF)
					c.forbidSecondSession()
				})

				result, _ := c.runUnchecked(opts...)

				checkFlag(t, "Done", result.Done, false)
			})
		})
	}
}

func TestRunEndsIfItIsDeniedASessionAfterAWait(t *testing.T) {
	t.Parallel()
	tests := map[string]options{
		"at the gate": {onFleet, batchesOfOne, approvingGate},
		"for health":  webInBatches("1"),
	}
	for name, opts := range tests {
		t.Run(name, func(t *testing.T) {
			withCluster(t, webFleet(2), func(t *testing.T, c *cluster) {
				c.atStartOn("n01", func() { c.fail(sessionCreates, deny) })

				result, err := c.run(opts...)

				checkErrorText(t, err, "session:write")
				checkStates(t, result, "n01: exit 0, n02: skipped")
				c.checkStartedOn("n01")
			})
		})
	}
}

// The node may have been silent only because it could not write.
func TestRunWithALostNodeIsNotDoneIfItsSessionIsGone(t *testing.T) {
	t.Parallel()
	withCluster(t, []nodeSpec{node("a", sleepsUnreported(time.Hour))}, func(t *testing.T, c *cluster) {
		result, _ := c.run(onEventOf(consulexec.EventGiveUp, func(consulexec.Event) { c.destroySessions() }))

		checkStates(t, result, "a: lost")
		checkFlag(t, "Done", result.Done, false)
	})
}

func TestCancellationAfterTheLastExitDoesNotHideALostSession(t *testing.T) {
	t.Parallel()
	nodes := []nodeSpec{node("a", sleeps(time.Minute)), node("lost", sleepsUnreported(time.Hour))}
	withCluster(t, nodes, func(t *testing.T, c *cluster) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		interrupt := onEventOf(consulexec.EventExit, func(consulexec.Event) {
			cancel()
			c.destroySessions()
		})

		result, err := c.runContext(ctx, interrupt)

		checkFlag(t, "Done", result.Done, false)
		checkErrorIs(t, err, context.Canceled)
	})
}

func TestSessionThatCannotBeDestroyedExpiresDuringTheGate(t *testing.T) {
	t.Parallel()
	withCluster(t, uniformFleet(2, succeeds), func(t *testing.T, c *cluster) {
		c.atStartOn("n01", func() { c.failFor(10*time.Second, sessionDestroys, noLeader) })
		gate := gateBefore("n02", func() {
			time.Sleep(time.Minute)
			lock, _, err := c.Client().KV().Get(recordFolder()+"lock", nil)
			checkNoError(t, err)
			checkFlag(t, "whether the ID is locked", lock != nil && lock.Session != "", false)
		})

		checkNoError(t, c.rollOut(batchesOfOne, gate).Err())
	})
}

func TestWaitWithoutAnIDNeedsNoSessionForAVerdict(t *testing.T) {
	t.Parallel()
	withCluster(t, webFleet(2), func(t *testing.T, c *cluster) {
		c.atStartOn("n01", func() { webBreaks(c, "n01") })

		c.run(webInBatches("2", withoutFloor,
			consulexec.WithMaxFailures(2), consulexec.WithMinHealthyTime(2*healthyDeadline))...)

		if n := c.countRequests("PUT", "/v1/session/create"); n != 2 {
			t.Errorf("the run has created %d sessions, want one before the wait and one after it", n)
		}
	})
}

// The event reaches the node after the ack timeout, while another node keeps the run alive.
func TestSilentNodeIsFencedBeforeTheRunGivesUpOnIt(t *testing.T) {
	t.Parallel()
	nodes := []nodeSpec{
		node("a", sleeps(time.Minute)),
		node("late", succeeds, exectest.AckAfter(10*time.Second)),
	}
	withCluster(t, nodes, func(t *testing.T, c *cluster) {
		// Deleting the job would keep the node out too, unless it has already read the job.
		c.fail(transactions, func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			if body := testutil.PeekBody(r); bytes.Contains(body, []byte(`"delete"`)) {
				io.WriteString(w, `{"Errors": null}`)
				return
			}
			next.ServeHTTP(w, r)
		})

		result, _ := c.run()

		checkStates(t, result, "a: exit 0, late: no response")
		c.checkTimesRun(0, "late")
	})
}

// Renewals are slow, so the job's session was renewed later than that of the fences.
func TestFencesOfACallerThatIsCutOffExpireAfterItsJob(t *testing.T) {
	t.Parallel()
	nodes := []nodeSpec{node("a", sleeps(time.Minute)), node("off", succeeds, execDisabled)}
	withCluster(t, nodes, func(t *testing.T, c *cluster) {
		var jobSession string
		noteSession := consulexec.OnAck(func(string) { jobSession = c.Sessions()[0] })
		c.Fault(exectest.Fault{Match: sessionRenewals, Delay: 500 * time.Millisecond})
		time.AfterFunc(13*time.Second, func() { c.fail(allRequests, deny) })

		c.runUnchecked(noteSession)
		for len(c.Sessions()) == 2 {
			time.Sleep(100 * time.Millisecond)
		}

		if left := c.Sessions(); len(left) != 1 || left[0] == jobSession {
			t.Errorf("the sessions %q are left, want only the job's session %s to be gone", left, jobSession)
		}
	})
}

// Without its fence, a node could still acknowledge the job while the job's session exists.
func TestFencesOutliveTheSessionOfTheJob(t *testing.T) {
	t.Parallel()
	nodes := []nodeSpec{node("a", succeeds), node("off", succeeds, execDisabled)}
	for _, variant := range idVariants {
		t.Run("a run"+variant.suffix, func(t *testing.T) {
			withCluster(t, nodes, func(t *testing.T, c *cluster) {
				var jobSession string // it is created first
				var destroyed []string
				c.fail(sessionDestroys, func(w http.ResponseWriter, r *http.Request, next http.Handler) {
					destroyed = append(destroyed, path.Base(r.URL.Path))
					next.ServeHTTP(w, r)
				})
				recordFirst := func(w http.ResponseWriter, r *http.Request, next http.Handler) {
					next.ServeHTTP(w, r)
					jobSession = c.Sessions()[0]
				}
				c.failTimes(1, sessionCreates, recordFirst)

				c.run(variant.options...)

				if len(destroyed) != 2 || destroyed[0] != jobSession {
					t.Errorf("the run has destroyed %q, want the job's session %s first of two",
						destroyed, jobSession)
				}
			})
		})
	}
}

func TestFencesStayIfTheSessionOfTheJobCannotBeDestroyed(t *testing.T) {
	t.Parallel()
	nodes := []nodeSpec{node("late", succeeds, exectest.AckAfter(20*time.Second))} // after the lock delay
	withCluster(t, nodes, func(t *testing.T, c *cluster) {
		c.failTimes(1, sessionDestroys, deny)
		c.fail(exectest.Path("DELETE", "/v1/kv/"), deny) // so the job stays too

		result, _ := c.runWithTimeout(500 * time.Millisecond)
		time.Sleep(time.Minute)

		checkStates(t, result, "late: no response")
		c.checkStartedOn("")
	})
}

func TestFencesOutliveASessionWhoseTTLTheServersHaveRaised(t *testing.T) {
	t.Parallel()
	tooShort := exectest.Respond(500, "Invalid Session TTL '1', must be between [1m0s=24h0m0s]")
	withCluster(t, []nodeSpec{node("off", succeeds, execDisabled)}, func(t *testing.T, c *cluster) {
		c.failTimes(1, sessionCreates, tooShort)

		c.run()

		var fences struct{ TTL string } // the fences' session is created last
		for _, r := range c.Requests() {
			if r.Path == "/v1/session/create" {
				checkNoError(t, json.Unmarshal(r.Body, &fences))
			}
		}
		if ttl, _ := time.ParseDuration(fences.TTL); ttl <= time.Minute {
			t.Errorf("the fences have a TTL of %v, want more than the minute of the job", ttl)
		}
	})
}

func TestSilentNodeIsLostIfAnotherProgramHoldsItsAck(t *testing.T) {
	t.Parallel()
	withCluster(t, []nodeSpec{node("off", succeeds, execDisabled)}, func(t *testing.T, c *cluster) {
		lockAck := func() { c.lockUntilNextEvent("_rexec/" + c.Sessions()[0] + "/off/ack") }

		result, _ := c.run(consulexec.OnSubmit(lockAck))

		checkStates(t, result, "off: lost")
	})
}

// A fence holds only while both sessions and the job exist. Without them, the run must
// not claim that a silent node can never run the command.
func TestRunFailsIfFencesCannotHold(t *testing.T) {
	t.Parallel()
	silent := node("off", succeeds, execDisabled)
	destroyFenceSession := func(c *cluster) {
		job := c.Keys("_rexec/")[0] // has the ID of the run's own session
		for _, id := range c.Sessions() {
			if !strings.Contains(job, id) {
				c.DestroySession(id)
			}
		}
	}

	runScenarios(t, []scenario{
		{
			name:  "the session is lost just before the ack timeout",
			nodes: []nodeSpec{node("a", succeeds), silent},
			before: func(c *cluster) {
				c.Fault(exectest.Fault{Match: sessionRenewals, Delay: 300 * time.Millisecond})
				time.AfterFunc(4900*time.Millisecond, c.destroySessions)
			},
			wantStates: "a: exit 0, off: lost",
			wantErr:    "session lost",
		},
		{
			name:        "the fence session is lost",
			nodes:       []nodeSpec{node("a", sleeps(time.Minute)), silent},
			onCall:      "no-response off",
			do:          destroyFenceSession,
			wantStates:  "a: running, off: no response",
			wantErr:     "session lost",
			maxDuration: 12 * time.Second,
		},
		{
			name:       "the job is deleted",
			nodes:      []nodeSpec{node("a", runsForever), silent},
			onCall:     "ack a",
			do:         func(c *cluster) { c.Delete("_rexec/" + c.Sessions()[0] + "/job") },
			wantStates: "a: running, off: lost",
			wantErr:    "lock out nodes under",
		},
	})
}
