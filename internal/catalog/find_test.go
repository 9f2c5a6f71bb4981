package catalog

import (
	"errors"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/consul"
	"github.com/consulexec/consulexec/internal/testsupport/catalogfault"
)

// Filters for a Selection.
func isWeb(id string) bool { return strings.HasPrefix(id, "web") }

func isOneOf(names ...string) func(string) bool {
	return func(name string) bool { return slices.Contains(names, name) }
}

// checkNodes checks the live nodes, and the others in the form "name: reason".
func checkNodes(t *testing.T, found Nodes, wantAlive, wantDown []string) {
	t.Helper()

	if !slices.Equal(found.Names, wantAlive) {
		t.Errorf("got the live nodes %q, want %q", found.Names, wantAlive)
	}

	var down []string
	for _, node := range found.Down {
		switch {
		case node.IsListed:
			down = append(down, node.Name+": is down")
		case node.Similar != "":
			down = append(down, node.Name+": not listed, but "+node.Similar)
		default:
			down = append(down, node.Name+": not listed")
		}
	}
	if !slices.Equal(down, wantDown) {
		t.Errorf("got the down nodes %q, want %q", down, wantDown)
	}
}

// requestPaths returns the path of each request that the cluster has received.
func requestPaths(srv *exectest.Server) []string {
	var paths []string
	for _, request := range srv.Requests() {
		paths = append(paths, request.Path)
	}
	return paths
}

func TestFindSelectsNodes(t *testing.T) {
	// Selecting by service lists the agents, the servers, and each of four agents' services.
	const requestsByService = 1 + 1 + 4

	tests := []struct {
		name          string
		selection     Selection
		numExtraNodes int
		wantAlive     []string
		wantDown      []string
		wantRequests  int
	}{
		{
			name:         "all agents",
			wantAlive:    []string{"a", "b", "server"},
			wantDown:     []string{"down: is down"},
			wantRequests: 1,
		},
		{
			name:         "without down nodes",
			selection:    Selection{NoDown: true},
			wantAlive:    []string{"a", "b", "server"},
			wantRequests: 1,
		},
		{
			name:         "node filter",
			selection:    Selection{Node: isOneOf("a", "b")},
			wantAlive:    []string{"a", "b"},
			wantRequests: 1,
		},
		{
			name:         "names keep their order",
			selection:    Selection{Names: []string{"b", "a"}},
			wantAlive:    []string{"b", "a"},
			wantRequests: 1,
		},
		{
			name:         "an empty list of names selects no node",
			selection:    Selection{Names: []string{}},
			wantRequests: 1,
		},
		{
			name:         "names that cannot answer",
			selection:    Selection{Names: []string{"no-agent", "b", "down"}},
			wantAlive:    []string{"b"},
			wantDown:     []string{"no-agent: not listed", "down: is down"},
			wantRequests: 1,
		},
		{
			name:         "a similar name is suggested",
			selection:    Selection{Names: []string{"A.example"}},
			wantDown:     []string{"A.example: not listed, but a"},
			wantRequests: 1,
		},
		{
			name:         "the node filter removes an unknown name",
			selection:    Selection{Names: []string{"a", "gone"}, Node: isOneOf("a")},
			wantAlive:    []string{"a"},
			wantRequests: 1,
		},
		{
			name:         "expression",
			selection:    Selection{Expression: "Meta.rack == r1"},
			wantAlive:    []string{"a"},
			wantRequests: 4, // one is for the agents that have not synced their metadata
		},
		{
			name:         "an expression without metadata",
			selection:    Selection{Expression: "Node == a"},
			wantAlive:    []string{"a"},
			wantRequests: 3,
		},
		{
			name:         "an expression keeps an unknown name",
			selection:    Selection{Names: []string{"down", "gone"}, Expression: "Meta.rack == r1"},
			wantDown:     []string{"gone: not listed"},
			wantRequests: 4,
		},
		{
			name:         "service name",
			selection:    Selection{ServiceName: "web"},
			wantAlive:    []string{"a", "b"},
			wantDown:     []string{"down: is down"},
			wantRequests: 3,
		},
		{
			name:         "service name in another case",
			selection:    Selection{ServiceName: "Web"},
			wantRequests: 4,
		},
		{
			name:         "unknown service name",
			selection:    Selection{ServiceName: "nope"},
			wantRequests: 4,
		},
		{
			name:         "service ID",
			selection:    Selection{ServiceID: isWeb},
			wantAlive:    []string{"a", "b"},
			wantDown:     []string{"down: is down"},
			wantRequests: requestsByService,
		},
		{
			name:         "service ID and tag",
			selection:    Selection{ServiceID: isWeb, ServiceTag: isOneOf("v1")},
			wantAlive:    []string{"a"},
			wantDown:     []string{"down: is down"},
			wantRequests: requestsByService,
		},
		{
			name:         "the service consul matches no agent",
			selection:    Selection{ServiceID: isOneOf("consul")},
			wantRequests: requestsByService,
		},
		{
			name:          "the services of many nodes take one request",
			selection:     Selection{ServiceID: isWeb, ServiceTag: isOneOf("v1")},
			numExtraNodes: maxServiceLists,
			wantAlive:     []string{"a"},
			wantDown:      []string{"down: is down"},
			wantRequests:  2,
		},
		{
			name:         "no services are listed if no node remains",
			selection:    Selection{Node: isOneOf(), ServiceID: isWeb},
			wantRequests: 1,
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				srv, client := newCluster(t, test.numExtraNodes)

				found, err := Find(t.Context(), client, 0, test.selection)
				if err != nil {
					t.Fatalf("Find: %v", err)
				}

				checkNodes(t, found, test.wantAlive, test.wantDown)
				if paths := requestPaths(srv); len(paths) != test.wantRequests {
					t.Errorf("got %d requests, want %d: %q", len(paths), test.wantRequests, paths)
				}
			})
		})
	}
}

