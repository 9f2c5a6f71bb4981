package catalog

import (
	"net/http"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/testsupport/catalogfault"
)

const membersPath = "/v1/agent/members"

func checkMemberRequests(t *testing.T, srv *exectest.Server, want int) {
	t.Helper()

	isOther := func(path string) bool { return path != membersPath }
	if got := len(slices.DeleteFunc(requestPaths(srv), isOther)); got != want {
		t.Errorf("got %d requests for the members, want %d", got, want)
	}
}

func TestFindSelectsALiveAgentThatLacksItsCheck(t *testing.T) {
	for name, selection := range selectionsOfA {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				srv, client := newCluster(t, maxServiceLists+1)
				srv.Fault(catalogfault.NoAgentCheck("a", "down"))
				srv.Fault(catalogfault.OldEntry("a", "A"))

				found, err := Find(t.Context(), client, 0, selection)
				if err != nil {
					t.Fatalf("Find: %v", err)
				}

				checkNodes(t, found, []string{"a"}, nil)
				checkMemberRequests(t, srv, 1)
			})
		})
	}
}

func TestGossipDecidesAboutANodeThatLacksItsCheck(t *testing.T) {
	const both = "Node == a or Node == server"
	tests := map[string]struct {
		selection Selection
		fault     exectest.Fault // the zero value changes nothing
		want      []string
	}{
		"a server is selected": {selection: Selection{Expression: both}, want: []string{"a", "server"}},
		"a client is no server": {
			selection: Selection{Expression: both, NoServers: true},
			want:      []string{"a"},
		},
		"a node needs no ID": {
			selection: Selection{ServiceName: "web"},
			fault:     catalogfault.NoIDs(),
			want:      []string{"a", "b"},
		},
		"a list needs no datacenter": {selection: Selection{ServiceID: isWeb}, want: []string{"a", "b"}},
	}
	for name, test := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				srv, client := newCluster(t, maxServiceLists)
				srv.Fault(catalogfault.NoAgentCheck("a", "server", "down"))
				srv.Fault(test.fault)
				interceptLists(srv, "/v1/coordinate/", exectest.Deny) // or the server would seem hidden

				found, err := Find(t.Context(), client, 0, test.selection)
				if err != nil || len(found.Undecided) > 0 {
					t.Fatalf("got Undecided %q and the error %v, want neither", found.Undecided, err)
				}

				checkNodes(t, found, test.want, nil)
			})
		})
	}
}

// The cluster has an external node without services, and "b" lacks its check.
func TestFindAsksGossipOnlyAboutNodesThatMatch(t *testing.T) {
	isWeb1 := isOneOf("web-1")
	selections := map[string]Selection{
		"no second list":              {Node: isOneOf("a")},
		"the servers":                 {Node: isOneOf("a"), NoServers: true},
		"expression":                  {Expression: "Meta.rack == r1"},
		"expression and service name": {Expression: "Node != b", ServiceName: "web", NoDown: true},
		"service ID":                  {ServiceID: isWeb1},
		"expression and service ID":   {Expression: "Node != none", ServiceID: isWeb1},
	}
	for name, selection := range selections {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				srv, client := newCluster(t, maxServiceLists)
				srv.Fault(catalogfault.NoAgentCheck("b"))

				found, err := Find(t.Context(), client, 0, selection)
				if err != nil {
					t.Fatalf("Find: %v", err)
				}

				checkNodes(t, found, []string{"a"}, nil)
				checkMemberRequests(t, srv, 0)
			})
		})
	}
}

func TestFindDoesWithoutGossip(t *testing.T) {
	answers := map[string]exectest.Action{
		"denied":       exectest.Deny,
		"unknown path": exectest.Respond(http.StatusNotFound, "not found"),
		"bad gateway":  exectest.Respond(http.StatusBadGateway, "bad gateway"),
		"no answer":    exectest.Hang,
		"no JSON":      exectest.Respond(http.StatusOK, "<html>"),
	}
	for name, answer := range answers {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				srv, client := newCluster(t, 0)
				interceptLists(srv, membersPath, answer)

				began := time.Now()
				found, err := Find(t.Context(), client, 0, Selection{Expression: "Node != down"})
				if took := time.Since(began); err != nil || took > membersTimeout {
					t.Fatalf("got the error %v after %v, want none within %v", err, took, membersTimeout)
				}

				checkNodes(t, found, []string{"a", "b", "server"}, nil)
			})
		})
	}
}

