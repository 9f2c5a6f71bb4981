package integration

import (
	"encoding/json"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/internal/testsupport/devcluster"
	"github.com/consulexec/consulexec/internal/testsupport/testenv"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

// The rules from which the tokens of these tests are made.
const (
	writeSessions = `session_prefix "" { policy = "write" }` + "\n"
	writeKeys     = `key_prefix "_rexec/" { policy = "write" }` + "\n"
	writeEvent    = `event "_rexec" { policy = "write" }` + "\n"
	readNodes     = `node_prefix "" { policy = "read" }` + "\n"
	readServices  = `service_prefix "" { policy = "read" }` + "\n"

	writeClient1Sessions = `session "client-1" { policy = "write" }` + "\n"
	readClient1          = `node "client-1" { policy = "read" }` + "\n"
	readServer1          = `node "server-1" { policy = "read" }` + "\n"
	readWebService       = `service "web" { policy = "read" }` + "\n"
	readAPIService       = `service "api" { policy = "read" }` + "\n"

	// allWrites lets a run go through any agent, but shows it nothing of the catalog.
	allWrites = writeSessions + writeKeys + writeEvent
	allReads  = readNodes + readServices

	// agentRules are those that the production guide gives to agents.
	agentRules = writeKeys + `key_prefix "_rexec/ids/" { policy = "deny" }` + "\n"
)

// Outcomes that several cases share.
const (
	client1Succeeded          = "client-1: exit 0"
	client1AndServerSucceeded = "client-1: exit 0, server-1: exit 0"
)

// Selections that several cases share.
var (
	client1ByName            = consulexec.WithNodes("client-1")
	client1AndServerByFilter = consulexec.WithFilter(`Node == "client-1" or Node == "server-1"`)
	webByName                = consulexec.WithService("web")
	webByID                  = consulexec.WithServiceIDRegexp("web")
)

// An aclCase is a run through the agent of client-1, with a token of its own.
type aclCase struct {
	name    string
	rules   string // of the token
	options options

	wantStates string
	wantErr    string // a part of the run's error; empty for no error
	wantDenied bool   // the error is ErrPermissionDenied, and no event has gone out
}

// A run works with the permissions that the documentation asks for. If its token lacks one
// of them, the error says which.
//
// The cluster has three nodes: server-1; client-1, with the service "web"; and client-2,
// whose agent has a prefix of its own and so acknowledges no job under the default prefix.
func TestRunNeedsOnlyDocumentedPermissions(t *testing.T) {
	needsConsul(t)
	cluster := startCluster(t, devcluster.Config{
		Nodes: []devcluster.Node{
			{Name: "server-1", Server: true},
			{
				Name:        "client-1",
				AgentPolicy: agentRules,
				Services:    []devcluster.Service{{ID: "web-1", Name: "web", Tags: []string{"v1"}}},
			},
			{Name: "client-2", AgentPolicy: testutil.DocBlock(t, "SECURITY.md", ownPrefix)},
		},
	})

	cases := slices.Concat(
		sufficientTokenCases(),
		hiddenNodeCases(),
		hiddenSelectionCases(),
		missingWriteCases(),
	)
	if reportsACLFiltering(t) {
		cases = append(cases, reportedFilteringCases()...)
	} else {
		cases = append(cases, unreportedFilteringCases()...)
	}
	for _, test := range cases {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			test.run(t, cluster)
		})
	}

	t.Run("output is deleted while it is read", func(t *testing.T) {
		t.Parallel()
		token := withNewToken(t, cluster, allWrites+allReads)

		result := runWithLargeOutput(t, cluster.Client("client-1"), "client-1", client1ByName, token)

		checkStates(t, result, client1Succeeded)
		checkErrorText(t, result.Err(), "")
	})
	t.Run("a token that sees nothing gets current indexes", func(t *testing.T) {
		t.Parallel()
		testIndexesIgnoreACLs(t, cluster)
	})
	t.Run("Stop is denied without key:write", func(t *testing.T) {
		t.Parallel()
		testStopNeedsKeyWrite(t, cluster)
	})
	t.Run("only a prefix of its own hides a node's job", func(t *testing.T) {
		t.Parallel()
		testOwnPrefixHidesJob(t, cluster)
	})
	t.Run("the deny rule does not hide the names of keys", func(t *testing.T) {
		t.Parallel()
		testDenyRuleRevealsKeyNames(t, cluster)
	})
}

// run makes the run of the case, and checks its result.
func (c aclCase) run(t *testing.T, cluster *devcluster.Cluster) {
	common := options{
		withNewToken(t, cluster, c.rules),
		// These are so long that a silent node is not merely slow.
		consulexec.WithAckTimeout(15 * time.Second),
		consulexec.WithHeartbeat(10 * time.Second),
	}

	_, result, _ := testutil.Execute(t, cluster.Client("client-1"), "true", append(common, c.options...)...)

	checkStates(t, result, c.wantStates)
	checkErrorText(t, result.Err(), c.wantErr)
	if denied := errors.Is(result.Err(), consulexec.ErrPermissionDenied); denied != c.wantDenied {
		t.Errorf("errors.Is(%v, ErrPermissionDenied) is %t, want %t", result.Err(), denied, c.wantDenied)
	}
	if c.wantDenied && result.Submitted {
		t.Error("Submitted is true, want false for a run that was denied")
	}
}

