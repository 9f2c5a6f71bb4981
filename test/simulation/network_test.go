package simulation

import (
	"bytes"
	"encoding/json"
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/consul"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

// A requestKind is a class of requests that a fault can hit.
type requestKind string

const (
	allRequests     requestKind = "requests"
	events          requestKind = "events"
	jobWrites       requestKind = "writes of jobs"
	listings        requestKind = "listings of the nodes' keys"
	fences          requestKind = "fences"
	deletions       requestKind = "deletions of keys"
	recordRequests  requestKind = "requests for the record"
	sessionCreates  requestKind = "creations of sessions"
	sessionDestroys requestKind = "destructions of sessions"
	catalogReads    requestKind = "reads of the catalog and of health"
	otherRequests   requestKind = "other requests"
)

func kindOf(r *http.Request, body []byte) requestKind {
	isFor := func(path string) bool { return strings.HasPrefix(r.URL.Path, "/v1/"+path) }
	mentions := func(text string) bool { return bytes.Contains(body, []byte(text)) }

	switch {
	case isFor("event/fire/"):
		return events
	case isFor("session/create"):
		return sessionCreates
	case isFor("session/destroy/"):
		return sessionDestroys
	case isFor("catalog/"), isFor("health/"):
		return catalogReads
	case isFor("txn") && mentions(`"Verb":"lock"`) && mentions(`/ack"`):
		return fences
	case isFor("txn") && mentions("/ids/"), strings.Contains(r.URL.Path, "/ids/"):
		return recordRequests
	case isFor("txn") && mentions(`"Verb":"delete`), r.Method == http.MethodDelete:
		return deletions
	case isFor("kv/") && r.Method == http.MethodPut:
		return jobWrites
	case isFor("kv/"):
		return listings
	default:
		return otherRequests
	}
}

// What Consul, or a proxy in front of it, does with a request, besides the actions of exectest.
var (
	noLeader        = exectest.Respond(500, "No cluster leader")
	tooManyRequests = exectest.Respond(429, "slow down")
	lostInGossip    = exectest.Respond(200, "{}") // Consul confirms an event that no node gets
	failsWrites     = onlyIf(storesValue, noLeader)
)

// onlyIf returns an action that spares the requests which do not match.
func onlyIf(matches func(*http.Request) bool, action exectest.Action) exectest.Action {
	return func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		if matches(r) {
			action(w, r, next)
		} else {
			passOn(w, r, next)
		}
	}
}

func storesValue(r *http.Request) bool {
	return bytes.Contains(testutil.PeekBody(r), []byte(`"Value":"`))
}

func readsServiceHealth(r *http.Request) bool {
	return testutil.ListsServices(r)
}

// onRequests returns the fault that disturbs requests of the latest call. Other calls do not notice it, as if
// they talked to other agents. It lasts from the first request that it hits.
func onRequests(kind requestKind, action exectest.Action, lasts time.Duration) fault {
	return func(c *cluster) {
		c.mu.Lock()
		defer c.mu.Unlock()

		planned := &outage{period: between(never, never), kind: kind, action: action, lasts: lasts}
		latest := c.history.latestCall()
		latest.outages = append(latest.outages, planned)
	}
}

// slowRequests returns the fault that delays all further requests of the latest call.
func slowRequests(latency time.Duration) fault {
	return func(c *cluster) {
		c.mu.Lock()
		defer c.mu.Unlock()

		latest := c.history.latestCall()
		latest.latency = latency
		c.log("each request of call %d takes %v", latest.number, latency)
	}
}

// destroySessions is the fault that ends all sessions, as if their TTL had passed.
func destroySessions(c *cluster) {
	c.mu.Lock()
	defer c.mu.Unlock()

	c.log("all sessions end")
	for _, call := range c.history.calls {
		if call.contains(c.now()) {
			call.lostSession = true
		}
	}
	for _, id := range c.server.Sessions() {
		c.server.DestroySession(id)
	}
}

// deleteKeys is the fault that deletes what the nodes have written, and their jobs. That would void an ID, so
// it spares trials with one.
func deleteKeys(c *cluster) {
	if c.trial.workload.hasID {
		return
	}

	c.mu.Lock()
	defer c.mu.Unlock()

	c.log("all keys are deleted")
	c.history.latestCall().lostKeys = true
	for _, key := range c.server.Keys("") {
		c.server.Delete(key)
	}
}

