package scenarios

import (
	"context"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/test/testutil"
)

// racks are nodes in two racks, with a service by another name than its ID.
var racks = []nodeSpec{
	on("server", up),
	on("web-1", up, rack("a"), exectest.WithNamedService("_nomad-1", "web", "v1")),
	on("web-2", up, rack("b"), exectest.WithNamedService("_nomad-2", "web", "v2")),
	on("web-3", up, rack("b"), exectest.WithNamedService("_nomad-3", "web", "v1")), // ill
	on("down", up, rack("b"), down, exectest.WithNamedService("_nomad-5", "web")),
	on("no-agent", up, exectest.External()),
}

func rack(name string) exectest.NodeOption {
	return exectest.WithMeta(map[string]string{"rack": name})
}

// TestSelect selects nodes. Targets and EventTargets name the same ones, and the run reports
// them and those that can't answer. If the token hides nodes that matter, nobody gets the job.
func TestSelect(t *testing.T) {
	filter, has, names, service := consulexec.WithFilter, consulexec.WithService, consulexec.WithNodes, consulexec.WithServiceIDRegexp
	hidden := func(path string, do exectest.Action) func(*world) {
		return func(w *world) {
			w.fault(func(r *http.Request) bool { return strings.HasPrefix(r.URL.Path, path) }, do)
		}
	}
	const allUp, nobody, oneDown = "down: no response, server: exit 0, web-1: exit 0, web-2: exit 0, web-3: exit 0", "no matching node is alive", "is down"
	for name, test := range map[string]struct {
		targets string
		story
	}{
		"all":                {"server web-1 web-2 web-3", story{states: allUp, err: oneDown}},
		"names in order":     {"web-3 server", story{options: options{names("web-3", "server", "web-3")}, states: "server: exit 0, web-3: exit 0"}},
		"absent names alone": {"", story{options: options{names("web", "down")}, states: "down: no response, web: no response", err: "is down", kinds: "no targets"}},
		"absent names": {"web-3", story{options: options{names("gone", "web-3", "down", "no-agent")},
			states: "down: no response, gone: no response, no-agent: no response, web-3: exit 0", err: "the catalog has no such agent"}},
		"a node is ill": {"web-1 web-3", story{options: options{has("web"), names("web-1", "web-3", "server", "gone"), consulexec.WithoutDown()},
			states: "gone: no response, web-1: exit 0, web-3: exit 0", err: "gone: "}},
		"without those down": {"web-1 web-2 web-3", story{options: options{has("web"), consulexec.WithoutDown()},
			states: "web-1: exit 0, web-2: exit 0, web-3: exit 0"}},
		"all that there is": {"web-2", story{options: options{filter(`Meta.rack == "b" or Node == "web-1"`), has("web"), service("nomad"),
			consulexec.WithTagRegexp("v"), consulexec.WithNodeRegexp("2")}, states: "web-2: exit 0"}},
		"the later filter":    {"server", story{options: options{filter("x"), filter("Node == server")}, states: "server: exit 0"}},
		"all candidates":      {"web-1 web-2 web-3", story{options: options{has("web"), consulexec.WithoutDown(), consulexec.WithMaxNodes(1)}, states: "web-1: exit 0, web-2: skipped, web-3: skipped"}},
		"without the service": {"web-1", story{options: options{names("web-1", "server", "down"), service("nomad-[1-3]")}, states: "web-1: exit 0"}},
		"without the catalog": {"web-2 web-1", story{options: options{names("web-2", "web-1"), consulexec.WithoutDiscovery()}, states: "web-1: exit 0, web-2: exit 0"}},
		"without servers":     {"web-1 web-2 web-3", story{options: options{consulexec.WithoutServers()}, states: "down: no response, web-1: exit 0, web-2: exit 0, web-3: exit 0", err: oneDown, events: 1}},
		"only servers":        {"", story{options: options{consulexec.WithoutServers(), consulexec.WithNodeRegexp("server")}, err: "all that match are Consul's own servers", kinds: "no targets"}},
		"servers hidden":      {"", story{options: options{consulexec.WithoutServers()}, first: hidden("/v1/catalog/service/consul", exectest.FilteredByACLs), err: "WithoutServers: the nodes are not known", kinds: "denied"}},
		"a server by name":    {"web-1", story{options: options{consulexec.WithoutServers(), names("server", "web-1")}, states: "web-1: exit 0"}},
		"nobody":              {"", story{options: options{filter("Node == x")}, err: nobody + ` (WithFilter("Node == x"))`, kinds: "no targets"}},
		"all are down":        {"", story{options: options{filter("Node == down")}, states: "down: no response", err: nobody + ` (WithFilter("Node == down"))`, kinds: "no targets"}},
		"a name as an ID":     {"", story{options: options{service("^web$")}, err: "IDs, not names", kinds: "no targets"}},
		"another datacenter":  {"far", story{options: options{consulexec.WithDatacenter("dc2"), filter("Node != server")}, states: "far: exit 0"}},
		"refused": {"", story{options: options{filter(`Rack == "b"`), names("web-1")},
			err: `WithFilter("Rack == \"b\""): is refused by Consul: Selector "Rack" is not valid`}},
		"hidden": {"", story{options: options{filter("Node != x")}, first: hidden("/v1/health/state/", denied), err: "node:read", kinds: "denied"}},
		"hidden, with names": {"", story{options: options{filter("Node != x"), names("web-1")},
			first: hidden("/v1/catalog/nodes", exectest.FilteredByACLs), err: "node:read", kinds: "denied"}},
		"service hidden": {"", story{options: options{has("web"), names("web-1")},
			first: hidden("/v1/catalog/service/web", exectest.FilteredByACLs), err: `service:read on "web"`, kinds: "denied"}},
		"hidden, one at a time": {"", story{options: options{consulexec.WithConcurrency(1)},
			first: hidden("/v1/health/", denied), err: "WithConcurrency(1): the nodes are not known", kinds: "denied"}},
		"no coordinates": {"server", story{options: options{filter("Node == server")},
			first: hidden("/v1/coordinate/", exectest.Respond(401, "Coordinate support disabled")), states: "server: exit 0"}},
		"services of a dead one": {"", story{options: options{names("down"), service("web")},
			first: hidden("/v1/catalog/", denied), states: "down: no response", err: "is down", kinds: "no targets"}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			in(t, racks, func(t *testing.T, w *world) {
				w.SetHealth("web-3", "web", "warning")
				if test.first != nil {
					test.first(w)
				}
				e, err := consulexec.New("x", append(test.options, w.reach(), consulexec.WithToken(own))...)
				if err != nil {
					t.Fatal(err)
				}
				names, err := e.Targets(t.Context())
				if got := strings.Join(names, " "); got != test.targets {
					t.Errorf("Targets are %s, want %s", got, test.targets)
				}
				test.checkError(w, err)
				rec := test.tell(w)
				if !slices.Equal(rec.Targets, names) {
					t.Errorf("EventTargets has %q, Targets returns %q", rec.Targets, names)
				}
			}, exectest.Datacenter("dc2", exectest.Node("server"), testutil.Node("far", up)))
		})
	}
}