// sufficientTokenCases have tokens with all that their options need.
func sufficientTokenCases() []aclCase {
	return []aclCase{
		{
			name:       "the minimal token is enough",
			rules:      writeClient1Sessions + writeKeys + writeEvent + readNodes,
			wantStates: "client-1: exit 0, client-2: no response, server-1: exit 0",
			wantErr:    "no response from 1 of 3 nodes: client-2",
		},
		{
			name:       "a service ID and a tag work with all permissions",
			rules:      allWrites + allReads,
			options:    options{webByID, consulexec.WithTagRegexp("v1")},
			wantStates: client1Succeeded,
		},
		{
			name:       "a filter needs no service:read",
			rules:      allWrites + readNodes,
			options:    options{client1AndServerByFilter},
			wantStates: client1AndServerSucceeded,
		},
		{
			name:       "a service name needs service:read on that service only",
			rules:      allWrites + readNodes + readWebService,
			options:    options{webByName, client1AndServerByFilter},
			wantStates: client1Succeeded,
		},
		{
			name:    "an unknown service is not mistaken for a hidden one",
			rules:   allWrites + allReads,
			options: options{consulexec.WithService("nope")},
			wantErr: "no matching node",
		},
	}
}

// hiddenNodeCases have tokens that hide nodes, and selections that agents match
// themselves. The command runs only if the call names its nodes, or does without discovery.
func hiddenNodeCases() []aclCase {
	return []aclCase{
		{
			name:       "nodes are unknown without the catalog",
			rules:      allWrites,
			wantErr:    "node:read",
			wantDenied: true,
		},
		{
			name:       "named nodes need no catalog",
			rules:      allWrites,
			options:    options{client1ByName},
			wantStates: client1Succeeded,
		},
		{
			name:       "a minimum of nodes without discovery needs no catalog",
			rules:      allWrites,
			options:    options{consulexec.WithoutDiscovery(), consulexec.WithMinNodes(2)},
			wantStates: client1AndServerSucceeded,
		},
		{
			name:       "nodes are unknown without node:read",
			rules:      allWrites + readServices,
			wantErr:    "node:read",
			wantDenied: true,
		},
		{
			name:       "nodes of a service ID are unknown if other nodes are hidden",
			rules:      allWrites + readClient1 + readWebService,
			options:    options{webByID},
			wantErr:    "node:read",
			wantDenied: true,
		},
	}
}

// hiddenSelectionCases have selections that only the catalog can resolve, and tokens that
// hide a part of it. No node runs the command.
func hiddenSelectionCases() []aclCase {
	return []aclCase{
		{
			name:       "a filter is denied if all nodes are hidden",
			rules:      allWrites,
			options:    options{client1AndServerByFilter, client1ByName},
			wantErr:    "node:read",
			wantDenied: true,
		},
		{
			name:       "a filter is denied if the server is hidden",
			rules:      allWrites + readClient1,
			options:    options{client1AndServerByFilter},
			wantErr:    "node:read",
			wantDenied: true,
		},
		{
			name:       "a service name is denied if the server is hidden",
			rules:      allWrites + readClient1 + readServices,
			options:    options{webByName},
			wantErr:    "node:read",
			wantDenied: true,
		},
		{
			name:       "a service name is denied without service:read",
			rules:      allWrites + readNodes,
			options:    options{webByName},
			wantErr:    "service:read",
			wantDenied: true,
		},
		{
			name:       "a service name is denied with service:read on another service",
			rules:      allWrites + readNodes + readAPIService,
			options:    options{webByName, client1ByName},
			wantErr:    "service:read",
			wantDenied: true,
		},
	}
}

