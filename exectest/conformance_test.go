package exectest

import (
	"fmt"
	"strings"
	"testing"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec/internal/testsupport/devcluster"
	"github.com/consulexec/consulexec/internal/testsupport/testenv"
)

// TestConformance sends the same requests to exectest and to a real agent. If only the
// agent passes a check, exectest is wrong.
func TestConformance(t *testing.T) {
	t.Parallel()

	t.Run("exectest", func(t *testing.T) {
		srv := startConformanceServer(t)
		runConformanceSuite(newAPITester(t, srv.URL), fakeControls(srv))
	})

	t.Run("consul", func(t *testing.T) {
		agents := startRealAgents(t,
			devcluster.Node{Name: "web-1", Server: true, Services: []devcluster.Service{
				{Name: "web", Tags: []string{"v1"}, HasCheck: true},
				{ID: "api-1", Name: "api", HasCheck: true},
			}},
			devcluster.Node{
				Name:     "old",
				Services: []devcluster.Service{{Name: "web", HasCheck: true}},
				Config:   `node_meta { rack = "a" }`,
			},
		)
		c := newAgentTester(t, agents, "web-1")
		c.isOtherVersion = c.send("GET agent/self#Config.Version") != version

		const externalNode = `{"Node":"db","Address":"127.0.0.9","Service":{"Service":"postgres"},` +
			`"Check":{"CheckID":"service:postgres","ServiceID":"postgres","Status":"passing"}}`
		c.expect("PUT catalog/register "+externalNode, "true")

		runConformanceSuite(c, realControls(agents))
		c.run("indexes after writes that exectest lacks", checkIndexesOfCatalogWrites)
		c.run("checks that exectest lacks", checkListsOfUnusualChecks)
	})
}

// controls make the changes for which exectest has methods instead of endpoints.
type controls struct {
	// kill kills the agent of a node.
	kill func(node string) error

	// setMaintenance starts or ends the maintenance of an instance on the node web-1, or of
	// that node if id is empty.
	setMaintenance func(c apiTester, id string, enable bool)

	// setInstances replaces the services of the node web-1 by instances of the service cache,
	// with the tag v2.
	setInstances func(c apiTester, ids ...string)

	// addService registers a service with a critical check on the node web-1, which has to be
	// without services.
	addService func(c apiTester, id, name string)

	// setStatus sets the status of a check that addService has registered.
	setStatus func(c apiTester, id, status string)
}

func fakeControls(srv *Server) controls {
	return controls{
		kill: func(node string) error {
			srv.KillAgent(node)
			return nil
		},
		setMaintenance: func(_ apiTester, id string, enable bool) {
			status := api.HealthPassing
			if enable {
				status = api.HealthMaint
			}
			srv.SetHealth("web-1", id, status)
		},
		setInstances: func(_ apiTester, ids ...string) {
			var services []NodeOption
			for _, id := range ids {
				services = append(services, WithServiceInstance(id, "cache", "v2"))
			}
			srv.SetServices("web-1", services...)
		},
		addService: func(_ apiTester, id, name string) {
			srv.SetServices("web-1", WithServiceInstance(id, name))
			srv.SetHealth("web-1", id, api.HealthCritical)
		},
		setStatus: func(_ apiTester, id, status string) { srv.SetHealth("web-1", id, status) },
	}
}

// realControls uses endpoints of the agent, which updates the catalog before it responds.
func realControls(agents *devcluster.Cluster) controls {
	return controls{
		kill: agents.Kill,
		setMaintenance: func(c apiTester, id string, enable bool) {
			path := "agent/maintenance"
			if id != "" {
				path = "agent/service/maintenance/" + id
			}
			c.expect(fmt.Sprintf("PUT %s?enable=%t", path, enable), "")
		},
		setInstances: func(c apiTester, ids ...string) {
			old, err := agents.Client("web-1").Agent().Services()
			if err != nil {
				c.t.Fatalf("list the services of the agent: %v", err)
			}
			for id := range old {
				c.expect("PUT agent/service/deregister/"+id, "")
			}
			const service = `{"ID":%q,"Name":"cache","Tags":["v2"],"Check":{"TTL":"1h","Status":"passing"}}`
			for _, id := range ids {
				c.expect("PUT agent/service/register "+fmt.Sprintf(service, id), "")
			}
		},
		addService: func(c apiTester, id, name string) {
			service := fmt.Sprintf(`{"ID":%q,"Name":%q,"Check":{"TTL":"1h"}}`, id, name)
			c.expect("PUT agent/service/register "+service, "")
		},
		setStatus: func(c apiTester, id, status string) {
			c.expect(fmt.Sprintf(`PUT agent/check/update/service:%s {"Status":%q}`, id, status), "")
		},
	}
}

// startConformanceServer starts a cluster with the same nodes as the real cluster of
// TestConformance.
func startConformanceServer(t *testing.T) *Server {
	return startServer(t,
		Node("web-1", WithService("web", "v1"), WithServiceInstance("api-1", "api")),
		Node("old", WithService("web"), WithMeta(map[string]string{"rack": "a"})),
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
// empty KV store and no sessions.
func runConformanceSuite(c apiTester, control controls) {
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
	run("a killed agent loses sessions with checks", func(c apiTester) { conformKill(c, control.kill) })

	// From here on, the agent of the node "old" is down.
	run("the catalog lists nodes and services", conformCatalog)
	run("health checks are listed", conformHealth)
	run("the status names the leader", conformStatus)
	run("maintenance of a node is a check", func(c apiTester) { conformNodeMaintenance(c, control) })
	run("services are replaced", func(c apiTester) { conformReplacedServices(c, control) })
	run("maintenance of an instance is a check", func(c apiTester) { conformServiceMaintenance(c, control) })
	run("registrations and checks have their own indexes", func(c apiTester) { conformIndexes(c, control) })
	run("failing checks are filtered by service", func(c apiTester) { conformFailingChecks(c, control) })
	run("names are quoted in filters", func(c apiTester) { conformQuotedNames(c, control) })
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