func TestFindIgnoresALocalAgentWithTheNameOfARemoteNode(t *testing.T) {
	const members = `[{"Name":"a","Status":1,"Tags":{"dc":"dc2","id":"another"}}]`
	for name, selection := range selectionsOfA {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				srv, client := newCluster(t, maxServiceLists+1)
				srv.Fault(catalogfault.NoAgentCheck("a"))
				interceptLists(srv, membersPath, exectest.Respond(http.StatusOK, members))

				found, err := Find(t.Context(), client, 0, selection)
				if err != nil || found.Agents["a"] == api.HealthPassing {
					t.Errorf("got the live nodes %q and the error %v, want neither", found.Names, err)
				}
				checkMemberRequests(t, srv, 1)
			})
		})
	}
}

func TestFindNamesTheNodesOfAnotherDatacenterThatLackTheirCheck(t *testing.T) {
	const members = `[{"Name":"far","Status":1,"Tags":{"dc":"dc2","id":"another"}}]`
	byName := Selection{ServiceName: "web"}
	byID := Selection{ServiceID: isWeb}
	byNameAndID := Selection{ServiceName: "web", ServiceID: isOneOf("sidecar"), Node: isOneOf("a")}
	byExpression := Selection{Expression: "Node == a"}
	byTag := Selection{ServiceName: "web", ServiceTag: isOneOf("v1")}
	byExpressionAndTag := Selection{Expression: "Node == a", ServiceName: "web", ServiceTag: isOneOf("v2")}
	marked := catalogfault.MarkedExternal("rack", "r1")

	tests := map[string]struct {
		selection Selection
		fault     exectest.Fault // the zero value changes nothing
		want      []string
	}{
		"service name":         {selection: byName, want: []string{"a"}},
		"service ID":           {selection: byID, want: []string{"a"}},
		"expression":           {selection: byExpression, want: []string{"a"}},
		"name and ID":          {selection: byNameAndID, want: []string{"a"}},
		"tag":                  {selection: byTag, want: []string{"a"}},
		"only the expression":  {selection: byExpressionAndTag},
		"another node":         {selection: Selection{ServiceName: "web", Node: isOneOf("b")}},
		"another tag":          {selection: Selection{ServiceName: "web", ServiceTag: isOneOf("v2")}},
		"another tag of an ID": {selection: Selection{ServiceID: isWeb, ServiceTag: isOneOf("v2")}},
		"it is down anyway":    {selection: Selection{ServiceName: "web", Names: []string{"a"}}},
		"it has no ID":         {selection: byName, fault: catalogfault.NoIDs()},
		"marked, by name":      {selection: byName, fault: marked},
		"marked, by ID":        {selection: byID, fault: marked},
		"marked, expression":   {selection: byExpression, fault: marked},
	}
	for name, test := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				srv, client := newCluster(t, maxServiceLists)
				client.Datacenter = "dc1"
				srv.Fault(catalogfault.NoAgentCheck("a"))
				interceptLists(srv, membersPath, exectest.Respond(http.StatusOK, members))
				srv.Fault(test.fault)

				found, err := Find(t.Context(), client, 0, test.selection)
				if err != nil || !slices.Equal(found.Undecided, test.want) {
					t.Errorf("got Undecided %q and the error %v, want %q", found.Undecided, err, test.want)
				}
			})
		})
	}
}

func TestFindLeavesOutAServerThatOnlyGossipKnows(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		srv, client := newCluster(t, 0)
		srv.Fault(catalogfault.NoAgentCheck("a"))
		const members = `[{"Name":"a","Status":1,"Tags":{"dc":"dc1","role":"consul"}}]`
		interceptLists(srv, membersPath, exectest.Respond(http.StatusOK, members))

		found, err := Find(t.Context(), client, 0, Selection{Expression: "Node != down", NoServers: true})
		if err != nil {
			t.Fatalf("Find: %v", err)
		}

		checkNodes(t, found, []string{"b"}, nil)
		if want := []string{"a", "server"}; !slices.Equal(found.Servers, want) {
			t.Errorf("got the servers %q to fence, want %q", found.Servers, want)
		}
	})
}