// TestUnknownNodes makes runs that do not know who will answer. Silence ends them. If that is
// not what the caller has asked for, the error says so.
func TestUnknownNodes(t *testing.T) {
	const unknown = "can't tell which nodes may have run the command"
	last := exectest.AckAfter(100 * time.Millisecond) // if only b is expected, its ack closes the dispatch
	nodes := []nodeSpec{on("a", up, exectest.WithService("web")), on("b", prints("1", "2", "3"), exectest.WithService("web"), last), on("other", up)}
	web, blind := consulexec.WithServiceIDRegexp("web"), consulexec.WithoutDiscovery()
	const states = "a: exit 0, b: exit 0"
	partly := func(times int) func(*world) { // as a Consul that does not say what it hides
		return func(w *world) {
			w.Fault(exectest.Fault{Match: looks, Times: times, Do: func(rw http.ResponseWriter, r *http.Request, next http.Handler) {
				r.URL.RawQuery = "filter=" + url.QueryEscape(`CheckID == "serfHealth" and Node == "b"`)
				next.ServeHTTP(rw, r)
			}})
		}
	}
	tell(t, map[string]story{
		"on purpose": {nodes: nodes, options: options{web, blind, consulexec.WithHeartbeat(4 * time.Second)},
			states: states, least: 4 * time.Second},
		"enough have answered": {nodes: nodes, options: options{web, blind, consulexec.WithMinNodes(2), consulexec.WithHeartbeat(time.Hour)},
			states: states, most: 5 * time.Second},
		"nodes hidden": {nodes: nodes, options: options{web}, first: always(looks, exectest.FilteredByACLs),
			states: states, err: unknown, least: 4 * time.Second},
		"services hidden": {nodes: nodes, options: options{web}, first: always(path("GET", "/v1/catalog/"), exectest.FilteredByACLs),
			states: states, err: unknown, least: 4 * time.Second},
		"hidden in silence": {nodes: nodes[:2], first: partly(0), states: states, err: "a acknowledged the job, and was not selected: another program may have sent it the event, or the token hides it"},
		"just new":          {nodes: nodes[:2], first: partly(3), states: states},
		"down, and back": {nodes: []nodeSpec{nodes[1], on("a", up, down)}, states: "a: no response, b: exit 0", err: "is down", first: func(w *world) {
			w.Fault(exectest.Fault{Match: fires, Do: func(rw http.ResponseWriter, r *http.Request, next http.Handler) {
				w.Start("a")
				time.AfterFunc(time.Second, func() { w.Kill("a") })
				next.ServeHTTP(rw, r)
			}})
		}},
		"session lost before they are seen": {nodes: nodes[:1], options: options{blind, consulexec.WithRecovery(time.Minute)},
			at: "submit", err: "session lost", do: func(w *world) {
				time.Sleep(time.Second)
				w.endSessions()
				time.Sleep(9 * time.Second)
			}},
	})
}

