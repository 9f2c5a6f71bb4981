package scenarios

import (
	"net/http"
	"net/http/httptest"
	"time"

	"github.com/consulexec/consulexec/exectest"
)

// A matcher selects the requests that a fault affects.
type matcher = func(*http.Request) bool

// Matchers for the requests that a run makes.
var (
	allRequests     = exectest.Path("", "")
	sessionCreates  = exectest.Path("PUT", "/v1/session/create")
	sessionRenewals = exectest.Path("PUT", "/v1/session/renew/")
	sessionDestroys = exectest.Path("PUT", "/v1/session/destroy/")
	eventFires      = exectest.Path("PUT", "/v1/event/fire/")
	healthReads     = exectest.Path("GET", "/v1/health/")
	kvReads         = exectest.Path("GET", "/v1/kv/") // mostly listings of what nodes wrote
	kvWrites        = exectest.Path("PUT", "/v1/kv/") // jobs
	transactions    = exectest.Path("PUT", "/v1/txn") // fences, probes, values, deletions
)

// fromToken matches the requests of the caller that has this ACL token.
func fromToken(token string) matcher {
	return func(r *http.Request) bool { return r.Header.Get("X-Consul-Token") == token }
}

// What Consul, or a proxy in front of it, does with a request.
var (
	refuse exectest.Action = exectest.RefuseConnection // the connection is refused
	drop   exectest.Action = exectest.DropResponse     // the request takes effect, but its answer is lost
	hang   exectest.Action = exectest.Hang             // the request has no effect and no answer
	deny   exectest.Action = exectest.Deny             // the token lacks a permission

	noLeader           = exectest.Respond(500, "No cluster leader")
	rpcEOF             = exectest.Respond(500, "rpc error making call: EOF")
	lostInGossip       = exectest.Respond(200, "{}") // Consul confirms an event that no node gets
	rateLimited        = exectest.Respond(429, "slow down")
	tooManyConnections = exectest.Respond(429, "Your IP is issuing too many concurrent connections")
)

// executeUnanswered has the cluster execute a request, and discards the answer.
func executeUnanswered(r *http.Request, next http.Handler) {
	next.ServeHTTP(httptest.NewRecorder(), r)
}

// fail makes the matching requests fail until endFaults is called.
func (c *cluster) fail(match matcher, action exectest.Action) {
	remove := c.Fault(exectest.Fault{Match: match, Do: action})

	c.faultsMu.Lock()
	defer c.faultsMu.Unlock()
	c.removeFaults = append(c.removeFaults, remove)
}

// endFaults undoes all calls of fail.
func (c *cluster) endFaults() {
	c.faultsMu.Lock()
	defer c.faultsMu.Unlock()
	for _, remove := range c.removeFaults {
		remove()
	}
}

// failFor makes the matching requests fail for the next d.
func (c *cluster) failFor(d time.Duration, match matcher, action exectest.Action) {
	remove := c.Fault(exectest.Fault{Match: match, Do: action})
	time.AfterFunc(d, remove)
}

// failTimes makes the next n matching requests fail.
func (c *cluster) failTimes(n int, match matcher, action exectest.Action) {
	c.Fault(exectest.Fault{Match: match, Times: n, Do: action})
}

// destroySessions destroys all sessions, as if their TTL had passed.
func (c *cluster) destroySessions() {
	for _, id := range c.Sessions() {
		c.DestroySession(id)
	}
}

// deleteKeys deletes all keys of runs, including the records of IDs.
func (c *cluster) deleteKeys() {
	for _, key := range c.Keys("_rexec/") {
		c.Delete(key)
	}
}

// killFor kills the agent of a node, and starts it again after d.
func (c *cluster) killFor(d time.Duration, name string) {
	c.KillAgent(name)
	time.AfterFunc(d, func() { c.StartAgent(name) })
}

// The functions below are for the fields before and do of a scenario.

// failing makes the matching requests fail until the run has ended.
func failing(match matcher, action exectest.Action) func(*cluster) {
	return func(c *cluster) { c.fail(match, action) }
}

// failingFor makes the matching requests fail for d.
func failingFor(d time.Duration, match matcher, action exectest.Action) func(*cluster) {
	return func(c *cluster) { c.failFor(d, match, action) }
}

// aSecondLater postpones do by a second. By then all nodes have acknowledged the job.
func aSecondLater(do func(*cluster)) func(*cluster) {
	return func(c *cluster) {
		time.AfterFunc(time.Second, func() { do(c) })
	}
}

// cancelRun cancels the context of a scenario's run.
func cancelRun(c *cluster) {
	c.cancel()
}
