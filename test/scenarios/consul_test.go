package scenarios

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/test/testutil"
)

// always has requests fail until the run has ended, and during has them fail for a while.
func always(match func(*http.Request) bool, do exectest.Action) func(*world) {
	return func(w *world) { w.fault(match, do) }
}

func during(d time.Duration, match func(*http.Request) bool, do exectest.Action) func(*world) {
	return func(w *world) { w.away(d, match, do) }
}

// TestConsulFails has requests of one kind fail for good. The run ends soon, and the error
// says why.
func TestConsulFails(t *testing.T) {
	much := prints(strings.Repeat("x", 20_000), "y")
	const lost = "session lost"
	for name, s := range map[string]story{
		"not reached":       {first: always(all, refuse), err: "connection refused", kinds: "unavailable"},
		"no leader":         {first: always(creates, noLeader), err: "No cluster leader", kinds: "unavailable"},
		"overloaded":        {first: always(creates, busy), err: "slow down", kinds: "unavailable"},
		"no answer":         {first: always(creates, hang), err: "no answer", kinds: "unavailable"},
		"no answer in time": {first: always(creates, noLeader), ends: 2 * time.Second, err: "No cluster leader", kinds: "deadline and unavailable"},
		"no healthy server elsewhere": {far: []exectest.Option{exectest.Node("far", down)},
			options: options{consulexec.WithDatacenter("dc2")}, err: `"dc2"`, kinds: "unavailable"},
		"no catalog":         {first: always(looks, noLeader), err: "No cluster leader", kinds: "unavailable"},
		"no job":             {first: always(path("PUT", "/v1/kv/"), eof), err: "EOF", kinds: "unavailable"},
		"no event":           {first: always(fires, refuse), states: "a: skipped", err: "connection refused", kinds: "unavailable"},
		"no event for an ID": {options: options{withID}, first: always(fires, denied), states: "a: skipped", err: "event:write", kinds: "denied"},
		"no record for an ID": {options: options{withID},
			first: always(path("PUT", "/v1/txn"), exectest.Respond(409, `{"Errors": [{"OpIndex": 1, "What": "Permission denied: lacks key:write"}]}`)),
			err:   "key:write", kinds: "denied"},
		"events refused":         {first: always(fires, busy), states: "a: no response", err: "slow down"},
		"events uncertain":       {first: always(fires, eof), states: "a: no response", err: "EOF"},
		"a gateway takes events": {first: always(fires, exectest.Respond(410, "<html>Gone</html>")), states: "a: no response", err: "Gone"},
		"no listing":             {first: always(path("GET", "/v1/kv/"), eof), states: "a: running", err: "EOF"},
		"no transactions":        {first: always(path("PUT", "/v1/txn"), eof), states: "a: lost", err: "EOF"},
		"no renewal":             {first: always(renews, refuse), states: "a: running", err: lost},
		"no answer to renewals":  {first: always(renews, hang), states: "a: running", err: lost},
		"session destroyed":      {at: "ack a", do: (*world).endSessions, states: "a: running", err: lost},
		"session destroyed elsewhere": {far: []exectest.Option{testutil.Node("far", forever)}, options: options{consulexec.WithDatacenter("dc2")},
			at: "ack far", do: (*world).endSessions, states: "far: running", err: `its node "far"`},
		"no listing in any session": {first: always(path("GET", "/v1/kv/"), eof), options: options{consulexec.WithRecovery(time.Minute)},
			states: "a: lost", err: "EOF", least: time.Minute, most: 2 * time.Minute},
		"nothing after the ack": {at: "ack a", do: always(all, hang), options: options{consulexec.WithRecovery(time.Minute)},
			states: "a: running", err: lost, most: 2 * time.Minute},
	} {
		s.late = true
		s.nodes = []nodeSpec{on("a", func(ctx context.Context, j *exectest.Job) int { much(ctx, j); return forever(ctx, j) })}
		tell(t, map[string]story{name: s})
	}
}