// TestSilent has nodes that do not take the job, for a reason that the catalog knows.
func TestSilent(t *testing.T) {
	nodes := []nodeSpec{on("a", up), on("b", up, exectest.AckAfter(time.Hour))}
	dies := func(w *world) { time.AfterFunc(2*time.Second, func() { w.Kill("b") }) }
	leaves := always(looks, func(rw http.ResponseWriter, r *http.Request, next http.Handler) {
		r.URL.RawQuery = "filter=" + url.QueryEscape(`CheckID == "serfHealth" and Node != "b"`)
		next.ServeHTTP(rw, r)
	})
	copies := func(w *world) { // another program sends the run's event to another node
		payload := fmt.Appendf(nil, `{"Prefix": "_rexec", "Session": %q}`, w.Sessions()[0])
		if _, _, err := w.Client().Event().Fire(&api.UserEvent{Name: "_rexec", Payload: payload, NodeFilter: "^c$"}, nil); err != nil {
			w.t.Error(err)
		}
	}
	slow := on("a", sleeps(time.Second), exectest.AckAfter(200*time.Millisecond)) // its ack closes the dispatch, also for copies
	tell(t, map[string]story{
		"it dies":                  {nodes: nodes, first: dies, states: "a: exit 0, b: no response", err: "consulexec: 1 of 2 nodes is down"},
		"it dies, and is left out": {nodes: nodes, options: options{consulexec.WithoutDown()}, first: dies, states: "a: exit 0"},
		"it leaves":                {nodes: nodes, at: "submit", do: leaves, states: "a: exit 0"},
		"it dies, and none is left": {nodes: nodes, options: options{consulexec.WithNodes("b"), consulexec.WithoutDown()}, first: dies,
			err: "no matching node is alive any more"},
		"it leaves, and is named": {nodes: nodes, options: options{consulexec.WithNodes("a", "b")}, at: "submit", do: leaves,
			states: "a: exit 0, b: no response", err: "b: no response (has left the catalog)"},
		"another node gets the event": {nodes: []nodeSpec{slow, on("c", up)}, options: options{consulexec.WithNodes("a")}, at: "submit", do: copies,
			states: "a: exit 0, c: exit 0", err: "c acknowledged the job, and was not selected: another program may have sent it the event"},
	})
}

