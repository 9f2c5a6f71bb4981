package scenarios

import (
	"bytes"
	"context"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/testsupport/testenv"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

// runWithBrokenConsul runs scenarios in which Consul fails permanently. Node a prints
// several chunks and then keeps running, so only the failure can end the run.
func runWithBrokenConsul(t *testing.T, scenarios []scenario) {
	t.Helper()
	command := func(ctx context.Context, j *exectest.Job) int {
		prints(strings.Repeat("x", 20_000), "y")(ctx, j)
		return runsForever(ctx, j)
	}
	for i := range scenarios {
		scenarios[i].nodes = []nodeSpec{node("a", command)}
		scenarios[i].cleanUpMayFail = true
	}
	runScenarios(t, scenarios)
}

func TestFailureBeforeTheFirstEventSaysThatNothingRan(t *testing.T) {
	t.Parallel()
	unavailable := []error{consulexec.ErrUnavailable}
	denyOneOperation := exectest.Respond(409,
		`{"Errors": [{"OpIndex": 1, "What": "Permission denied: lacks key:write"}]}`)

	runWithBrokenConsul(t, []scenario{
		{
			name:      "Consul is unreachable",
			before:    failing(allRequests, refuse),
			wantErr:   "connection refused",
			wantErrIs: unavailable,
		},
		{
			name:      "there is no leader",
			before:    failing(sessionCreates, noLeader),
			wantErr:   "No cluster leader",
			wantErrIs: unavailable,
		},
		{
			name:      "there is no leader before the deadline",
			before:    failing(sessionCreates, noLeader),
			timeout:   2 * time.Second,
			wantErr:   "No cluster leader",
			wantErrIs: []error{consulexec.ErrUnavailable, context.DeadlineExceeded},
		},
		{
			name:      "Consul is overloaded",
			before:    failing(sessionCreates, rateLimited),
			wantErr:   "slow down",
			wantErrIs: unavailable,
		},
		{
			name:      "Consul does not answer",
			before:    failing(sessionCreates, hang),
			wantErr:   "no answer in time",
			wantErrIs: unavailable,
		},
		{
			name:      "the other datacenter has no healthy server",
			dc2Nodes:  []exectest.Option{exectest.Node("far", down)},
			options:   options{consulexec.WithDatacenter("dc2")},
			wantErr:   `"dc2"`,
			wantErrIs: unavailable,
		},
		{
			name:      "the catalog fails",
			before:    failing(healthReads, noLeader),
			wantErr:   "No cluster leader",
			wantErrIs: unavailable,
		},
		{
			name:      "the catalog fails, and the nodes are named",
			options:   options{consulexec.WithNodes("a")},
			before:    failing(healthReads, noLeader),
			wantErrIs: unavailable,
		},
		{
			name:      "a gateway refuses the catalog, and the nodes are named",
			options:   options{consulexec.WithNodes("a"), approvingGate}, // so this request is the first
			before:    failing(healthReads, exectest.Respond(403, "<html>Forbidden</html>")),
			wantErrIs: []error{consulexec.ErrPermissionDenied},
		},
		{
			name:      "the job can't be written",
			before:    failing(kvWrites, rpcEOF),
			wantErr:   "EOF",
			wantErrIs: unavailable,
		},
		{
			name:      "the job's key can't be locked",
			before:    failing(kvWrites, exectest.Respond(200, "false")),
			wantErr:   "write job",
			wantErrIs: unavailable,
		},
		{
			name:       "the event can't be sent",
			before:     failing(eventFires, refuse),
			wantStates: "a: skipped",
			wantErr:    "connection refused",
			wantErrIs:  unavailable,
		},
		{
			name:       "the event of a run with an ID is denied",
			options:    options{withID},
			before:     failing(eventFires, deny),
			wantStates: "a: skipped",
			wantErr:    "event:write",
			wantErrIs:  []error{consulexec.ErrPermissionDenied},
		},
		{
			name:      "the record of an ID is denied",
			options:   options{withID},
			before:    failing(transactions, denyOneOperation),
			wantErr:   "key:write",
			wantErrIs: []error{consulexec.ErrPermissionDenied},
		},
	})
}

// An event may have gone out, so errors.Is must not find ErrUnavailable.
func TestFailureAfterTheFirstEventEndsTheRunWithItsCause(t *testing.T) {
	t.Parallel()
	runWithBrokenConsul(t, []scenario{
		{
			name:       "events are rate limited",
			before:     failing(eventFires, rateLimited),
			wantStates: "a: no response",
			wantErr:    "slow down",
		},
		{
			name:       "events are not confirmed",
			before:     failing(eventFires, rpcEOF),
			wantStates: "a: no response",
			wantErr:    "EOF",
		},
		{
			name:       "a gateway swallows events",
			before:     failing(eventFires, exectest.Respond(410, "<html>Gone</html>")),
			wantStates: "a: no response",
			wantErr:    "Gone",
		},
		{
			name:       "listings fail",
			before:     failing(kvReads, rpcEOF),
			wantStates: "a: running",
			wantErr:    "EOF",
		},
		{
			name:    "listings fail, and the nodes are not known",
			options: options{consulexec.WithoutDiscovery()},
			before:  failing(kvReads, rpcEOF),
			wantErr: "EOF",
		},
		{
			name:       "transactions fail",
			before:     failing(transactions, rpcEOF),
			wantStates: "a: lost",
			wantErr:    "EOF",
		},
		{
			name:       "renewals are refused",
			before:     failing(sessionRenewals, refuse),
			wantStates: "a: running",
			wantErr:    "session lost",
		},
		{
			name:       "renewals hang",
			before:     failing(sessionRenewals, hang),
			wantStates: "a: running",
			wantErr:    "session lost",
		},
		{
			name:       "the session is destroyed",
			onCall:     "ack a",
			do:         (*cluster).destroySessions,
			wantStates: "a: running",
			wantErr:    "session lost",
		},
		{
			name:       "the session in another datacenter is destroyed",
			dc2Nodes:   []exectest.Option{testutil.Node("far", runsForever)},
			options:    options{consulexec.WithDatacenter("dc2")},
			onCall:     "ack far",
			do:         (*cluster).destroySessions,
			wantStates: "far: running",
			wantErr:    `its node "far"`,
		},
		{
			name:        "listings fail in each new session",
			options:     options{withRecovery},
			before:      failing(kvReads, rpcEOF),
			wantStates:  "a: lost",
			wantErr:     "EOF",
			minDuration: time.Minute,
			maxDuration: 2 * time.Minute,
		},
		{
			name:        "all requests hang after the ack",
			options:     options{withRecovery},
			onCall:      "ack a",
			do:          failing(allRequests, hang),
			wantStates:  "a: running",
			wantErr:     "session lost",
			maxDuration: 2 * time.Minute,
		},
	})
}

func TestRunSurvivesAnOutageIfItsSessionDoes(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	outages := []struct {
		name   string
		action exectest.Action
	}{
		{name: "connections refused", action: refuse},
		{name: "no leader", action: noLeader},
		{name: "RPC errors", action: rpcEOF},
		{name: "rate limited", action: rateLimited},
		{name: "no answer", action: hang},
		{name: "gateway without a route", action: exectest.Respond(404, "<html>404 page not found</html>")},
		{name: "gateway reloads", action: exectest.Respond(503, "<html>reloading</html>")},
	}
	nodes := []nodeSpec{node("a", testutil.Counts(600)), node("b", succeeds)}

	var scenarios []scenario
	for _, outage := range outages {
		for _, length := range []time.Duration{7 * time.Second, 20 * time.Second} {
			scenarios = append(scenarios, scenario{
				name:        outage.name + " for " + length.String(),
				nodes:       nodes,
				onCall:      "ack a",
				do:          aSecondLater(failingFor(length, allRequests, outage.action)),
				wantStates:  "a: exit 0, b: exit 0",
				maxDuration: 5 * time.Minute,
			})
		}
		scenarios = append(scenarios, scenario{
			name:           outage.name + " for longer than the session lives",
			nodes:          nodes,
			onCall:         "exit b 0",
			do:             aSecondLater(failingFor(2*time.Minute, allRequests, outage.action)),
			wantStates:     "a: running, b: exit 0",
			wantErr:        "session lost",
			cleanUpMayFail: true,
		})
	}
	runScenarios(t, scenarios)
}

func TestRunOutlastsEventsThatFailForLaterNodes(t *testing.T) {
	t.Parallel()
	failOneEvent := func(c *cluster) { c.failTimes(1, eventFires, rpcEOF) }

	runScenarios(t, []scenario{
		{
			name:       "two fail, long after each other",
			nodes:      []nodeSpec{node("a", sleeps(40*time.Second)), node("b", succeeds)},
			options:    options{oneAtATime, consulexec.WithAckTimeout(time.Second)},
			before:     failOneEvent,
			onCall:     "ack a",
			do:         failOneEvent,
			wantStates: "a: exit 0, b: exit 0",
		},
		{
			name:       "all fail while a command is running",
			nodes:      fleet(sleeps(50*time.Second), succeeds, succeeds),
			options:    options{onFleet, consulexec.WithConcurrency(2)},
			onCall:     "submit",
			do:         failing(eventFires, rpcEOF),
			wantStates: "n01: exit 0, n02: exit 0, n03: no response",
			wantErr:    "EOF",
		},
	})
}

// An agent tries an event several times, and reports only the last failure.
func TestEventsThatGoOutDespiteAnErrorStartNoNodeTwice(t *testing.T) {
	t.Parallel()
	answers := map[string]exectest.Action{
		"no leader":  noLeader,
		"EOF":        rpcEOF,
		"rate limit": exectest.Respond(500, "RPC rate limit exceeded"),
	}
	for name, answer := range answers {
		t.Run(name, func(t *testing.T) {
			withCluster(t, numberedNodes(3, sleeps(5*time.Second)), func(_ *testing.T, c *cluster) {
				c.failTimes(3, eventFires, func(w http.ResponseWriter, r *http.Request, next http.Handler) {
					executeUnanswered(r, next)
					answer(w, r, next)
				})

				c.run(oneAtATime)

				c.checkTimesRun(3, c.names...)
			})
		})
	}
}

func TestNodeWhoseAckAnotherProgramHasLockedGetsNoSecondOffer(t *testing.T) {
	t.Parallel()
	for _, loseEvent := range []exectest.Action{lostInGossip, noLeader} {
		withCluster(t, []nodeSpec{node("a", succeeds)}, func(t *testing.T, c *cluster) {
			c.failTimes(1, eventFires, loseEvent)
			c.fail(transactions, func(w http.ResponseWriter, r *http.Request, next http.Handler) {
				if key := lockedKey(r, "/a/ack"); key != "" {
					c.lockUntilNextEvent(key)
				}
				next.ServeHTTP(w, r)
			})

			result, _ := c.run()

			checkStates(t, result, "a: lost")
			c.checkTimesRun(0, "a")
		})
	}
}

func TestNodeWhoseAckAnotherProgramHasLockedIsLostIfTheRunEndsEarly(t *testing.T) {
	t.Parallel()
	withCluster(t, []nodeSpec{node("a", succeeds, execDisabled)}, func(t *testing.T, c *cluster) {
		c.fail(transactions, func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			if key := lockedKey(r, "/a/ack"); key != "" {
				c.lockUntilNextEvent(key)
			}
			next.ServeHTTP(w, r)
		})

		result, _ := c.runWithTimeout(500 * time.Millisecond)

		checkStates(t, result, "a: lost")
	})
}

