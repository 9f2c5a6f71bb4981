package catalog

import (
	"crypto/sha256"
	"fmt"
	"io"
	"net/http"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/checks"
)

// serviceHealth has the fields that matter of an answer of Consul 1.14.11. It ignores the case of a
// service's name.
const serviceHealth = `[
	{"Node": {"Node": "Web-1"}, "Service": {"Service": "web"}, "Checks": [
		{"CheckID": "slow", "Status": "warning", "ServiceID": "web", "Interval": "2s", "Definition": {}},
		{"CheckID": "ttl", "Status": "critical", "ServiceID": "web", "Interval": "", "Definition": {}},
		{"CheckID": "serfHealth", "Status": "passing"}]},
	{"Node": {"Node": "web-2"}, "Service": {"Service": "WEB"}, "Checks": [
		{"CheckID": "serfHealth", "Status": "passing"}]},
	{"Node": {"Node": "left"}, "Service": {"Service": "web"}, "Checks": [
		{"CheckID": "ttl", "Status": "passing", "ServiceID": "web"}]}
]`

func TestReadHealthOfAService(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		srv, client := newCluster(t, 0)
		interceptLists(srv, "/v1/health/", func(w http.ResponseWriter, r *http.Request, _ http.Handler) {
			if query := r.URL.Query(); !query.Has("consistent") || query.Has("index") {
				t.Errorf("the query is %q, want one that is consistent and does not block", r.URL.RawQuery)
			}
			w.Header().Set("X-Consul-Index", "1")
			w.Header().Set("X-Consul-LastContact", "0")
			io.WriteString(w, serviceHealth)
		})

		health, err := ReadHealth(t.Context(), client, HealthScope{Service: "web"})
		if err != nil {
			t.Fatalf("ReadHealth: %v", err)
		}

		if health.Of("web-2", nil).Level != checks.Healthy {
			t.Error("web-2 is not healthy, although its service differs only in case")
		}
		if health.Of("left", nil).Level != checks.Missing {
			t.Error("a node is listed, although it has no agent")
		}
		web1 := health.Of("web-1", nil)
		all := web1.Checks
		if len(all) != 3 || all[1].Timing().Interval != 2*time.Second || all[2].Timing().Interval != 0 {
			t.Fatalf("web-1 has the checks %+v, want three, the first of its service every 2s", all)
		}
		if worst := web1.Worst(); worst.CheckID != "ttl" {
			t.Errorf("the worst check is %q, want the one that is critical", worst.CheckID)
		}
	})
}

func TestReadFailingIgnoresTheCaseOfTheService(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		srv, client := newCluster(t, 0, exectest.Node("c",
			exectest.WithService("DB.1"), exectest.WithService("db-1"), exectest.WithService("db.10")))
		for _, id := range []string{"DB.1", "db-1", "db.10"} {
			srv.SetHealth("c", id, "warning")
		}

		failing, err := ReadFailing(t.Context(), client, HealthScope{Service: "db.1"})

		failing = slices.DeleteFunc(failing, func(c checks.Check) bool { return !c.IsOfService() })
		if err != nil || len(failing) != 1 || failing[0].ServiceID != "DB.1" {
			t.Errorf("got the checks %+v and the error %v, want only the check of DB.1", failing, err)
		}
	})
}

// A check that the answer lacks counts as passing.
func TestReadFailingNeedsEachOfItsLists(t *testing.T) {
	for _, status := range []string{"warning", "critical"} {
		synctest.Test(t, func(t *testing.T) {
			srv, client := newCluster(t, 0)
			list := exectest.Path("GET", "/v1/health/state/"+status)
			srv.Fault(exectest.Fault{Match: list, Times: 1, Do: exectest.Deny})

			if _, err := ReadFailing(t.Context(), client, HealthScope{Service: "web"}); err == nil {
				t.Errorf("got no error without the checks that are %s, want one", status)
			}
		})
	}
}

// With an empty snapshot, the node would seem to have left, and not to be in maintenance.
func TestFindHealthFailsWithoutTheChecksOfANode(t *testing.T) {
	answers := map[string]exectest.Action{
		"they are denied": exectest.Deny,
		"the servers have no leader": func(w http.ResponseWriter, _ *http.Request, _ http.Handler) {
			w.Header().Set("X-Consul-Index", "1")
			w.Header().Set("X-Consul-LastContact", "0")
			io.WriteString(w, "[]")
		},
	}
	for name, answer := range answers {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				srv, client := newCluster(t, 0)
				interceptLists(srv, "/v1/health/state/", answer)

				scope := HealthScope{Service: "web", Needed: []string{"web-1"}}
				_, err := FindHealth(t.Context(), client, time.Second, scope)

				if err == nil {
					t.Error("FindHealth has succeeded, want an error")
				}
			})
		})
	}
}

func TestReadServicesFindsNodesWhateverTheirNames(t *testing.T) {
	unrelated := func(count int) []string {
		names := []string{"c"}
		for i := range count {
			names = append(names, fmt.Sprintf("%x", sha256.Sum256([]byte{byte(i), byte(i >> 8)})))
		}
		return names
	}
	tests := map[string]struct {
		names        []string
		wantRequests int
	}{
		"another case":       {names: []string{"C"}, wantRequests: 1},
		"a backquote":        {names: []string{"c", "`"}, wantRequests: 1},
		"too long for a URL": {names: unrelated(50), wantRequests: 2},
		"very many":          {names: unrelated(1000), wantRequests: 1},
	}
	for name, test := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				srv, client := newCluster(t, 0, exectest.Node("c", exectest.WithService("db")))
				earlier := len(srv.Requests())

				services, err := ReadServices(t.Context(), client, test.names)

				count := services.ByNode["c"].Named("db").Count()
				if err != nil || count.Passing != 1 || len(services.ByNode) != 1 {
					t.Errorf("got %d nodes, %d instances of db on c and the error %v, want one of each",
						len(services.ByNode), count.Passing, err)
				}
				if got := len(srv.Requests()) - earlier; got != test.wantRequests {
					t.Errorf("got %d requests, want %d", got, test.wantRequests)
				}
			})
		})
	}
}

func TestServersAreThoseOfTheRunsDatacenterIfNoListShowsThem(t *testing.T) {
	// The other datacenter's server has the name of a client in this one.
	other := exectest.Datacenter("dc0", exectest.Node("a", exectest.ConsulServer()), exectest.Node("server"))
	tests := map[string]struct {
		datacenter, blocked string
		want                []string
	}{
		"the agent's own":     {want: []string{"server"}},
		"a named one":         {datacenter: "dc0", want: []string{"a"}},
		"without coordinates": {blocked: "/v1/coordinate/"},
	}
	for name, test := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				srv, client := newCluster(t, 0, other)
				client.Datacenter = test.datacenter
				interceptLists(srv, "/v1/internal/", exectest.Deny)
				if test.blocked != "" {
					interceptLists(srv, test.blocked, exectest.Deny)
				}

				health, err := FindHealth(t.Context(), client, time.Second, HealthScope{AllCritical: true})

				isClient := func(node string) bool { return !health.IsServer(node) }
				servers := slices.DeleteFunc(health.Names(), isClient)
				if err != nil || !slices.Equal(servers, test.want) {
					t.Errorf("got the servers %q and the error %v, want %q", servers, err, test.want)
				}
			})
		})
	}
}
