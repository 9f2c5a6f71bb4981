package catalog

import (
	"errors"
	"maps"
	"slices"
	"testing"
	"testing/synctest"

	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/consul"
)

func TestLookUpReportsOnlyWhatIsCertain(t *testing.T) {
	names := []string{"a", "down", "gone", "no such/path"}
	wantFailed := []string{"down"}

	tests := []struct {
		name      string
		action    exectest.Action // for the lists of single nodes
		wantKnown map[string]bool
	}{
		{name: "the token shows all nodes", wantKnown: map[string]bool{"a": true, "gone": false}},
		{name: "the token may hide a node", action: markAsFiltered, wantKnown: map[string]bool{"a": true}},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				srv, client := newCluster(t, 0)
				interceptLists(srv, "/v1/health/node/", test.action)

				failed, known, err := LookUp(t.Context(), client, names)
				if err != nil {
					t.Fatalf("LookUp: %v", err)
				}

				if !slices.Equal(failed, wantFailed) {
					t.Errorf("failed = %q, want %q", failed, wantFailed)
				}
				if !maps.Equal(known, test.wantKnown) {
					t.Errorf("known = %v, want %v", known, test.wantKnown)
				}
			})
		})
	}
}

func TestLookUpFailsWithoutPermission(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		srv, client := newCluster(t, 0)
		interceptLists(srv, "/v1/health/", exectest.Deny)

		_, _, err := LookUp(t.Context(), client, []string{"a", "down"})
		if !errors.Is(err, consul.ErrPermissionDenied) {
			t.Errorf("got error %v, want ErrPermissionDenied", err)
		}
	})
}

func TestLookUpNeedsEachOfItsLists(t *testing.T) {
	for _, path := range []string{"/v1/health/state/critical", "/v1/health/node/"} {
		synctest.Test(t, func(t *testing.T) {
			srv, client := newCluster(t, 0)
			interceptLists(srv, path, exectest.RefuseConnection)

			_, known, err := LookUp(t.Context(), client, []string{"a", "down"})
			if err == nil || len(known) > 0 {
				t.Errorf("without %s, got known = %v and the error %v, want only an error", path, known, err)
			}
		})
	}
}

func TestLookUpOfManyNodesDoesNotVouchForAFailedOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, client := newCluster(t, 0)
		many := slices.Repeat([]string{"down"}, maxNodeLookUps+1)

		if _, known, err := LookUp(t.Context(), client, many); err != nil || len(known) > 0 {
			t.Errorf("got known = %v and the error %v, want neither", known, err)
		}
	})
}

func TestFailedListDoesNotShowThatNodesHaveLeft(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		srv, client := newCluster(t, 0)
		interceptLists(srv, "/v1/health/state/any", exectest.RefuseConnection)
		many := slices.Repeat([]string{"a"}, maxNodeLookUps+1)

		if _, known, err := LookUp(t.Context(), client, many); err == nil || len(known) > 0 {
			t.Errorf("got known = %v and the error %v, want only an error", known, err)
		}
	})
}

func TestHiddenListDoesNotShowThatNodesHaveLeft(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		srv, client := newCluster(t, 0)
		interceptLists(srv, "/v1/health/state/any", exectest.FilteredByACLs)
		many := slices.Repeat([]string{"a"}, maxNodeLookUps+1)

		if _, known, err := LookUp(t.Context(), client, many); err == nil || len(known) > 0 {
			t.Errorf("got known = %v and the error %v, want only an error", known, err)
		}
	})
}

func TestCheckJoinedAcceptsAFailedNodeButNoHiddenOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		srv, client := newCluster(t, 0)
		if err := CheckJoined(t.Context(), client, Selection{NoDown: true}, []string{"down"}); err != nil {
			t.Errorf("got the error %v for a node that has failed since, want none", err)
		}

		interceptLists(srv, "/v1/health/", exectest.FilteredByACLs)
		if err := CheckJoined(t.Context(), client, Selection{}, []string{"a"}); err == nil {
			t.Error("got no error for a node that the token hides, want one")
		}
	})
}

func TestCheckJoinedFindsAnUnselectedNodeAmongThoseThatHaveJoined(t *testing.T) {
	selections := map[string]Selection{
		"names":        {Names: []string{"a", "b"}},
		"pattern":      {Node: isOneOf("a", "b")},
		"expression":   {Expression: "Node != server"},
		"service name": {ServiceName: "web"},
		"service ID":   {ServiceID: isWeb},
		"no servers":   {NoServers: true},
	}
	for name, selection := range selections {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				_, client := newCluster(t, 0)

				if CheckJoined(t.Context(), client, selection, []string{"a", "server", "b"}) == nil {
					t.Error("got no error, want one for the server")
				}
			})
		})
	}
}

func TestCheckJoinedBlamesNoNodeForAnOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		srv, client := newCluster(t, 0)
		interceptLists(srv, "/v1/health/", exectest.RefuseConnection)

		if err := CheckJoined(t.Context(), client, Selection{}, []string{"a"}); err != nil {
			t.Errorf("got the error %v, want none", err)
		}
	})
}

func TestExplainSilenceGivesTheReasonForEachNode(t *testing.T) {
	tests := []struct {
		name    string
		prepare func(*exectest.Server)
		want    map[string]Explanation
	}{
		{
			name:    "each reason",
			prepare: func(*exectest.Server) {},
			want:    map[string]Explanation{"down": IsDown, "gone": HasLeft, "server": IsServer},
		},
		{
			name:    "being down wins over being a server",
			prepare: func(srv *exectest.Server) { srv.KillAgent("server") },
			want:    map[string]Explanation{"down": IsDown, "gone": HasLeft, "server": IsDown},
		},
		{
			name: "results that come with an error count",
			prepare: func(srv *exectest.Server) {
				interceptLists(srv, "/v1/health/node/", exectest.Deny)
				interceptLists(srv, "/v1/catalog/service/", markAsFiltered)
			},
			want: map[string]Explanation{"down": IsDown, "server": IsServer},
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				srv, client := newCluster(t, 0)
				test.prepare(srv)

				got := ExplainSilence(t.Context(), client, []string{"a", "down", "gone", "server"})
				if !maps.Equal(got, test.want) {
					t.Errorf("got the reasons %v, want %v", got, test.want)
				}
			})
		})
	}
}