func TestFenceThatHangsLeavesTimeToEndTheSession(t *testing.T) {
	t.Parallel()
	nodes := []nodeSpec{node("a", succeeds, exectest.AckAfter(10*time.Second))}
	withCluster(t, nodes, func(_ *testing.T, c *cluster) {
		c.fail(transactions, hang)
		c.Fault(exectest.Fault{Match: sessionDestroys, Delay: 100 * time.Millisecond})

		c.runWithTimeout(500 * time.Millisecond)

		c.checkNoLeftovers("after the run")
		time.Sleep(time.Minute)
		c.checkTimesRun(0, "a")
	})
}

// The write of a job uses up the rate limit for a second.
func TestEventGetsThroughARateLimitThatItSharesWithItsJob(t *testing.T) {
	t.Parallel()
	withCluster(t, []nodeSpec{node("a", succeeds)}, func(t *testing.T, c *cluster) {
		c.fail(kvWrites, func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			c.failFor(990*time.Millisecond, eventFires, exectest.Respond(500, "RPC rate limit exceeded"))
			next.ServeHTTP(w, r)
		})

		_, err := c.run()

		checkNoError(t, err)
	})
}

func TestSeparateFailuresOfEventsDoNotAddUp(t *testing.T) {
	t.Parallel()
	withCluster(t, numberedNodes(2, sleeps(time.Minute)), func(t *testing.T, c *cluster) {
		c.failTimes(1, eventFires, noLeader)
		outage := consulexec.OnExit(func(string, int) { c.failFor(20*time.Second, eventFires, noLeader) })

		_, err := c.run(oneAtATime, outage)

		checkNoError(t, err)
	})
}