func TestFindNeedsTheTagOnTheSelectedService(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		srv, client := newCluster(t, 0)
		srv.SetServices("a", exectest.WithService("web", "v1"), exectest.WithService("db", "v2"))
		srv.SetServices("b", exectest.WithService("web", "v2"), exectest.WithService("db", "v1"))
		byBoth := Selection{ServiceID: isWeb, ServiceName: "db"}

		for _, want := range []Selection{{ServiceID: isWeb}, {ServiceName: "web"}, byBoth} {
			want.ServiceTag = isOneOf("v2")
			found, err := Find(t.Context(), client, 0, want)
			if err != nil {
				t.Fatalf("Find: %v", err)
			}
			checkNodes(t, found, []string{"b"}, nil)
		}
	})
}

func TestFindNamesEachAgentWithoutTheServiceOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		srv, client := newCluster(t, 0)
		srv.Fault(catalogfault.NoAgentCheck("a")) // so the selection is made twice
		want := Selection{Names: []string{"a", "server", "typo"}, ServiceName: "web"}

		found, err := Find(t.Context(), client, 0, want)

		if err != nil || !slices.Equal(found.WithoutService, []string{"server"}) {
			t.Errorf("got WithoutService %q and the error %v, want the server", found.WithoutService, err)
		}
	})
}

func TestFindSeesTheServicesOfANodeWhoseNameFitsNoPath(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, client := newCluster(t, 0, exectest.Node("x/../a", exectest.WithService("db")))

		found, err := Find(t.Context(), client, 0, Selection{ServiceID: isOneOf("db")})
		if err != nil {
			t.Fatalf("Find: %v", err)
		}
		checkNodes(t, found, []string{"x/../a"}, nil)
	})
}

func TestFindIgnoresTheServicesOfAPeeredCluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		srv, client := newCluster(t, maxServiceLists)
		interceptLists(srv, "/v1/internal/ui/nodes", listOf(`[
			{"Node": "server", "Services": [{"ID": "consul", "Service": "consul"}]},
			{"Node": "a", "Services": [{"ID": "web"}]},
			{"Node": "b", "Services": [{"ID": "web"}], "PeerName": "other"}]`))

		found, err := Find(t.Context(), client, 0, Selection{ServiceID: isWeb})
		if err != nil {
			t.Fatalf("Find: %v", err)
		}
		checkNodes(t, found, []string{"a"}, nil)
	})
}

// listOf answers with this JSON, and with the headers of Consul.
func listOf(items string) exectest.Action {
	return func(w http.ResponseWriter, _ *http.Request, _ http.Handler) {
		w.Header().Set("X-Consul-Index", "1")
		w.Header().Set("X-Consul-KnownLeader", "true")
		io.WriteString(w, items)
	}
}

