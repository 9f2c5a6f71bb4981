package scenarios

import (
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/testsupport/testenv"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

// Consul, or a proxy in front of it, gives answers that suggest something untrue.
func TestRunDoesNotTrustMisleadingAnswers(t *testing.T) {
	t.Parallel()
	refuseFourOfFiveListings := func(c *cluster) {
		listings := 0
		c.fail(func(r *http.Request) bool {
			if !exectest.Path("GET", "/v1/kv/_rexec/")(r) {
				return false
			}
			listings++
			return listings%5 != 0
		}, tooManyConnections)
	}
	denySessionExists := func(c *cluster) {
		c.failTimes(2, sessionRenewals, exectest.Respond(404, "Session id 'x' not found"))
		c.failTimes(2, sessionDestroys, exectest.Respond(200, "true"))
	}
	failEventsButDeliverTheLast := func(c *cluster) {
		began := time.Now()
		c.fail(eventFires, func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			if time.Since(began) > 30*time.Second {
				executeUnanswered(r, next)
				time.Sleep(time.Second) // the node acknowledges the job
			}
			noLeader(w, r, next)
		})
	}

	runScenarios(t, []scenario{
		{
			name:        "refused listings are no outage",
			nodes:       []nodeSpec{node("a", succeeds), node("off", succeeds, execDisabled)},
			before:      refuseFourOfFiveListings,
			wantStates:  "a: exit 0, off: no response",
			wantErr:     "no response from 1 of 2 nodes: off",
			maxDuration: 2 * time.Minute,
		},
		{
			name:       "a new leader does not know the session yet",
			nodes:      []nodeSpec{node("a", testutil.Counts(20))},
			options:    options{withRecovery},
			before:     denySessionExists,
			wantStates: "a: exit 0",
		},
		{
			name:       "the index goes backwards",
			nodes:      []nodeSpec{node("a", prints("1", "2", "3", "4"))},
			onCall:     "output a",
			do:         (*cluster).RewindIndex,
			wantStates: "a: exit 0",
		},
		{
			name:       "an event that failed has gone out",
			nodes:      []nodeSpec{node("a", sleeps(time.Minute))},
			before:     failEventsButDeliverTheLast,
			wantStates: "a: running",
			wantErr:    "No cluster leader",
		},
	})
}

func TestMalformedAnswerIsRetried(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name   string
		match  matcher
		status int
		body   string
	}{
		{
			name:   "a transaction error that is null",
			match:  transactions,
			status: 409,
			body:   `{"Errors":[null]}`,
		},
		{
			name:   "a transaction error for no operation",
			match:  transactions,
			status: 409,
			body:   `{"Errors":[{"OpIndex":99}]}`,
		},
		{
			name:   "a key that is null",
			match:  exectest.Path("GET", "/v1/kv/_rexec/ids/"),
			status: 200,
			body:   "[null]",
		},
		{name: "a session without an ID", match: sessionCreates, status: 200, body: "{}"},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			withCluster(t, []nodeSpec{node("a", succeeds)}, func(t *testing.T, c *cluster) {
				c.failTimes(1, test.match, func(w http.ResponseWriter, r *http.Request, next http.Handler) {
					// With these headers the answer seems to come from Consul itself.
					w.Header().Set("X-Consul-Index", "1")
					w.Header().Set("X-Consul-Knownleader", "true")
					exectest.Respond(test.status, test.body)(w, r, next)
				})

				_, err := c.run(withID)

				checkNoError(t, err)
			})
		})
	}
}

func TestPermanentErrorIsNotRetried(t *testing.T) {
	t.Parallel()
	const session, job, event = "/v1/session/create", "/v1/kv/", "/v1/event/fire/"
	denied := []error{consulexec.ErrPermissionDenied}

	tests := []struct {
		name      string
		path      string
		status    int
		body      string
		wantErrIs []error
	}{
		{
			name:   "a bad request",
			path:   session,
			status: 400,
			body:   "Bad request",
		},
		{
			name:      "the agent denies the session",
			path:      session,
			status:    403,
			body:      "Permission denied",
			wantErrIs: denied,
		},
		{
			name:      "a server denies the session",
			path:      session,
			status:    500,
			body:      "rpc error making call: Permission denied",
			wantErrIs: denied,
		},
		{
			name:      "the agent restricts writes",
			path:      session,
			status:    403,
			body:      "Access is restricted",
			wantErrIs: denied,
		},
		{
			name:      "the agent blocks the endpoint",
			path:      job,
			status:    403,
			body:      "Endpoint is blocked by agent configuration",
			wantErrIs: denied,
		},
		{
			name:      "the job is denied",
			path:      job,
			status:    403,
			body:      "Permission denied",
			wantErrIs: denied,
		},
		{
			name:   "the job is too large",
			path:   job,
			status: 413,
			body:   "Request body(600000 bytes) too large",
		},
		{
			name:   "the session of the job is gone",
			path:   job,
			status: 500,
			body:   "invalid session",
		},
		{
			name:      "the event is denied",
			path:      event,
			status:    403,
			body:      "Permission denied",
			wantErrIs: denied,
		},
		{
			name:   "the filter of the event is invalid",
			path:   event,
			status: 500,
			body:   "Invalid node filter: error parsing regexp",
		},
		{
			name:   "the event is too large",
			path:   event,
			status: 500,
			body:   "user event exceeds configured limit of 512 bytes",
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			withCluster(t, []nodeSpec{node("a", succeeds)}, func(t *testing.T, c *cluster) {
				c.fail(exectest.Path("PUT", test.path), exectest.Respond(test.status, test.body))

				result, err := c.run()

				checkErrorText(t, err, test.body)
				checkErrorIs(t, err, test.wantErrIs...)
				checkFlag(t, "Submitted", result.Submitted, false)
				if n := c.countRequests("PUT", test.path); n != 1 {
					t.Errorf("the request was made %d times, want once", n)
				}
			})
		})
	}
}