func TestRunWaitsOutAFailureAtItsStart(t *testing.T) {
	t.Parallel()
	emptyWithoutLeader := func(w http.ResponseWriter, _ *http.Request, _ http.Handler) {
		w.Header().Set("X-Consul-Index", "7")
		w.Header().Set("X-Consul-KnownLeader", "false")
		io.WriteString(w, "[]")
	}
	allChecks := exectest.Path("GET", "/v1/health/state/any")
	unknownToken := exectest.Respond(403, "rpc error making call: ACL not found")

	runScenarios(t, []scenario{
		{
			name:       "the catalog fails",
			before:     failingFor(8*time.Second, healthReads, noLeader),
			wantStates: "a: exit 0",
		},
		{
			name:       "the catalog is empty without a leader",
			before:     failingFor(4*time.Second, allChecks, emptyWithoutLeader),
			wantStates: "a: exit 0",
		},
		{
			name:       "a new token is not replicated yet",
			before:     failingFor(3*time.Second, allRequests, unknownToken),
			wantStates: "a: exit 0",
		},
		{
			name: "the first events are rate limited",
			before: func(c *cluster) {
				c.failTimes(2, eventFires, exectest.Respond(500, "RPC rate limit exceeded"))
			},
			wantStates: "a: exit 0",
		},
	})
}