// missingWriteCases have tokens that lack a write permission, or do not exist.
func missingWriteCases() []aclCase {
	const (
		noSessionWrite = writeKeys + writeEvent + allReads
		noKeyWrite     = writeSessions + writeEvent + allReads
		noEventWrite   = writeSessions + writeKeys + allReads
		allSkipped     = "client-1: skipped, client-2: skipped, server-1: skipped"
	)
	return []aclCase{
		{
			name:       "a run is denied without session:write",
			rules:      noSessionWrite,
			wantErr:    "session:write on the agent's node",
			wantDenied: true,
		},
		{
			name:       "an idempotent run is denied without session:write",
			rules:      noSessionWrite,
			options:    options{consulexec.WithID("session", time.Hour)},
			wantErr:    "session:write on the agent's node",
			wantDenied: true,
		},
		{
			name:       "a run is denied without key:write",
			rules:      noKeyWrite,
			wantErr:    "key:write on _rexec/",
			wantDenied: true,
		},
		{
			name:       "an idempotent run is denied without key:write",
			rules:      noKeyWrite,
			options:    options{consulexec.WithID("key", time.Hour)},
			wantErr:    "key:write on _rexec/",
			wantDenied: true,
		},
		{
			name:       "a run is denied without event:write",
			rules:      noEventWrite,
			wantStates: allSkipped,
			wantErr:    `event:write on "_rexec"`,
			wantDenied: true,
		},
		{
			name:       "an idempotent run is denied without event:write",
			rules:      noEventWrite,
			options:    options{consulexec.WithID("event", time.Hour)},
			wantStates: allSkipped,
			wantErr:    `event:write on "_rexec"`,
			wantDenied: true,
		},
		{
			name:       "an unknown token is denied",
			rules:      allWrites + allReads, // the option replaces this token
			options:    options{consulexec.WithToken("11111111-2222-3333-4444-555555555555")},
			wantErr:    "ACL not found",
			wantDenied: true,
		},
	}
}

// reportedFilteringCases are for a Consul that says when ACLs have filtered an answer.
func reportedFilteringCases() []aclCase {
	return []aclCase{
		{
			name:       "nodes are unknown if some are hidden",
			rules:      allWrites + readClient1 + readServices,
			wantErr:    "node:read",
			wantDenied: true,
		},
		{
			name:       "a filter is denied if only a client is hidden",
			rules:      allWrites + readClient1 + readServer1,
			options:    options{consulexec.WithFilter(`Node != "server-1"`)},
			wantErr:    "node:read",
			wantDenied: true,
		},
	}
}

// unreportedFilteringCases are the same runs on a Consul that does not say so.
func unreportedFilteringCases() []aclCase {
	return []aclCase{
		{
			name:       "a hidden node is noticed by its ack",
			rules:      allWrites + readClient1 + readServices,
			wantStates: client1AndServerSucceeded,
			wantErr:    "server-1 acknowledged the job, and was not selected",
		},
		{
			// The token sees the server, so nothing shows that it hides client-2.
			name:       "a filter selects only visible nodes if only a client is hidden",
			rules:      allWrites + readClient1 + readServer1,
			options:    options{consulexec.WithFilter(`Node != "server-1"`)},
			wantStates: client1Succeeded,
		},
	}
}

// testStopNeedsKeyWrite tries to stop an ID that was used with a more powerful token.
func testStopNeedsKeyWrite(t *testing.T, cluster *devcluster.Cluster) {
	testenv.RequireLinux(t)
	const id = "protected"
	firstCall := aclCase{
		rules:      allWrites + allReads,
		options:    options{consulexec.WithID(id, time.Hour), client1ByName},
		wantStates: client1Succeeded,
	}
	firstCall.run(t, cluster)

	_, err := consulexec.Stop(t.Context(), id,
		consulexec.WithClient(cluster.Client("client-1")),
		withNewToken(t, cluster, writeSessions+writeEvent+allReads))

	checkErrorIs(t, err, consulexec.ErrPermissionDenied)
}

// To a brief poll, a token that sees nothing looks like a healthy datacenter: it gets no error, and the
// same indexes as any other.
func testIndexesIgnoreACLs(t *testing.T, cluster *devcluster.Cluster) {
	blindToken, err := cluster.Token(allWrites)
	if err != nil {
		t.Fatal(err)
	}
	client := cluster.Client("client-1")

	queries := map[string]api.QueryOptions{
		"/v1/catalog/services":     {NodeMeta: map[string]string{"unused": "unused"}},
		"/v1/health/state/passing": {Filter: `ServiceID == ""`},
	}
	for path, query := range queries {
		read := func(token string) (body string, index uint64) {
			query.Token = token
			var raw json.RawMessage
			meta, err := client.Raw().Query(path, &raw, &query)
			if err != nil {
				t.Fatalf("read %s: %v", path, err)
			}
			return string(raw), meta.LastIndex
		}

		// The client's own token sees everything. An agent's first sync may come between the requests.
		_, before := read("")
		body, index := read(blindToken)
		_, after := read("")

		if body != "{}" && body != "[]" {
			t.Errorf("%s: got %s, want an empty answer", path, body)
		}
		if index < before || index > after {
			t.Errorf("%s: got the index %d, want one from %d to %d", path, index, before, after)
		}
	}
}

// withNewToken creates a token with the rules, and returns the option that uses it.
func withNewToken(t *testing.T, cluster *devcluster.Cluster, rules string) consulexec.Option {
	t.Helper()
	token, err := cluster.Token(rules)
	if err != nil {
		t.Fatal(err)
	}
	return consulexec.WithToken(token)
}

// reportsACLFiltering reports whether the tests' Consul says when ACLs have filtered an answer.
func reportsACLFiltering(t *testing.T) bool {
	t.Helper()
	return devcluster.VersionAtLeast(t, 1, 11)
}
