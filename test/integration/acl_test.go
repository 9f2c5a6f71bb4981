package integration

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/test/devcluster"
	"github.com/consulexec/consulexec/test/testutil"
)

// policy, allNodes and services let a run go through any agent. README asks for less.
const policy = `
session_prefix ""        { policy = "write" }
key_prefix     "_rexec/" { policy = "write" }
event          "_rexec"  { policy = "write" }
`

const (
	allNodes = `node_prefix "" { policy = "read" } `
	services = `service_prefix "" { policy = "read" } `
)

// TestACL runs with tokens that have all permissions, and with tokens that lack
// one each.
func TestACL(t *testing.T) {
	needsConsul(t)
	nodes := devcluster.Nodes(1, 2)
	nodes[1].Services = []devcluster.Service{{ID: "web-1", Name: "web", Tags: []string{"v1"}}}
	nodes[2].AgentPolicy = `key_prefix "_rexec/" { policy = "deny" }` // never acks
	cluster := startCluster(t, devcluster.Config{Nodes: nodes, ACL: true})
	token := func(t *testing.T, rules string) consulexec.Option {
		t.Helper()
		token, err := cluster.Token(rules)
		if err != nil {
			t.Fatal(err)
		}
		return consulexec.WithToken(token)
	}
	run := func(t *testing.T, rules string, more ...consulexec.Option) *consulexec.Result {
		t.Helper()
		// Silence has to last so long that no node is just slow.
		given := options{token(t, rules), consulexec.WithAckTimeout(15 * time.Second), consulexec.WithHeartbeat(10 * time.Second)}
		_, result, _ := testutil.Execute(t, cluster.Client("client-1"), "true", append(given, more...)...)
		return result
	}
	const (
		all      = policy + allNodes + services
		oneNode  = `node "client-1" { policy = "read" } `
		web      = `service "web" { policy = "read" } `
		one, two = "client-1: exit 0", "client-1: exit 0, server-1: exit 0"
		three    = "client-1: exit 0, client-2: no response, server-1: exit 0"
		skipped  = "client-1: skipped, client-2: skipped, server-1: skipped"
		unknown  = "can't tell which nodes may have run the command"
	)
	without := func(rule string) string { return strings.Replace(all, "\n"+rule, "\n#", 1) }
	id := func(name string) options { return options{consulexec.WithID(name, time.Hour)} }
	filter, named := consulexec.WithFilter(`Node == "client-1" or Node == "server-1"`), consulexec.WithNodes("client-1")
	byName, byID := consulexec.WithService("web"), consulexec.WithServiceIDRegexp("web")
	type trial struct {
		rules       string
		options     options
		states, err string
		denied      bool
	}
	// This token sees the server, so only a Consul that says so shows that it
	// does not see all. No node runs the command that it does not see.
	part := trial{policy + oneNode + `node "server-1" { policy = "read" }`, options{consulexec.WithFilter(`Node != "server-1"`)}, one, "", false}
	hidden := "server-1 acknowledged the job, and was not selected"
	if saysFiltered(t, cluster) {
		hidden = unknown
		part.states, part.err, part.denied = "", "node:read", true
	}
	for name, test := range map[string]trial{
		"enough":          {strings.Replace(policy, `session_prefix ""`, `session "client-1"`, 1) + allNodes, nil, three, "client-2: no response", false},
		"a service's ID":  {all, options{byID, consulexec.WithTagRegexp("v1")}, one, "", false},
		"a filter":        {policy + allNodes, options{filter}, two, "", false},
		"a service":       {policy + allNodes + web, options{byName, filter}, one, "", false},
		"no such service": {all, options{consulexec.WithService("nope")}, "", "no matching node", false},

		"no catalog":     {policy, nil, two, unknown, false},
		"no nodes":       {policy + services, nil, two, unknown, false},
		"some nodes":     {policy + oneNode + services, nil, two, hidden, false},
		"their services": {policy + oneNode + web, options{byID}, one, unknown, false},

		"a filter, no nodes":       {policy, options{filter, named}, "", "node:read", true},
		"a filter, some nodes":     {policy + oneNode, options{filter}, "", "node:read", true},
		"a filter, the server too": part,
		"a service, some nodes":    {policy + oneNode + services, options{byName}, "", "node:read", true},
		"no service":               {policy + allNodes, options{byName}, "", "service:read", true},
		"another service":          {policy + allNodes + `service "api" { policy = "read" }`, options{byName, named}, "", "service:read", true},

		"no session":        {without("session"), nil, "", "session:write on the agent's node", true},
		"no session, an ID": {without("session"), id("session"), "", "session:write on the agent's node", true},
		"no keys":           {without("key"), nil, "", "key:write on _rexec/", true},
		"no keys, an ID":    {without("key"), id("key"), "", "key:write on _rexec/", true},
		"no event":          {without("event"), nil, skipped, `event:write on "_rexec"`, true},
		"no event, an ID":   {without("event"), id("event"), skipped, `event:write on "_rexec"`, true},
		"no such token":     {all, options{consulexec.WithToken("11111111-2222-3333-4444-555555555555")}, "", "ACL not found", true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			result := run(t, test.rules, test.options...)
			checkOutcome(t, result, test.states, test.err)
			if errors.Is(result.Err(), consulexec.ErrPermissionDenied) != test.denied || test.denied && result.Submitted {
				t.Errorf("submitted %v, error %v", result.Submitted, result.Err())
			}
		})
	}
	t.Run("much output", func(t *testing.T) {
		t.Parallel()
		checkOutcome(t, printMuch(t, cluster.Client("client-1"), "client-1", named, token(t, all)), one, "")
	})
	t.Run("stop without the keys", func(t *testing.T) {
		t.Parallel()
		checkOutcome(t, run(t, all, append(id("secret"), named)...), one, "")
		_, err := consulexec.Stop(t.Context(), "secret", consulexec.WithClient(cluster.Client("client-1")), token(t, without("key")))
		if !errors.Is(err, consulexec.ErrPermissionDenied) {
			t.Errorf("error %v", err)
		}
	})
}

// saysFiltered reports whether answers of this Consul say that they were
// filtered by ACLs. They do from 1.11 on.
func saysFiltered(t *testing.T, cluster *devcluster.Cluster) bool {
	self, err := cluster.Client("server-1").Agent().Self()
	if err != nil {
		t.Fatal(err)
	}
	version := self["Config"]["Version"].(string)
	return !strings.HasPrefix(version, "1.8.") && !strings.HasPrefix(version, "1.9.") && !strings.HasPrefix(version, "1.10.")
}
