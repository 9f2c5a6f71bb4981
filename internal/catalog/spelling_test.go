package catalog

import (
	"net/http"
	"slices"
	"testing"
	"testing/synctest"

	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/testsupport/catalogfault"
)

// selectionsOfA has a selection for each list that names nodes. With many nodes, each reads that list, and
// finds only "a" alive.
var selectionsOfA = map[string]Selection{
	"expression":       {Expression: "Meta.rack == r1"},
	"service name":     {ServiceName: "web", ServiceTag: isOneOf("v1"), NoDown: true},
	"name and service": {Names: []string{"a"}, ServiceName: "web"},
	"service ID":       {ServiceID: isWeb, ServiceTag: isOneOf("v1"), NoDown: true},
	"all of them":      {Expression: "Meta.rack == r1", ServiceName: "web", ServiceID: isWeb},
}

func TestFindSelectsANodeThatAListHasUnderItsOldName(t *testing.T) {
	for name, selection := range selectionsOfA {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				srv, client := newCluster(t, maxServiceLists)
				srv.Fault(catalogfault.OldEntry("a", "A"))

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

func TestOldNameIsRespelledAmongCurrentOnes(t *testing.T) {
	agents := Agents{"a": "passing", "b": "passing"}

	if got, want := agents.Respell([]string{"a", "B"}), []string{"a", "b"}; !slices.Equal(got, want) {
		t.Errorf("got the names %q, want %q", got, want)
	}
}

func TestSpellingsOfAServiceAreOneService(t *testing.T) {
	knowsTheName := func(name string) Waiver { return Waiver{ServiceName: name == "server"} }
	down := []string{"down: is down"}

	tests := []struct {
		name      string
		selection Selection
		wantAlive []string
		wantDown  []string
	}{
		{
			name:      "the usual spelling",
			selection: Selection{ServiceName: "web"},
			wantAlive: []string{"a", "b", "c"},
			wantDown:  down,
		},
		{
			name:      "the spelling of one instance",
			selection: Selection{ServiceName: "Web"},
			wantAlive: []string{"a", "b", "c"},
			wantDown:  down,
		},
		{
			name:      "a tag of the other spelling",
			selection: Selection{ServiceName: "web", ServiceTag: isOneOf("v3")},
			wantAlive: []string{"c"},
		},
		{name: "a spelling that no instance has", selection: Selection{ServiceName: "WEB"}},
		{
			name:      "a spelling that only an earlier run knows",
			selection: Selection{ServiceName: "WEB", Waive: knowsTheName},
			wantAlive: []string{"a", "b", "c", "server"},
			wantDown:  down,
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				other := exectest.Node("c", exectest.WithServiceInstance("other", "Web", "v3"))
				_, client := newCluster(t, 0, other)

				found, err := Find(t.Context(), client, 0, test.selection)
				if err != nil {
					t.Fatalf("Find: %v", err)
				}
				checkNodes(t, found, test.wantAlive, test.wantDown)
			})
		})
	}
}

func TestFindLeavesOutAServerThatIsListedUnderItsOldName(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		srv, client := newCluster(t, 0)
		srv.Fault(catalogfault.OldEntry("server", "SERVER"))
		const coordinates = `[{"Datacenter":"dc1","Coordinates":[{"Node":"SERVER"}]}]`
		interceptLists(srv, "/v1/coordinate/", exectest.Respond(http.StatusOK, coordinates))

		// The expression makes Find check that the token shows a server.
		selection := Selection{NoServers: true, NoDown: true, Expression: "Node != b"}
		found, err := Find(t.Context(), client, 0, selection)
		if err != nil {
			t.Fatalf("Find: %v", err)
		}

		checkNodes(t, found, []string{"a"}, nil)
		if want := []string{"server"}; !slices.Equal(found.Servers, want) {
			t.Errorf("got the servers %q, want %q", found.Servers, want)
		}
	})
}

func TestLookUpKnowsManyNodesUnderTheirOldNames(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, client := newCluster(t, 0)
		names := slices.Repeat([]string{"A"}, maxNodeLookUps+1)

		_, known, err := LookUp(t.Context(), client, names)
		if err != nil || !known["A"] {
			t.Errorf("got %v and the error %v, want A to be known", known, err)
		}
	})
}