// Otherwise a run would overlook nodes, or start some that are not selected.
func TestFindNeedsEachOfItsListsInFull(t *testing.T) {
	tests := map[string]struct {
		path          string
		selection     Selection
		numExtraNodes int
		hidesChecks   bool // so that Find has to ask whether nodes are hidden too
	}{
		"the nodes":   {path: "/v1/catalog/nodes", hidesChecks: true},
		"the servers": {path: "/v1/catalog/service/consul", selection: Selection{NoServers: true}},
		"a service":   {path: "/v1/catalog/service/web", selection: Selection{ServiceName: "web"}},
		"the nodes of an expression": {
			path:      "/v1/catalog/nodes",
			selection: Selection{Expression: "Node == a"},
		},
		"the services of one node": {
			path:      "/v1/catalog/node-services/b",
			selection: Selection{ServiceID: isWeb},
		},
		"the services of many nodes": {
			path:          "/v1/internal/ui/nodes",
			selection:     Selection{ServiceID: isWeb},
			numExtraNodes: maxServiceLists,
		},
		"the services of a node that only gossip knows": {
			path:      "/v1/catalog/node-services/a",
			selection: Selection{ServiceName: "web", ServiceID: isWeb},
		},
	}
	faults := map[error]exectest.Action{
		consul.ErrUnavailable:      exectest.RefuseConnection,
		consul.ErrPermissionDenied: markAsFiltered,
	}
	for name, test := range tests {
		for wantErr, action := range faults {
			t.Run(name+", "+wantErr.Error(), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					srv, client := newCluster(t, test.numExtraNodes)
					interceptLists(srv, test.path, action)
					if test.hidesChecks {
						interceptLists(srv, "/v1/health/", markAsFiltered)
					}
					srv.Fault(catalogfault.NoAgentCheck("a"))

					found, err := Find(t.Context(), client, time.Second, test.selection)

					if !errors.Is(err, wantErr) {
						t.Errorf("got the nodes %q and the error %v, want %v", found.Names, err, wantErr)
					}
				})
			})
		}
	}
}

// Consul does not always say that it hides nodes, but it tells any token the names of the servers.
func TestFindFailsUnlessItSeesAServerOfItsDatacenter(t *testing.T) {
	answers := map[error]exectest.Action{
		consul.ErrUnavailable: exectest.RefuseConnection,
		consul.ErrPermissionDenied: listOf(`[
			{"Datacenter": "dc2", "Coordinates": [{"Node": "a"}]},
			{"Datacenter": "dc1", "Coordinates": [{"Node": "hidden"}]}]`),
	}
	for wantErr, answer := range answers {
		synctest.Test(t, func(t *testing.T) {
			srv, client := newCluster(t, 0)
			client.Datacenter = "dc1"
			interceptLists(srv, "/v1/coordinate/", answer)

			for _, want := range []Selection{{Expression: "Node == a"}, {ServiceName: "web"}} {
				if _, err := Find(t.Context(), client, time.Second, want); !errors.Is(err, wantErr) {
					t.Errorf("got the error %v for %+v, want %v", err, want, wantErr)
				}
			}
		})
	}
}

func TestFindFailsIfTokenHidesCatalog(t *testing.T) {
	const (
		needs         = ": permission denied: needs node:read on every node"
		needsServices = "list services" + needs + " and service:read on every service"
	)
	byService := Selection{Names: []string{"a", "gone"}, ServiceID: isWeb}

	tests := []struct {
		name          string
		selection     Selection
		numExtraNodes int
		path          string
		action        exectest.Action
		wantError     string // its beginning
		wantNumAlive  int    // how many live nodes come with the error
	}{
		{
			name:      "agents denied",
			path:      "/v1/health/",
			action:    exectest.Deny,
			wantError: "list nodes" + needs,
		},
		{
			name:      "agents filtered",
			path:      "/v1/health/",
			action:    exectest.FilteredByACLs,
			wantError: "list nodes" + needs,
		},
		{
			name:         "a node's services filtered",
			selection:    byService,
			path:         "/v1/catalog/node-services/",
			action:       exectest.FilteredByACLs,
			wantError:    needsServices,
			wantNumAlive: 1,
		},
		{
			name:         "all services hidden silently",
			selection:    byService,
			path:         "/v1/catalog/service/",
			action:       hideSilently,
			wantError:    needsServices,
			wantNumAlive: 1,
		},
		{
			name:      "the agents of servers hidden silently",
			selection: Selection{ServiceName: "web"},
			path:      "/v1/coordinate/",
			action:    listOf(`[{"Datacenter": "dc1", "Coordinates": [{"Node": "hidden"}]}]`),
			wantError: "list nodes" + needs,
		},
		{
			name:      "servers hidden silently",
			selection: Selection{NoServers: true},
			path:      "/v1/catalog/service/",
			action:    hideSilently,
			wantError: "list servers" + needs + ` and service:read on "consul"`,
		},
		{
			name:          "services of many nodes filtered",
			selection:     Selection{ServiceID: isWeb},
			numExtraNodes: maxServiceLists,
			path:          "/v1/internal/ui/nodes",
			action:        exectest.FilteredByACLs,
			wantError:     needsServices,
			wantNumAlive:  3 + maxServiceLists,
		},
		{
			name:          "services of many nodes hidden silently",
			selection:     Selection{ServiceID: isWeb},
			numExtraNodes: maxServiceLists,
			path:          "/v1/internal/ui/nodes",
			action:        listOf(`[{"Node": "server"}, {"Node": "a"}]`),
			wantError:     needsServices,
			wantNumAlive:  3 + maxServiceLists,
		},
		{
			name:      "named service hidden silently",
			selection: Selection{ServiceName: "web"},
			path:      "/v1/catalog/service/",
			action:    hideSilently,
			wantError: "list services" + needs + ` and service:read on "web"`,
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				srv, client := newCluster(t, test.numExtraNodes)
				interceptLists(srv, test.path, test.action)

				found, err := Find(t.Context(), client, 0, test.selection)

				if !errors.Is(err, consul.ErrPermissionDenied) {
					t.Fatalf("got error %v, want ErrPermissionDenied", err)
				}
				if !strings.HasPrefix(err.Error(), test.wantError) {
					t.Errorf("got error %q, want it to begin with %q", err, test.wantError)
				}
				if len(found.Names) != test.wantNumAlive {
					t.Errorf("got the live nodes %q, want %d of them", found.Names, test.wantNumAlive)
				}
			})
		})
	}
}