// serve is in front of Consul. It tells the calls apart by their tokens, and applies their faults.
func (c *cluster) serve(w http.ResponseWriter, r *http.Request, next http.Handler) {
	token := r.Header.Get("X-Consul-Token")
	if token == readerToken {
		next.ServeHTTP(w, r)
		return
	}
	number, err := strconv.Atoi(token)
	if err != nil {
		c.t.Errorf("%s %s has the token %q, want that of WithToken", r.Method, r.URL.Path, token)
		exectest.Deny(w, r, next)
		return
	}

	body := testutil.PeekBody(r)
	kind := kindOf(r, body)
	call, count := c.recordRequest(number, kind, r, body)
	if count == c.randomRequest {
		c.reach(randomRequest)
	}
	if count == call.crashesAtRequest {
		c.crash(call)
	}
	if kind == events {
		c.reach(eventIsSent, c.recipientsOf(r)...)
	}

	latency, action := c.treatmentOf(call, kind)
	if latency > 0 && !consul.Sleep(r.Context(), latency) {
		panic(http.ErrAbortHandler)
	}
	if call.function == stopFunction && kind == recordRequests {
		defer c.lookForStopMark(call) // deferred, because an action drops an answer by a panic
	}
	action(w, r, next)
}

// recordRequest returns the call with this number, and how many requests it has made.
func (c *cluster) recordRequest(number int, kind requestKind, r *http.Request, body []byte) (*call, int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	call := c.history.calls[number-1]
	call.numRequests++

	switch kind {
	case jobWrites:
		key := strings.TrimPrefix(r.URL.Path, "/v1/kv/")
		if c.jobs[key] == nil {
			c.jobs[key] = &job{call: call, writtenAt: c.now(), isFirst: call.numJobs == 0}
			call.numJobs++
		}
	case events:
		var event struct{ Prefix, Session string }
		if err := json.Unmarshal(body, &event); err != nil {
			c.t.Errorf("event %q: %v", body, err)
		}
		if job := c.jobs[jobKey(event.Prefix, event.Session)]; job != nil {
			job.sentAt = c.now()
		}
	}
	return call, call.numRequests
}

// jobKey returns the key from which an agent reads the job of an event.
func jobKey(prefix, session string) string {
	return prefix + "/" + session + "/job"
}

// recipientsOf returns the nodes whose names an event matches.
func (c *cluster) recipientsOf(event *http.Request) []string {
	filter := regexp.MustCompile(event.URL.Query().Get("node"))
	return where(c.trial.nodes(), filter.MatchString)
}

// treatmentOf returns how long a request takes now, and what then becomes of it.
func (c *cluster) treatmentOf(call *call, kind requestKind) (time.Duration, exectest.Action) {
	c.mu.Lock()
	defer c.mu.Unlock()

	if call.hasCrashed {
		return 0, exectest.Deny // so that it ends at once
	}
	for _, o := range call.outages {
		if o.kind != kind && o.kind != allRequests {
			continue
		}
		if o.from == never {
			o.period = period{from: c.now(), until: c.now() + o.lasts}
			c.log("the %s of call %d fail%s", o.kind, call.number, describeLength(o.lasts))
		}
		if o.contains(c.now()) {
			return call.latency, o.action
		}
	}
	return call.latency, passOn
}

func passOn(w http.ResponseWriter, r *http.Request, next http.Handler) { next.ServeHTTP(w, r) }

// lookForStopMark notes when a call of Stop has marked the ID as stopped.
func (c *cluster) lookForStopMark(stop *call) {
	isMark := func(key string) bool { return strings.HasSuffix(key, "/stop") }
	if !slices.ContainsFunc(c.server.Keys(c.trial.prefix()+"/ids/"), isMark) {
		return
	}

	c.mu.Lock()
	if stop.markedAt == never {
		stop.markedAt = c.now()
		c.log("the ID is marked as stopped")
	}
	c.mu.Unlock()

	if stop.crashesAfterMark {
		c.crash(stop)
	}
}
