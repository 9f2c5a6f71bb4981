package integration

import (
	"testing"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/internal/testsupport/devcluster"
)

// The test makes the catalog's lists disagree by writing to it. Consul repairs that within a minute, which at
// worst makes a run an ordinary one.
func TestNoLiveNodeIsMissedWhileTheListsOfTheCatalogDisagree(t *testing.T) {
	needsConsul(t)
	nodes := devcluster.Nodes(1, 2)
	for i := range nodes {
		if !nodes[i].Server {
			nodes[i].Services = []devcluster.Service{{Name: "web"}}
		}
	}
	client := startCluster(t, devcluster.Config{Nodes: nodes}).Client("server-1")
	catalog := client.Catalog()

	// This node has an ID, as has one whose agent has left. No run may expect it.
	_, err := catalog.Register(&api.CatalogRegistration{
		ID:      "6b1a5bd0-6f1c-4e0e-9b53-0d2f6c1e7a44",
		Node:    "external",
		Address: "192.0.2.1",
		Service: &api.AgentService{Service: "web"},
	}, nil)
	checkErrorText(t, err, "")

	checkBothRun := func(t *testing.T) {
		selections := []options{
			{consulexec.WithService("web")},
			{consulexec.WithFilter(`Node != "nobody"`), consulexec.WithoutServers()},
		}
		for _, selection := range selections {
			result, err := runRecorded(t, client, "true", selection...)

			checkStates(t, result, "client-1: exit 0, client-2: exit 0")
			checkErrorText(t, err, "")
		}
	}

	t.Run("entries have their names in another case", func(t *testing.T) {
		respellEntry(t, catalog, "CLIENT-1")
		respellEntry(t, catalog, "SERVER-1")

		checkBothRun(t)
	})
	t.Run("a node lacks serfHealth", func(t *testing.T) {
		_, err := catalog.Deregister(&api.CatalogDeregistration{Node: "client-2", CheckID: "serfHealth"}, nil)
		checkErrorText(t, err, "")

		checkBothRun(t)
	})
}

// The test removes a node's metadata from the catalog, as the leader does when the node's agent rejoins.
// The agent cannot repair that, because its new token lacks node:write.
func TestNodeWhoseMetadataTheCatalogLacksIsDown(t *testing.T) {
	needsConsul(t)
	nodes := devcluster.Nodes(1, 1)
	nodes[0].Config = `node_meta { hold = "false" }` // so that the cluster waits for its metadata
	nodes[1].Config = `node_meta { hold = "true" }`
	cluster := startCluster(t, devcluster.Config{Nodes: nodes})
	client := cluster.Client("server-1")

	token, err := cluster.Token(agentRules + allReads)
	checkErrorText(t, err, "")
	_, err = cluster.Client("client-1").Agent().UpdateAgentACLToken(token, nil)
	checkErrorText(t, err, "")
	respellEntry(t, client.Catalog(), "client-1")
	unlessHeld := consulexec.WithFilter(`("hold" not in Meta or Meta.hold != "true")`)

	result, _ := runRecorded(t, client, "true", unlessHeld)

	checkStates(t, result, "client-1: down, server-1: exit 0")
	checkErrorText(t, result.Err(), "client-1 (has not synced its metadata")

	result, _ = runRecorded(t, client, "true", unlessHeld, consulexec.WithoutDown())

	checkStates(t, result, "server-1: exit 0")
	checkErrorText(t, result.Err(), "")

	// Consul does not select the node with this filter, so the node counts only if it is named.
	released := consulexec.WithFilter(`Meta.hold == "false"`)
	result, _ = runRecorded(t, client, "true", released, consulexec.WithNodes("client-1", "server-1"))

	checkStates(t, result, "client-1: down, server-1: exit 0")

	result, _ = runRecorded(t, client, "true", released)

	checkStates(t, result, "server-1: exit 0")
}

// respellEntry replaces a node's entry with one that has this spelling of its name, and no metadata. The
// node's checks keep their spelling.
func respellEntry(t *testing.T, catalog *api.Catalog, name string) {
	t.Helper()

	// With the node's ID, Consul 1.8 would take this for a rename, and delete its services and checks.
	_, err := catalog.Register(&api.CatalogRegistration{Node: name, Address: "127.0.0.1"}, nil)
	checkErrorText(t, err, "")
}