// TestOutage has Consul falter for a while. The run and its nodes survive that if the
// session does.
func TestOutage(t *testing.T) {
	nodes := []nodeSpec{on("a", testutil.Counts(600)), on("b", up)}
	for name, way := range map[string]exectest.Action{
		"refused": refuse, "no leader": noLeader, "failed": eof, "busy": busy, "hang": hang,
		"gateway without a route": exectest.Respond(404, "<html>404 page not found</html>"), "gateway reloads": exectest.Respond(503, "<html>reloading</html>"),
	} {
		tell(t, map[string]story{
			name + " for 7s": {nodes: nodes, at: "ack a", do: soon(during(7*time.Second, all, way)),
				states: "a: exit 0, b: exit 0", most: 5 * time.Minute},
			name + " for 20s": {nodes: nodes, at: "ack a", do: soon(during(20*time.Second, all, way)),
				states: "a: exit 0, b: exit 0", most: 5 * time.Minute},
			name + " for 2m": {nodes: nodes, at: "exit b 0", do: soon(during(2*time.Minute, all, way)),
				states: "a: running, b: exit 0", err: "session lost", late: true},
		})
	}
	tell(t, map[string]story{
		"the catalog fails at first":            {first: during(8*time.Second, looks, noLeader), states: "a: exit 0"},
		"the catalog is empty without a leader": {first: during(4*time.Second, path("GET", "/v1/health/state/any"), empty), states: "a: exit 0"},
		"the token is new":                      {first: during(3*time.Second, all, exectest.Respond(403, "rpc error making call: ACL not found")), states: "a: exit 0"},
	})
}

// TestBusy has a Consul that takes seconds for each transaction, and agents that are late for as
// long. That is not their silence. If Consul stays slow, the run still ends.
func TestBusy(t *testing.T) {
	slow := func(d time.Duration) func(*world) {
		return func(w *world) {
			time.AfterFunc(d, w.Fault(exectest.Fault{Match: path("PUT", "/v1/txn"), Delay: 1200 * time.Millisecond}))
		}
	}
	late := []nodeSpec{on("a", up, exectest.AckAfter(20*time.Second))}
	mute := []nodeSpec{on("a", silent(time.Hour))}
	tell(t, map[string]story{
		"no second offer":    {nodes: late, first: slow(20 * time.Second), states: "a: exit 0", events: 1},
		"no ack timeout":     {nodes: late, options: options{consulexec.WithAckTimeout(time.Second)}, first: slow(20 * time.Second), states: "a: exit 0"},
		"nodes not known":    {nodes: late, options: options{consulexec.WithoutDiscovery()}, first: slow(20 * time.Second), states: "a: exit 0"},
		"heartbeats":         {nodes: mute, first: slow(25 * time.Second), states: "a: lost", err: "silent for 15", least: 34 * time.Second},
		"questions":          {nodes: []nodeSpec{on("a", silent(0))}, options: options{consulexec.WithRecovery(time.Minute)}, first: slow(25 * time.Second), states: "a: exit 0", least: 34 * time.Second},
		"for ever":           {nodes: []nodeSpec{on("a", up, off)}, first: slow(time.Hour), states: "a: no response", err: "no response", least: 30 * time.Second},
		"commands are ended": {nodes: mute, options: options{consulexec.WithKillOnCancel()}, first: slow(time.Hour), ends: 10 * time.Second, states: "a: killed", err: "killed on 1", kinds: "deadline"},
	})
}

// empty answers as an agent does that has no leader.
func empty(w http.ResponseWriter, _ *http.Request, _ http.Handler) {
	w.Header().Set("X-Consul-Index", "7")
	w.Header().Set("X-Consul-KnownLeader", "false")
	io.WriteString(w, "[]")
}