// By the time that the silent node is fenced, the last listing is older than the lost timeout.
func TestSlowCallbacksBeforeAFenceDoNotCountAsSilence(t *testing.T) {
	t.Parallel()
	const pause = 20 * time.Second
	printsRarely := func(ctx context.Context, j *exectest.Job) int {
		for range 8 {
			prints("up\n")(ctx, j)
			time.Sleep(pause - time.Second)
		}
		return 0
	}
	nodes := []nodeSpec{node("a", printsRarely), node("off", succeeds, execDisabled)}
	withCluster(t, nodes, func(t *testing.T, c *cluster) {
		result, _ := c.run(consulexec.OnOutput(func(string, []byte) { time.Sleep(pause + time.Second) }))

		checkStates(t, result, "a: exit 0, off: no response")
	})
}

// While Consul takes more than a second for each write, agents are late too. If it
// stays that slow, the run still ends.
func TestSlowWritesDoNotCountAsSilence(t *testing.T) {
	t.Parallel()
	slowWritesFor := func(d time.Duration) func(*cluster) {
		return func(c *cluster) {
			remove := c.Fault(exectest.Fault{Match: transactions, Delay: 1200 * time.Millisecond})
			time.AfterFunc(d, remove)
		}
	}
	delayDeletions := func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		if bytes.Contains(testutil.PeekBody(r), []byte(`"delete"`)) {
			time.Sleep(1200 * time.Millisecond)
		}
		next.ServeHTTP(w, r)
	}
	lateAck := []nodeSpec{node("a", succeeds, exectest.AckAfter(20*time.Second))}
	noHeartbeats := []nodeSpec{node("a", sleepsUnreported(time.Hour))}

	runScenarios(t, []scenario{
		{
			name:       "the job is not offered again",
			nodes:      lateAck,
			before:     slowWritesFor(20 * time.Second),
			wantStates: "a: exit 0",
			maxEvents:  1,
		},
		{
			name:       "the ack timeout waits",
			nodes:      lateAck,
			options:    options{consulexec.WithAckTimeout(time.Second)},
			before:     slowWritesFor(20 * time.Second),
			wantStates: "a: exit 0",
		},
		{
			name:       "a run without discovery waits",
			nodes:      lateAck,
			options:    options{consulexec.WithoutDiscovery()},
			before:     slowWritesFor(20 * time.Second),
			wantStates: "a: exit 0",
		},
		{
			name:       "transactions that write nothing stay quick",
			nodes:      lateAck,
			before:     failingFor(20*time.Second, transactions, delayDeletions),
			wantStates: "a: exit 0",
		},
		{
			name:    "writes are slow for a second time",
			nodes:   append(lateAck, node("b", succeeds, exectest.AckAfter(20*time.Second))),
			options: options{oneAtATime, consulexec.WithAckTimeout(time.Second)},
			before:  slowWritesFor(20 * time.Second),
			onCall:  "exit a 0",
			do: func(c *cluster) {
				time.Sleep(5 * time.Second)
				slowWritesFor(25 * time.Second)(c)
			},
			wantStates: "a: exit 0, b: exit 0",
		},
		{
			name:        "a node is lost later",
			nodes:       noHeartbeats,
			before:      slowWritesFor(25 * time.Second),
			wantStates:  "a: lost",
			wantErr:     "silent for 15",
			minDuration: 34 * time.Second,
		},
		{
			name:        "a status query goes out later",
			nodes:       []nodeSpec{node("a", sleepsUnreported(0))},
			options:     options{withRecovery},
			before:      slowWritesFor(25 * time.Second),
			wantStates:  "a: exit 0",
			minDuration: 34 * time.Second,
		},
		{
			name:        "the run ends even if writes stay slow",
			nodes:       []nodeSpec{node("a", succeeds, execDisabled)},
			before:      slowWritesFor(time.Hour),
			wantStates:  "a: no response",
			wantErr:     "no response",
			minDuration: 30 * time.Second,
		},
		{
			name:       "commands are killed even if writes stay slow",
			nodes:      noHeartbeats,
			options:    options{killOnCancel},
			timeout:    10 * time.Second,
			before:     slowWritesFor(time.Hour),
			wantStates: "a: killed",
			wantErr:    "killed on 1",
			wantErrIs:  []error{context.DeadlineExceeded},
		},
	})
}
