package catalog

import (
	"fmt"
	"log/slog"
	"net/http"
	"testing"

	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/consul"
)

// newCluster returns a fake cluster and a client for it. Both end with the test. The
// cluster has the nodes below, and numExtra nodes without services: n-00, n-01, ...
func newCluster(t *testing.T, numExtra int, more ...exectest.Option) (*exectest.Server, *consul.Client) {
	nodes := []exectest.Option{
		exectest.Node("server"),
		exectest.Node("a",
			exectest.WithServiceInstance("web-1", "web", "v1"),
			exectest.WithMeta(map[string]string{"rack": "r1"})),
		exectest.Node("b", exectest.WithServiceInstance("web-2", "web", "v2")),
		exectest.Node("down", exectest.WithServiceInstance("web-3", "web", "v1"), exectest.Down()),
		exectest.Node("no-agent", exectest.External()),
	}
	for i := range numExtra {
		nodes = append(nodes, exectest.Node(fmt.Sprintf("n-%02d", i)))
	}
	srv := exectest.NewServer(append(nodes, more...)...)
	t.Cleanup(srv.Close)

	connection := &consul.Connection{Client: srv.Client()}
	pool := connection.Open()
	t.Cleanup(pool.Release)

	return srv, &consul.Client{API: connection.Client, Pool: pool, Log: slog.New(slog.DiscardHandler)}
}

// interceptLists lets action answer the lists whose path begins with prefix.
func interceptLists(srv *exectest.Server, prefix string, action exectest.Action) {
	srv.Fault(exectest.Fault{Match: exectest.Path("GET", prefix), Do: action})
}

// markAsFiltered answers with the complete list, but says that the token hides a part.
func markAsFiltered(w http.ResponseWriter, r *http.Request, next http.Handler) {
	w.Header().Set("X-Consul-Results-Filtered-By-ACLs", "true")
	next.ServeHTTP(w, r)
}

// hideSilently answers with an empty list, and does not say that the token hides
// anything. Consul did so before 1.11.
func hideSilently(w http.ResponseWriter, r *http.Request, next http.Handler) {
	r.URL.RawQuery = "filter=Node==nobody"
	next.ServeHTTP(w, r)
}