// TestMisleading has Consul, or something before it, say what is not true.
func TestMisleading(t *testing.T) {
	n := 0
	tell(t, map[string]story{
		"most listings refused": {nodes: []nodeSpec{on("a", up), on("off", up, off)},
			states: "a: exit 0, off: no response", err: "off: no response", most: 2 * time.Minute,
			first: always(func(r *http.Request) bool {
				if path("GET", "/v1/kv/_rexec/")(r) {
					n++
				}
				return path("GET", "/v1/kv/_rexec/")(r) && n%5 != 0
			}, crowded)},
		"a new leader knows no session": {nodes: []nodeSpec{on("a", testutil.Counts(20))}, options: options{consulexec.WithRecovery(time.Minute)},
			states: "a: exit 0", first: func(w *world) {
				w.Fault(exectest.Fault{Match: renews, Times: 2, Do: exectest.Respond(404, "Session id 'x' not found")})
				w.Fault(exectest.Fault{Match: path("PUT", "/v1/session/destroy/"), Times: 2, Do: exectest.Respond(200, "true")})
			}},
		"the index goes back": {nodes: []nodeSpec{on("a", prints("1", "2", "3", "4"))}, at: "output a", do: (*world).RewindIndex, states: "a: exit 0"},
		"the session ends as silence does": {nodes: []nodeSpec{on("a", up), on("off", up, off)},
			states: "a: exit 0, off: lost", err: "session lost", first: func(w *world) {
				w.Fault(exectest.Fault{Match: renews, Delay: 300 * time.Millisecond})
				time.AfterFunc(4900*time.Millisecond, w.endSessions)
			}},
		"the fences end": {nodes: []nodeSpec{on("a", sleeps(time.Minute)), on("off", up, off)}, at: "no-response off",
			states: "a: running, off: no response", err: "session lost", most: 12 * time.Second,
			do: func(w *world) {
				job := w.Keys("_rexec/")[0]
				for _, id := range w.Sessions() {
					if !strings.Contains(job, id) {
						w.DestroySession(id)
					}
				}
			}},
		"the job is gone": {nodes: []nodeSpec{on("a", forever), on("off", up, off)},
			at: "ack a", do: func(w *world) { w.Delete("_rexec/" + w.Sessions()[0] + "/job") },
			states: "a: running, off: lost", err: "fence nodes under"},
		"events refused for a moment": {states: "a: exit 0", first: func(w *world) {
			w.Fault(exectest.Fault{Match: fires, Times: 2, Do: exectest.Respond(500, "RPC rate limit exceeded")})
		}},
		"the last event got through": {nodes: []nodeSpec{on("a", sleeps(time.Minute))},
			states: "a: running", err: "No cluster leader", first: func(w *world) {
				began := time.Now()
				w.fault(fires, func(rw http.ResponseWriter, r *http.Request, next http.Handler) {
					if time.Since(began) > 30*time.Second {
						next.ServeHTTP(httptest.NewRecorder(), r)
						time.Sleep(time.Second) // the node takes the job
					}
					noLeader(rw, r, next)
				})
			}},
	})
}

// TestNonsense has a server give one answer that Consul never gives. The run goes on.
func TestNonsense(t *testing.T) {
	for _, test := range []struct {
		method, path, body string
		status             int
	}{
		{"PUT", "/v1/txn", `{"Errors":[null]}`, 409},
		{"PUT", "/v1/txn", `{"Errors":[{"OpIndex":99}]}`, 409},
		{"GET", "/v1/kv/_rexec/ids/", "[null]", 200},
		{"PUT", "/v1/session/create", "{}", 200},
	} {
		in(t, []nodeSpec{on("a", up)}, func(t *testing.T, w *world) {
			w.Fault(exectest.Fault{Match: path(test.method, test.path), Times: 1, Do: func(rw http.ResponseWriter, r *http.Request, next http.Handler) {
				rw.Header().Set("X-Consul-Index", "1")
				rw.Header().Set("X-Consul-Knownleader", "true")
				exectest.Respond(test.status, test.body)(rw, r, next)
			}})
			if _, err := w.run(withID); err != nil {
				t.Errorf("%s: %v", test.body, err)
			}
		})
	}
}

// TestNoRetry has Consul refuse requests for good. Each is made once.
func TestNoRetry(t *testing.T) {
	for _, test := range []struct {
		path, text string
		status     int
		kinds      string // of the error
	}{
		{"/v1/session/create", "Bad request", 400, ""},
		{"/v1/session/create", "Permission denied", 403, "denied"},
		{"/v1/session/create", "rpc error making call: Permission denied", 500, "denied"},
		{"/v1/session/create", "Access is restricted", 403, "denied"},
		{"/v1/kv/", "Endpoint is blocked by agent configuration", 403, "denied"},
		{"/v1/kv/", "Permission denied", 403, "denied"},
		{"/v1/kv/", "Request body(600000 bytes) too large", 413, ""},
		{"/v1/kv/", "invalid session", 500, ""},
		{"/v1/event/fire/", "Permission denied", 403, "denied"},
		{"/v1/event/fire/", "Invalid node filter: error parsing regexp", 500, ""},
		{"/v1/event/fire/", "user event exceeds configured limit of 512 bytes", 500, ""},
	} {
		t.Run(test.text+" at "+test.path, func(t *testing.T) {
			t.Parallel()
			in(t, []nodeSpec{on("a", up)}, func(t *testing.T, w *world) {
				w.fault(path("PUT", test.path), exectest.Respond(test.status, test.text))
				result, err := w.run()
				if !strings.Contains(fmt.Sprint(err), test.text) || kindsOf(err) != test.kinds || result.Submitted {
					t.Errorf("submitted %v, error %v", result.Submitted, err)
				}
				if n := w.count("PUT", test.path); n != 1 {
					t.Errorf("%d requests", n)
				}
			})
		})
	}
}