func TestFindFailsIfTokenHidesSomeNodesOfANamedDatacenter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		srv, client := newCluster(t, 0)
		client.Datacenter = "dc1"
		interceptLists(srv, "/v1/", markAsFiltered)

		if _, err := Find(t.Context(), client, 0, Selection{}); !errors.Is(err, consul.ErrPermissionDenied) {
			t.Errorf("got error %v, want ErrPermissionDenied", err)
		}
	})
}

func TestFindAcceptsTokenThatHidesOnlyServiceChecks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		srv, client := newCluster(t, 0)
		interceptLists(srv, "/v1/health/", markAsFiltered)

		found, err := Find(t.Context(), client, 0, Selection{})
		if err != nil {
			t.Fatalf("Find: %v", err)
		}
		checkNodes(t, found, []string{"a", "b", "server"}, []string{"down: is down"})
	})
}

func TestFindIgnoresHiddenServicesIfNoNodeIsAlive(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		srv, client := newCluster(t, 0)
		interceptLists(srv, "/v1/catalog/node-services/", exectest.FilteredByACLs)

		found, err := Find(t.Context(), client, 0, Selection{Names: []string{"down"}, ServiceID: isWeb})
		if err != nil {
			t.Fatalf("Find: %v", err)
		}
		checkNodes(t, found, nil, []string{"down: is down"})
	})
}

func TestFindTellsAnEmptyServiceFromAHiddenOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		srv, client := newCluster(t, 0)
		interceptLists(srv, "/v1/catalog/service/consul", exectest.FilteredByACLs)
		waive := func(name string) Waiver { return Waiver{ServiceName: name == "a"} }
		want := Selection{ServiceName: "gone", Waive: waive}

		found, err := Find(t.Context(), client, 0, want)
		if err != nil {
			t.Fatalf("Find: %v", err)
		}
		checkNodes(t, found, []string{"a"}, nil)

		deny := exectest.Respond(http.StatusForbidden, "Permission denied")
		interceptLists(srv, "/v1/catalog/gateway-services/gone", deny)
		if _, err := Find(t.Context(), client, 0, want); !errors.Is(err, consul.ErrPermissionDenied) {
			t.Errorf("got the error %v for a token that may not read the service, want it denied", err)
		}
	})
}

func TestProxyCannotMakeAnEmptyServiceLookHidden(t *testing.T) {
	for _, status := range []int{http.StatusForbidden, http.StatusNotFound, http.StatusInternalServerError} {
		synctest.Test(t, func(t *testing.T) {
			srv, client := newCluster(t, 0)
			interceptLists(srv, "/v1/catalog/gateway-services/", exectest.Respond(status, "<html>"))
			waive := func(name string) Waiver { return Waiver{ServiceName: name == "a"} }

			found, err := Find(t.Context(), client, time.Second, Selection{ServiceName: "gone", Waive: waive})
			if err != nil {
				t.Fatalf("Find with the status %d: %v", status, err)
			}
			checkNodes(t, found, []string{"a"}, nil)
		})
	}
}

func TestFindGivesUpAfterRetryTime(t *testing.T) {
	tests := []struct {
		name     string
		retryFor time.Duration
		want     time.Duration
	}{
		{name: "given", retryFor: 5 * time.Second, want: 5 * time.Second},
		{name: "default", retryFor: 0, want: consul.SessionLifetime},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				srv, client := newCluster(t, 0)
				srv.Fault(exectest.Fault{Do: exectest.RefuseConnection})

				start := time.Now()
				_, err := Find(t.Context(), client, test.retryFor, Selection{})

				if !errors.Is(err, consul.ErrUnavailable) {
					t.Errorf("got error %v, want ErrUnavailable", err)
				}
				if took := time.Since(start); took < test.want || took > test.want+2*time.Second {
					t.Errorf("Find gave up after %v, want about %v", took, test.want)
				}
			})
		})
	}
}
