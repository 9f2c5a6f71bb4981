package exectest

import (
	"strings"
	"testing"

	"github.com/consulexec/consulexec/internal/testsupport/devcluster"
	"github.com/consulexec/consulexec/internal/testsupport/testenv"
)

// TestConformance sends the same requests to exectest and to a real agent. If only the
// agent passes a check, exectest is wrong.
func TestConformance(t *testing.T) {
	t.Run("exectest", func(t *testing.T) {
		srv := startConformanceServer(t)
		kill := func(node string) error {
			srv.KillAgent(node)
			return nil
		}
		runConformanceSuite(newAPITester(t, srv.URL), kill)
	})

	t.Run("consul", func(t *testing.T) {
		agents := startRealAgents(t,
			devcluster.Node{Name: "web-1", Server: true, Services: []devcluster.Service{
				{Name: "web", Tags: []string{"v1"}},
				{ID: "api-1", Name: "api"},
			}},
			devcluster.Node{Name: "old", Services: []devcluster.Service{{Name: "web"}}},
		)
		c := newAPITester(t, "http://"+agents.Address("web-1"))
		c.isOtherVersion = c.send("GET agent/self#Config.Version") != version

		const externalNode = `{"Node":"db","Address":"127.0.0.9","Service":{"Service":"postgres"}}`
		c.expect("PUT catalog/register "+externalNode, "true")

		runConformanceSuite(c, agents.Kill)
	})
}

// startConformanceServer starts a cluster with the same nodes as the real cluster of
// TestConformance.
func startConformanceServer(t *testing.T) *Server {
	return startServer(t,
		Node("web-1", WithService("web", "v1"), WithServiceInstance("api-1", "api")),
		Node("old", WithService("web")),
		Node("db", External(), WithService("postgres")),
	)
}

// startRealAgents starts a real cluster, or skips the test under -short.
func startRealAgents(t *testing.T, nodes ...devcluster.Node) *devcluster.Cluster {
	t.Helper()
	testenv.SkipIfShort(t)
	return devcluster.Start(t, devcluster.Config{Nodes: nodes})
}

// runConformanceSuite runs each part of the suite as a subtest. Each one starts with an
// empty KV store and no sessions. kill kills the agent of a node.
func runConformanceSuite(c apiTester, kill func(node string) error) {
	run := func(name string, part func(apiTester)) {
		c.run(name, func(c apiTester) {
			part(c)
			deleteKeysAndSessions(c)
			clear(c.saved)
		})
	}

	run("keys are listed by prefix", conformKeyListings)
	run("single keys are read", conformKeyReads)
	run("invalid KV requests are refused", conformInvalidKVRequests)
	run("conditional writes and locks", conformConditionalWrites)
	run("blocking queries end on a change", conformBlockingQueries)
	run("sessions are created and destroyed", conformSessionLifecycle)
	run("invalid session requests are refused", conformInvalidSessionRequests)
	run("transactions read keys", conformTxnReads)
	run("transactions write keys", conformTxnWrites)
	run("failed transactions name their errors", conformTxnErrors)
	run("invalid transactions are refused", conformInvalidTxns)
	run("invalid events are refused", conformInvalidEvents)
	run("events are limited by their size in gossip", conformEventSize)
	run("a killed agent loses sessions with checks", func(c apiTester) { conformKill(c, kill) })

	// From here on, the agent of the node "old" is down.
	run("the catalog lists nodes and services", conformCatalog)
	run("health checks are listed", conformHealth)
	run("the status names the leader", conformStatus)
}

// deleteKeysAndSessions removes what a part of the suite has created.
func deleteKeysAndSessions(c apiTester) {
	c.t.Helper()
	c.expect("DELETE kv/?recurse", "true")

	for id := range strings.SplitSeq(c.send("GET session/list#ID"), "; ") {
		if id != "" {
			c.expect("PUT session/destroy/"+id, "true")
		}
	}
}