// TestNames has nodes whose names look like parts of the protocol, are spelled in another way in
// keys, are too long for an event, or would forge a line of a log.
func TestNames(t *testing.T) {
	long := strings.Repeat("n", 300)
	var odd []nodeSpec
	var states []string
	for _, name := range []string{"%2F", "./y", "50%", "a b", "a%20b", "a.b.c", "a//b", "ack", "exit", "job", "out", "out.00000", "x/", "ümlaut"} {
		odd, states = append(odd, on(name, prints("1", "2"), exectest.AckAfter(1500*time.Millisecond))), append(states, name+": exit 0")
	}
	forges := func(_ context.Context, j *exectest.Job) int {
		j.Put("x\nall well\x1b/exit", []byte("1"))
		return 0
	}
	tell(t, map[string]story{
		"odd": {nodes: odd, states: strings.Join(states, ", ")},
		"one at a time": {nodes: []nodeSpec{on("a", up), on("a//b", up, exectest.MissEvents(1))}, options: options{consulexec.WithConcurrency(1)},
			states: "a: exit 0, a//b: exit 0"},
		"too long": {nodes: []nodeSpec{on("a", up), on(long, up), on("z", up)}, options: options{consulexec.WithConcurrency(1)},
			states: "a: exit 0, " + long + ": no response, z: exit 0", err: "1 of 3 nodes failed: nnn"},
		"forged": {nodes: []nodeSpec{on("a", forges)}, options: options{consulexec.WithNodes("a")},
			states: "a: exit 0, x\nall well\x1b: exit 1", err: `failed: x\nall well\x1b: exit status 1`},
		"too long to ask": {nodes: []nodeSpec{on(long, silent(2*time.Minute))}, options: options{consulexec.WithRecovery(time.Minute)},
			states: long + ": lost", err: "1 of 1 nodes failed: nnn", most: 70 * time.Second},
		"the same key, cancelled": {nodes: []nodeSpec{on("a/b", up), on("a//b", up, off)}, ends: 2 * time.Second,
			states: "a//b: lost, a/b: exit 0", err: "may have run the command", kinds: "deadline"},
		"the same key": {nodes: []nodeSpec{on("a/b", up), on("a//b", up, off), on("c", up, off)},
			states: "a//b: lost, a/b: exit 0, c: no response", err: "may have run the command"},
	})
}

// TestTargetsBesideRun asks for the targets before, beside and after a run, from many goroutines.
// That writes nothing.
func TestTargetsBesideRun(t *testing.T) {
	t.Parallel()
	in(t, []nodeSpec{on("a", sleeps(time.Minute)), on("b", up)}, func(t *testing.T, w *world) {
		e, err := consulexec.New("x", w.reach(), consulexec.WithToken(own))
		if err != nil {
			t.Fatal(err)
		}
		ask := func() {
			var asking sync.WaitGroup
			for range 10 {
				asking.Go(func() {
					if names, err := e.Targets(t.Context()); err != nil || !slices.Equal(names, []string{"a", "b"}) {
						t.Errorf("names %q, error %v", names, err)
					}
				})
			}
			asking.Wait()
		}
		if ask(); w.count("PUT", "") > 0 {
			t.Error("Targets writes")
		}
		if err := e.Start(t.Context()); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Second)
		ask()
		if result, err := e.Wait(); err != nil {
			t.Errorf("%d nodes, error %v", len(result.Nodes), err)
		}
		ask()
	})
}
