package catalog

import (
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/consul"
)

// bubble runs test in a synctest bubble, with a Consul that has a server, clients
// with services, and nodes that can't answer.
func bubble(t *testing.T, test func(t *testing.T, srv *exectest.Server, client *consul.Client), more ...exectest.Option) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		srv := exectest.NewServer(append([]exectest.Option{
			exectest.Node("server"),
			exectest.Node("a", exectest.WithNamedService("web-1", "web", "v1"), exectest.WithMeta(map[string]string{"rack": "r1"})),
			exectest.Node("b", exectest.WithNamedService("web-2", "web", "v2")),
			exectest.Node("down", exectest.Down(), exectest.WithNamedService("web-3", "web", "v1")),
			exectest.Node("no-agent", exectest.External()),
		}, more...)...)
		defer srv.Close()
		pool := (&consul.Connection{Client: srv.Client()}).Open()
		defer pool.Release()
		test(t, srv, &consul.Client{API: srv.Client(), Pool: pool, Log: slog.New(slog.DiscardHandler)})
	})
}

// numbered returns n nodes without services.
func numbered(n int) (nodes []exectest.Option) {
	for i := range n {
		nodes = append(nodes, exectest.Node(fmt.Sprintf("n-%02d", i)))
	}
	return nodes
}

// text returns the names, and the absent nodes with the reasons.
func text(n Nodes) string {
	parts := slices.Clone(n.Names)
	for _, a := range n.Down {
		parts = append(parts, fmt.Sprintf("(%s: %v)", a.Name, a.Reason))
	}
	return strings.Join(parts, " ")
}

func isWeb(id string, _ []string) bool      { return strings.HasPrefix(id, "web") }
func isWebV1(id string, tags []string) bool { return isWeb(id, tags) && slices.Contains(tags, "v1") }
func isConsul(id string, _ []string) bool   { return id == "consul" }
func isNumbered(name string) bool           { return strings.HasPrefix(name, "n-") }
func isShort(name string) bool              { return len(name) == 1 }
func paths(srv *exectest.Server) (paths []string) {
	for _, r := range srv.Requests() {
		paths = append(paths, strings.TrimPrefix(r.Path, "/v1/"))
	}
	return paths
}

// TestFind selects nodes, and counts the requests that this takes.
func TestFind(t *testing.T) {
	for name, test := range map[string]struct {
		selection Selection
		more      int // further nodes
		want      string
		requests  int
	}{
		"all":               {Selection{}, 0, "a b server (down: is down)", 1},
		"all that live":     {Selection{NoDown: true}, 0, "a b server", 1},
		"by name":           {Selection{Node: isShort}, 0, "a b", 1},
		"names":             {Selection{Names: []string{"b", "a"}}, 0, "b a", 1},
		"absent":            {Selection{Names: []string{"no-agent", "b", "down"}}, 0, "b (no-agent: the catalog has no such agent) (down: is down)", 1},
		"another case":      {Selection{Names: []string{"A.example"}}, 0, "(A.example: the catalog has no such agent: did you mean a?)", 1},
		"an expression":     {Selection{Expression: "Meta.rack == r1"}, 0, "a", 3},
		"absent, passed by": {Selection{Names: []string{"down", "gone"}, Expression: "Meta.rack == r1"}, 0, "(gone: the catalog has no such agent)", 3},
		"a name":            {Selection{ServiceName: "web"}, 0, "a b (down: is down)", 3},
		"another's case":    {Selection{ServiceName: "Web"}, 0, "", 4},
		"no such service":   {Selection{ServiceName: "nope"}, 0, "", 4},
		"a service":         {Selection{Service: isWeb}, 0, "a b (down: is down)", 1 + 1 + 4},
		"a tag":             {Selection{Service: isWebV1}, 0, "a (down: is down)", 1 + 1 + 4},
		"consul is none":    {Selection{Service: isConsul}, 0, "", 1 + 1 + 4},
		"a service of many": {Selection{Service: isWebV1}, maxServiceLists, "a (down: is down)", 2},
		"nobody is asked":   {Selection{Node: isNumbered, Service: isWeb}, 0, "", 1},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T, srv *exectest.Server, client *consul.Client) {
				found, err := Find(t.Context(), client, 0, test.selection)
				if err != nil || text(found) != test.want {
					t.Errorf("%s, error %v, want %s", text(found), err, test.want)
				}
				if asked := paths(srv); len(asked) != test.requests {
					t.Errorf("%d requests, want %d: %s", len(asked), test.requests, asked)
				}
			}, numbered(test.more)...)
		})
	}
}