// TestOutageLog has an outage in which many requests fail, and a gateway that cuts each blocking
// query. The log has a line for the begin and one for the end of the outage, and nothing else.
func TestOutageLog(t *testing.T) {
	t.Parallel()
	in(t, []nodeSpec{on("a", sleeps(time.Minute))}, func(t *testing.T, w *world) {
		w.Fault(exectest.Fault{Do: cut, Match: func(r *http.Request) bool {
			wait, err := time.ParseDuration(r.URL.Query().Get("wait"))
			return r.URL.Query().Has("index") && err == nil && wait > 3*time.Second
		}})
		time.AfterFunc(20*time.Second, func() { w.away(8*time.Second, all, noLeader) })
		var log bytes.Buffer
		_, err := w.run(consulexec.WithHeartbeat(20*time.Second), consulexec.WithLogger(slog.New(slog.NewTextHandler(&log, nil))))
		begin, end, _ := strings.Cut(log.String(), "\n")
		if err != nil || !strings.Contains(begin, "No cluster leader") || !strings.Contains(end, "after=") || strings.Count(end, "\n") != 1 {
			t.Errorf("error %v, log:\n%s", err, &log)
		}
	})
}

// cut ends a blocking query after three seconds.
func cut(w http.ResponseWriter, r *http.Request, next http.Handler) {
	ctx, cancel := context.WithTimeout(r.Context(), 3*time.Second)
	defer cancel()
	defer func() {
		if recover() != nil { // exectest has noticed that ctx has ended
			exectest.Respond(504, "<html>504 Gateway Time-out</html>")(w, r, next)
		}
	}()
	next.ServeHTTP(w, r.WithContext(ctx))
}

// TestCertificate has a server whose certificate does not verify. The run does not try again.
func TestCertificate(t *testing.T) {
	connections := 0
	srv := httptest.NewUnstartedServer(http.NotFoundHandler())
	srv.Config.ErrorLog = log.New(io.Discard, "", 0)
	srv.Config.ConnState = func(_ net.Conn, state http.ConnState) {
		if state == http.StateNew {
			connections++
		}
	}
	srv.StartTLS()
	client, err := api.NewClient(&api.Config{Address: srv.URL})
	if err != nil {
		t.Fatal(err)
	}
	_, err = consulexec.Run(t.Context(), "x", consulexec.WithClient(client), consulexec.WithoutDiscovery())
	srv.Close()
	var certificate *tls.CertificateVerificationError
	if !errors.As(err, &certificate) || !errors.Is(err, consulexec.ErrUnavailable) || connections != 1 {
		t.Errorf("%d connections, error %v", connections, err)
	}
}

// TestEveryRequest fails each request of runs in turn, and those that follow it, in several ways.
// The runs succeed all the same. One node is slow, so it is fenced and gets the job again.
func TestEveryRequest(t *testing.T) {
	nodes := []nodeSpec{
		on("a", prints("1\n", "2\n", "3\n")), on("much", exectest.Answer(strings.Repeat("x", 20_000), 0)),
		on("slow", up, exectest.AckAfter(1500*time.Millisecond)),
	}
	for name, test := range map[string]struct {
		do      exectest.Action
		options options
	}{
		"refuse": {refuse, nil}, "drop": {drop, nil}, "no leader": {noLeader, nil}, "hang": {hang, nil}, "crowded": {crowded, nil},
		"refuse, step by step": {refuse, options{consulexec.WithConcurrency(1)}}, "drop, step by step": {drop, options{consulexec.WithConcurrency(1)}},
		"drop, with an ID": {drop, options{withID}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			for first, requests := 0, 1; first < requests; first += 3 {
				in(t, nodes, func(t *testing.T, w *world) {
					var failed []string
					var count atomic.Int32
					w.fault(func(r *http.Request) bool {
						n := int(count.Add(1)) - 1
						if n < first || n > first+3 {
							return false
						}
						failed = append(failed, r.Method+" "+r.URL.Path)
						return true
					}, test.do)
					result, err := w.run(test.options...)
					requests = max(requests, int(count.Load()))
					late := result.Submitted && strings.HasPrefix(testutil.States(result), "a: exit 0, much: exit 0, slow: no response")
					if begun := w.count("PUT", "/v1/kv/") > 0; err != nil && !late && begun {
						t.Errorf("%q fail: %s, error %v", failed, testutil.States(result), err)
					}
					time.Sleep(3 * time.Minute) // the life of a session whose creation was not answered
					if left := w.left(); len(left) > 0 {
						t.Errorf("%q fail: %q are left", failed, left)
					}
				})
			}
		})
	}
}