func TestEventIsNotRepeatedAfterAnErrorThatMayFollowItsDelivery(t *testing.T) {
	t.Parallel()
	answers := map[string]exectest.Action{"no leader": noLeader, "EOF": rpcEOF}
	for _, status := range []int{400, 401, 403, 404, 408, 429, 500, 502, 503, 504} {
		answers[http.StatusText(status)] = exectest.Respond(status, "from a gateway")
	}
	kinds := map[string]options{"known nodes": nil, "unknown nodes": {consulexec.WithoutDiscovery()}}

	for name, answer := range answers {
		deliverAndFail := func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			executeUnanswered(r, next)
			answer(w, r, next)
		}
		for kind, opts := range kinds {
			t.Run(name+", "+kind, func(t *testing.T) {
				withCluster(t, []nodeSpec{node("a", succeeds)}, func(_ *testing.T, c *cluster) {
					c.failTimes(1, eventFires, deliverAndFail)

					result, _ := c.run(opts...)

					c.checkStartedOn("a")
					c.checkSafeToRepeat(result)
				})
			})
		}
	}
}

// Four requests in a row fail. This window moves over all requests of the run, each
// time on a new cluster.
func TestRunSurvivesAShortFailureAtAnyRequest(t *testing.T) {
	testenv.RequireLong(t)
	t.Parallel()
	nodes := []nodeSpec{
		node("a", prints("1\n", "2\n", "3\n")),
		node("much", exectest.Answer(strings.Repeat("x", 20_000), 0)),
		// This node is fenced, and then offered the job again.
		node("slow", succeeds, exectest.AckAfter(1500*time.Millisecond)),
	}
	tests := []struct {
		name    string
		action  exectest.Action
		options options
	}{
		{name: "refused", action: refuse},
		{name: "answer lost", action: drop},
		{name: "no leader", action: noLeader},
		{name: "no answer", action: hang},
		{name: "too many connections", action: tooManyConnections},
		{name: "refused, rolling", action: refuse, options: options{oneAtATime}},
		{name: "answer lost, rolling", action: drop, options: options{oneAtATime}},
		{name: "answer lost, with an ID", action: drop, options: options{withID}},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			mostRequests := 1
			for first := 0; first < mostRequests; first += 3 {
				withCluster(t, nodes, func(_ *testing.T, c *cluster) {
					requests := runWithFourFailures(c, first, test.action, test.options)
					mostRequests = max(mostRequests, requests)
				})
			}
		})
	}
}

// runWithFourFailures makes a run in which four requests fail, from number first on.
// It returns how many requests the run has made.
func runWithFourFailures(c *cluster, first int, action exectest.Action, opts options) int {
	var failed []string
	var count atomic.Int32
	c.fail(func(r *http.Request) bool {
		number := int(count.Add(1)) - 1
		if number < first || number >= first+4 {
			return false
		}
		failed = append(failed, r.Method+" "+r.URL.Path)
		return true
	}, action)

	result, err := c.run(opts...)
	requests := int(count.Load())

	// Two failures are acceptable. Before it has a job, the run retries only briefly.
	// And the slow node may be fenced out of each offer.
	states := testutil.States(result)
	wroteJob := c.countRequests("PUT", "/v1/kv/") > 0
	onlySlowFailed := result.Submitted &&
		strings.HasPrefix(states, "a: exit 0, much: exit 0, slow: no response")
	if err != nil && wroteJob && !onlySlowFailed {
		c.t.Errorf("after %q failed, got %q and the error %q; want the run to succeed", failed, states, err)
	}

	time.Sleep(3 * time.Minute) // a session whose creation was not answered expires
	c.checkNoLeftovers("after the failure of " + strings.Join(failed, ", "))
	return requests
}