// TestFindHidden has tokens that do not show the whole catalog.
func TestFindHidden(t *testing.T) {
	service, needServices := Selection{Names: []string{"a", "gone"}, Service: isWeb}, "list services: permission denied: needs node:read on every node and service:read on every service"
	empty := func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		r.URL.RawQuery = "filter=Node==nobody"
		next.ServeHTTP(w, r)
	}
	for name, test := range map[string]struct {
		selection Selection
		path      string
		fault     exectest.Action
		more      int
		names     int // that it finds all the same
		want      string
	}{
		"denied":        {Selection{}, "/v1/health/", exectest.Denied, 0, 0, "list nodes: permission denied: needs node:read on every node"},
		"nothing":       {Selection{}, "/v1/health/", exectest.FilteredByACLs, 0, 0, "list nodes: permission denied: needs node:read on every node"},
		"services":      {service, "/v1/catalog/node-services/", exectest.FilteredByACLs, 0, 1, needServices},
		"no service":    {service, "/v1/catalog/service/", empty, 0, 1, needServices},
		"servers":       {Selection{NoServers: true}, "/v1/catalog/service/", empty, 0, 0, `list servers: permission denied: needs node:read on every node and service:read on "consul"`},
		"many services": {Selection{Service: isWeb}, "/v1/internal/ui/nodes", exectest.FilteredByACLs, maxServiceLists, 3 + maxServiceLists, needServices},
		"health":        {Selection{ServiceName: "web"}, "/v1/catalog/service/", empty, 0, 0, `list services: permission denied: needs node:read on every node and service:read on "web"`},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T, srv *exectest.Server, client *consul.Client) {
				srv.Fault(exectest.Fault{Match: exectest.Path("GET", test.path), Do: test.fault})
				found, err := Find(t.Context(), client, 0, test.selection)
				if !errors.Is(err, consul.ErrPermissionDenied) || !strings.HasPrefix(err.Error(), test.want) || len(found.Names) != test.names {
					t.Errorf("error %v, want %s; names %s", err, test.want, found.Names)
				}
			}, numbered(test.more)...)
		})
	}
}

// TestFindChecksHidden has a token that may read all nodes, but not the checks of
// services. That is enough.
func TestFindChecksHidden(t *testing.T) {
	bubble(t, func(t *testing.T, srv *exectest.Server, client *consul.Client) {
		srv.Fault(exectest.Fault{Match: exectest.Path("GET", "/v1/health/"), Do: filtered})
		if found, err := Find(t.Context(), client, 0, Selection{}); err != nil || text(found) != "a b server (down: is down)" {
			t.Errorf("%s, error %v", text(found), err)
		}
	})
}

// filtered answers in full, and says that the token hides something.
func filtered(w http.ResponseWriter, r *http.Request, next http.Handler) {
	w.Header().Set("X-Consul-Results-Filtered-By-ACLs", "true")
	next.ServeHTTP(w, r)
}

// TestFindPatience has a Consul that does not answer.
func TestFindPatience(t *testing.T) {
	bubble(t, func(t *testing.T, srv *exectest.Server, client *consul.Client) {
		srv.Fault(exectest.Fault{Do: exectest.Refuse})
		for patience, want := range map[time.Duration]time.Duration{5 * time.Second: 5 * time.Second, 0: consul.SessionLifetime} {
			began := time.Now()
			_, err := Find(t.Context(), client, patience, Selection{})
			if took := time.Since(began); !errors.Is(err, consul.ErrUnavailable) || took < want || took > want+2*time.Second {
				t.Errorf("error %v after %v, want %v", err, took, want)
			}
		}
	})
}

// TestLookUp looks for nodes that are silent.
func TestLookUp(t *testing.T) {
	names := []string{"a", "down", "gone", "no such/path"}
	bubble(t, func(t *testing.T, srv *exectest.Server, client *consul.Client) {
		for _, test := range []struct {
			fault exectest.Action
			known string
		}{
			{nil, "map[a:true gone:false]"},
			{filtered, "map[a:true]"}, // the token may hide the other
		} {
			if test.fault != nil {
				srv.Fault(exectest.Fault{Match: exectest.Path("GET", "/v1/health/node/"), Do: test.fault})
			}
			failed, known, err := LookUp(t.Context(), client, names)
			if err != nil || fmt.Sprint(failed, known) != "[down] "+test.known {
				t.Errorf("failed %s, known %v, error %v, want %s", failed, known, err, test.known)
			}
		}
		srv.Fault(exectest.Fault{Match: exectest.Path("GET", "/v1/health/"), Do: exectest.Denied})
		if _, _, err := LookUp(t.Context(), client, names); !errors.Is(err, consul.ErrPermissionDenied) {
			t.Errorf("error %v", err)
		}
	})
}

// TestFitsPath checks which names stand for themselves in a path.
func TestFitsPath(t *testing.T) {
	for name, want := range map[string]bool{
		"web-1": true, "web.example": true, "a b": false, "a/b": false, "a%2Fb": false, "..": false, ".": false, "a?b": false, "ä": false,
	} {
		if got := isPathSafe(name); got != want {
			t.Errorf("%q: %v, want %v", name, got, want)
		}
	}
}
