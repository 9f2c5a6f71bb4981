package integration

// These tests of the conformance suite are about which nodes get a job.
// conformance_test.go describes the cluster.

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

// A selectionCase is a run of a command that succeeds.
type selectionCase struct {
	name       string
	options    options
	wantStates string
	wantErrIs  error  // the sentinel of the run's error
	wantErr    string // or else a part of its text; empty for no error
}

// waitForSilentNode is the ack timeout of the cases that have to wait until it is over.
var waitForSilentNode = consulexec.WithAckTimeout(15 * time.Second)

// conformSelections checks which nodes get the job. The catalog and the agents have to
// agree on that.
func conformSelections(t *testing.T, client *api.Client) {
	cases := slices.Concat(regexpCases, nameAndFilterCases, serviceCases, participationCases,
		datacenterCases, withoutDiscoveryCases)
	for _, test := range cases {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()

			result, _ := runRecorded(t, client, "true", test.options...)

			checkStates(t, result, test.wantStates)
			if test.wantErrIs != nil {
				checkErrorIs(t, result.Err(), test.wantErrIs)
			} else {
				checkErrorText(t, result.Err(), test.wantErr)
			}
		})
	}
}

// regexpCases have the patterns that agents match themselves.
var regexpCases = []selectionCase{
	{
		name:       "a node pattern is not anchored",
		options:    options{consulexec.WithNodeRegexp("b-")},
		wantStates: respondingNodesSucceeded,
	},
	{
		name:       "a node pattern and a service ID must both match",
		options:    options{consulexec.WithNodeRegexp("1$"), consulexec.WithServiceIDRegexp("web")},
		wantStates: "web-1: exit 0",
	},
	{
		name:       "a tag that two nodes have",
		options:    options{consulexec.WithServiceIDRegexp("web"), consulexec.WithTagRegexp("v1")},
		wantStates: "web-1: exit 0, web-2: exit 0",
	},
	{
		name:       "a tag that one node has",
		options:    options{consulexec.WithServiceIDRegexp("."), consulexec.WithTagRegexp("^gre")},
		wantStates: "web-2: exit 0",
	},
	{
		name:      "a tag that no node has",
		options:   options{consulexec.WithServiceIDRegexp("pg"), consulexec.WithTagRegexp("^prim$")},
		wantErrIs: consulexec.ErrNoTargets,
	},
	{
		name:      "a service ID that only the catalog has",
		options:   options{consulexec.WithServiceIDRegexp("^consul$")},
		wantErrIs: consulexec.ErrNoTargets,
	},
	{
		name:    "a service name in place of an ID gets a hint",
		options: options{consulexec.WithServiceIDRegexp("^postgres$")},
		wantErr: "IDs, not names",
	},
	{
		name:      "a node pattern that matches nothing",
		options:   options{consulexec.WithNodeRegexp("^nobody$"), consulexec.WithMinNodes(1)},
		wantErrIs: consulexec.ErrNoTargets,
	},
}

var nameAndFilterCases = []selectionCase{
	{
		name:       "node names are not patterns",
		options:    options{consulexec.WithNodes("web-2", "web.1", "db-1")},
		wantStates: "db-1: exit 0, web-2: exit 0, web.1: down",
		wantErr:    "the catalog has no such agent",
	},
	{
		name: "node names and a tag must both match",
		options: options{
			consulexec.WithNodes("web-1", "web-2", "db-1"),
			consulexec.WithServiceIDRegexp("."),
			consulexec.WithTagRegexp("green"),
		},
		wantStates: "web-2: exit 0",
	},
	{
		name: "a filter and a tag must both match",
		options: options{
			consulexec.WithFilter(`"rack" in Meta`),
			consulexec.WithServiceIDRegexp("web"),
			consulexec.WithTagRegexp("blue"),
		},
		wantStates: "web-1: exit 0",
	},
	{
		name:    "an invalid filter fails with the reason",
		options: options{consulexec.WithFilter("Rack == b")},
		wantErr: `Selector "Rack" is not valid`,
	},
}

var serviceCases = []selectionCase{
	{
		name:       "a service includes its unhealthy instances",
		options:    options{consulexec.WithService("web")},
		wantStates: "web-1: exit 0, web-2: exit 0",
	},
	{
		name:       "a tag applies to the instances of a service",
		options:    options{consulexec.WithService("web"), consulexec.WithTagRegexp("^gre")},
		wantStates: "web-2: exit 0",
	},
	{
		name:      "a tag that no instance has selects no node",
		options:   options{consulexec.WithService("web"), consulexec.WithTagRegexp("grene")},
		wantErrIs: consulexec.ErrNoTargets,
	},
	{
		name:       "the service consul selects the servers, and clients that register it",
		options:    options{consulexec.WithService("consul")},
		wantStates: "db-1: exit 0, web-1: exit 0",
	},
	{
		name:       "a client with the service consul is no server",
		options:    options{consulexec.WithService("consul"), consulexec.WithoutServers()},
		wantStates: "db-1: exit 0",
	},
	{
		name:       "a client matches its own ID for the service consul",
		options:    options{consulexec.WithServiceIDRegexp("^ui$")},
		wantStates: "db-1: exit 0",
	},
	{
		name:      "a service ID is not a service name",
		options:   options{consulexec.WithService("pg")},
		wantErrIs: consulexec.ErrNoTargets,
	},
	{
		name:       "spellings of a service that differ in case are one service",
		options:    options{consulexec.WithService("Web")},
		wantStates: "web-1: exit 0, web-2: exit 0",
	},
	{
		name:      "a spelling that no instance has selects no node",
		options:   options{consulexec.WithService("WEB")},
		wantErrIs: consulexec.ErrNoTargets,
	},
	{
		name:      "a service name may need escaping",
		options:   options{consulexec.WithService("no/such name?")},
		wantErrIs: consulexec.ErrNoTargets,
	},
}

// participationCases are about which of the matching nodes run the command, and when.
var participationCases = []selectionCase{
	{
		name:       "a node with remote exec disabled does not respond",
		options:    options{consulexec.WithNodeRegexp("^(web|off)-1$"), waitForSilentNode},
		wantStates: "off-1: no response, web-1: exit 0",
		wantErr:    "no response from 1 of 2 nodes: off-1",
	},
	{
		name:       "WithoutServers leaves out the server",
		options:    options{respondingNodes, consulexec.WithoutServers()},
		wantStates: "db-1: exit 0, web-2: exit 0",
	},
	{
		name:      "fewer nodes than WithMinNodes are an error",
		options:   options{respondingNodes, consulexec.WithMinNodes(5)},
		wantErrIs: consulexec.ErrNoTargets,
	},
	{
		name: "batches with a gate reach all nodes",
		options: options{
			respondingNodes,
			consulexec.WithBatches("1", "100%"),
			consulexec.WithConcurrency(1),
			consulexec.WithGate(approveUnlessFailed),
		},
		wantStates: respondingNodesSucceeded,
	},
}

// approveUnlessFailed is a gate that approves a batch if the run has no error so far.
func approveUnlessFailed(_ context.Context, _ []string, soFar *consulexec.Result) error {
	return soFar.Err()
}

var datacenterCases = []selectionCase{
	{
		name:       "the local datacenter by name",
		options:    options{consulexec.WithDatacenter("dc1"), respondingNodes},
		wantStates: respondingNodesSucceeded,
	},
	{
		name:       "a remote datacenter",
		options:    options{consulexec.WithDatacenter("dc2")},
		wantStates: "far-1: exit 0, far-2: exit 0",
	},
	{
		name:       "a remote datacenter without its servers",
		options:    options{consulexec.WithDatacenter("dc2"), consulexec.WithoutServers()},
		wantStates: "far-2: exit 0",
	},
	{
		name:       "a filter in a remote datacenter",
		options:    options{consulexec.WithDatacenter("dc2"), consulexec.WithFilter(`Node != "far-1"`)},
		wantStates: "far-2: exit 0",
	},
	{
		name:    "an unknown datacenter is named in the error",
		options: options{consulexec.WithDatacenter("atlantis")},
		wantErr: `"atlantis"`,
	},
}

var withoutDiscoveryCases = []selectionCase{
	{
		name:       "without discovery the nodes that answer count",
		options:    options{consulexec.WithoutDiscovery(), respondingNodes, consulexec.WithMinNodes(3)},
		wantStates: respondingNodesSucceeded,
	},
	{
		name: "without discovery fewer answers than WithMinNodes are an error",
		options: options{
			consulexec.WithoutDiscovery(), respondingNodes, consulexec.WithMinNodes(5), waitForSilentNode,
		},
		wantStates: respondingNodesSucceeded,
		wantErr:    "3 exited, fewer than WithMinNodes(5)",
	},
	{
		name: "without discovery named nodes are still expected",
		options: options{
			consulexec.WithoutDiscovery(),
			consulexec.WithNodes("web-1", "nobody"),
			waitForSilentNode,
		},
		wantStates: "nobody: down, web-1: exit 0",
		wantErr:    "is down: nobody (",
	},
	{
		name:    "without discovery no answer is an error",
		options: options{consulexec.WithoutDiscovery(), consulexec.WithNodeRegexp("^nobody$")},
		wantErr: "no node has answered",
	},
}

// conformFilterExpressions checks which nodes Consul's filter language selects. The key
// "rack" of the metadata is "a" on web-1 and "b" on web-2. The other nodes do not have it.
func conformFilterExpressions(t *testing.T, client *api.Client) {
	const all = "db-1 off-1 web-1 web-2"
	tests := []struct {
		name   string
		filter string
		want   string
	}{
		{name: "equal", filter: `Node == "db-1"`, want: "db-1"},
		{name: "not equal", filter: `Node != "db-1"`, want: "off-1 web-1 web-2"},
		{name: "matches", filter: `Node matches "^web"`, want: "web-1 web-2"},
		{name: "contains", filter: `Node contains "b-1"`, want: "db-1 web-1"},

		{name: "and", filter: `Node matches "^web" and Node != "web-1"`, want: "web-2"},
		{name: "and before or", filter: `Node == "db-1" or Node == "x" and Node==web`, want: "db-1"},
		{name: "not", filter: `not (Node == "db-1" or Node == "off-1")`, want: "web-1 web-2"},

		{name: "unquoted value", filter: `Meta.rack == b`, want: "web-2"},
		{name: "key and not equal", filter: `rack in Meta and Meta.rack != "b"`, want: "web-1"},
		{name: "key in map", filter: `"rack" in Meta`, want: "web-1 web-2"},
		{name: "key not in map", filter: `rack not in Meta`, want: "db-1 off-1"},
		{name: "text in value", filter: `a in Meta.rack`, want: "web-1"},
		{name: "text not in value", filter: `rack in Meta and a not in Meta.rack`, want: "web-2"},
		{name: "key in brackets", filter: `Meta["zone-id"] == "z1"`, want: "web-1"},
		{name: "each node has metadata", filter: `Meta is not empty`, want: all},
		{name: "no node lacks metadata", filter: `Meta is empty`, want: ""},

		{name: "tagged address", filter: `TaggedAddresses.lan matches "^127"`, want: all},
		{name: "no node lacks tagged addresses", filter: `TaggedAddresses is empty`, want: ""},
		{name: "address and datacenter", filter: `Address matches "^127" and Datacenter == "dc1"`, want: all},
		{name: "node ID", filter: `ID != ""`, want: all},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			names, err := targetsOfFilter(t, client, test.filter)

			isAccepted := err == nil || errors.Is(err, consulexec.ErrNoTargets)
			if !isAccepted || isFilterRefused(err) {
				t.Errorf("%s fails with %q, want it to be accepted", test.filter, err)
			}
			if got := strings.Join(names, " "); got != test.want {
				t.Errorf("%s selects %q, want %q", test.filter, got, test.want)
			}
		})
	}
}

// conformMissingKeys checks that a positive comparison selects no node that lacks its key, and that a
// negative one is refused with advice that works. The nodes are those of conformFilterExpressions.
func conformMissingKeys(t *testing.T, client *api.Client) {
	const (
		all     = "db-1 off-1 web-1 web-2"
		notWeb1 = "db-1 off-1 web-2"
		notWeb2 = "db-1 off-1 web-1"
	)
	tests := []struct {
		filter       string
		wantOfConsul string
		want         string // of the filter, or of the advice that leaves nodes out
		wantIncluded string // of the advice that includes nodes; empty unless the filter is refused
	}{
		{filter: `Meta.rack matches "^b"`, wantOfConsul: notWeb1, want: "web-2"},
		{filter: "Meta[ `zone-id` ]\tmatches\nz", wantOfConsul: all, want: "web-1"},
		{filter: `Meta.rakc matches "^b"`, wantOfConsul: all},
		{filter: `TaggedAddresses.vpn matches "^10"`, wantOfConsul: all},
		{filter: `Meta.rack matches "x or not" or Node == "db-1"`, wantOfConsul: "db-1 off-1", want: "db-1"},
		{filter: `not (Meta.rack not matches "^b")`, wantOfConsul: "web-2", want: "web-2"},
		{filter: `not not Meta.rack matches b`, wantOfConsul: notWeb1, want: "web-2"},
		{filter: `not (Node == x or not Meta.rack matches b)`, wantOfConsul: notWeb1, want: "web-2"},
		{filter: `((((((Meta.rack matches b))))))`, wantOfConsul: notWeb1, want: "web-2"},

		{filter: `rack not in Meta or Meta.rack matches b`, wantOfConsul: notWeb1, want: notWeb1},
		{filter: `not (rack in Meta and Meta.rack matches b)`, wantOfConsul: notWeb2, want: notWeb2},
		{filter: `Node matches web and Meta.rack != b`, wantOfConsul: "web-1", want: "web-1"},

		{filter: `Meta.rack != b`, wantOfConsul: notWeb2, want: "web-1", wantIncluded: notWeb2},
		{filter: `Meta.rakc != b`, wantOfConsul: all, wantIncluded: all},
		{filter: `Meta.rack not matches b`, wantOfConsul: notWeb2, want: "web-1", wantIncluded: notWeb2},
		{filter: `b not in Meta.rack`, wantOfConsul: notWeb2, want: "web-1", wantIncluded: notWeb2},
		{filter: `Meta.rack not contains b`, wantOfConsul: notWeb2, want: "web-1", wantIncluded: notWeb2},
		{filter: `not (Meta.rack == b)`, wantOfConsul: notWeb2, want: "web-1", wantIncluded: notWeb2},
		{filter: `not Meta.rack matches b`, wantOfConsul: "web-1", want: "web-1", wantIncluded: notWeb2},
		{filter: `TaggedAddresses.vpn != ""`, wantOfConsul: all, wantIncluded: all},
		{
			filter:       `not (Node == "off-1" or Meta.rack == b)`,
			wantOfConsul: "db-1 web-1",
			want:         "web-1",
			wantIncluded: "db-1 web-1",
		},
		{filter: `Meta["zone-id"] != z and Node == "db-1"`, wantOfConsul: "db-1", wantIncluded: "db-1"},
	}

	check := func(filter, want string) {
		names, err := targetsOfFilter(t, client, filter)
		if err != nil && !errors.Is(err, consulexec.ErrNoTargets) {
			t.Errorf("%s fails with %q, want it to be accepted", filter, err)
		}
		if got := strings.Join(names, " "); got != want {
			t.Errorf("%s selects %q, want %q", filter, got, want)
		}
	}
	for _, test := range tests {
		listed, _, err := client.Catalog().Nodes(&api.QueryOptions{Filter: test.filter})
		checkErrorText(t, err, "")
		var ofConsul []string
		for _, node := range listed {
			ofConsul = append(ofConsul, node.Node)
		}
		if got := strings.Join(ofConsul, " "); got != test.wantOfConsul {
			t.Errorf("%s lists %q in Consul, want %q", test.filter, got, test.wantOfConsul)
		}

		if test.wantIncluded == "" {
			check(test.filter, test.want)
			continue
		}
		_, err = targetsOfFilter(t, client, test.filter)
		skipping, selecting := testutil.AdvisedFilters(t, err)
		check(skipping, test.want)
		check(selecting, test.wantIncluded)
	}
}

func conformInvalidFilterExpressions(t *testing.T, client *api.Client) {
	tests := []struct {
		name   string
		filter string
	}{
		{name: "unknown field", filter: `Nope == "db-1"`},
		{name: "map compared with a string", filter: `Meta == "db-1"`},
		{name: "key of a string", filter: `Node.x == "db-1"`},
		{name: "emptiness of a string", filter: `Node is empty`},
		{name: "field that filters can't use", filter: `CreateIndex == 1`},
		{name: "invalid regular expression", filter: `Node matches "("`},
		{name: "unknown collection", filter: `Node in Nodes`},
		{name: "unquoted hyphen", filter: `Node == web-1`},
		{name: "unquoted address", filter: `Address == 127.0.0.1`},
		{name: "unclosed parenthesis", filter: `(Node == "db-1"`},
		{name: "operator of another language", filter: `Node == "a" && Node == "b"`},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			names, err := targetsOfFilter(t, client, test.filter)

			if !isFilterRefused(err) {
				t.Errorf("%s selects %q with the error %v, want an OptionError for WithFilter",
					test.filter, names, err)
			}
		})
	}
}

// targetsOfFilter returns what Exec.Targets returns for a run with the filter.
func targetsOfFilter(t *testing.T, client *api.Client, filter string) ([]string, error) {
	t.Helper()
	e, err := consulexec.New("true", consulexec.WithClient(client), consulexec.WithFilter(filter))
	if err != nil {
		t.Fatal(err)
	}
	alive, down, err := e.Targets(t.Context())
	if down != nil {
		t.Errorf("%s selects nodes that are down: %v", filter, down)
	}
	return alive, err
}

// isFilterRefused reports whether err blames the argument of WithFilter.
func isFilterRefused(err error) bool {
	var optionErr *consulexec.OptionError
	return errors.As(err, &optionErr) && optionErr.Option == "WithFilter"
}

// conformLongestNodeRegexp checks that New accepts a node pattern if gossip can carry the
// event with it. An event grows by up to four bytes as a cluster ages, which New allows
// for.
func conformLongestNodeRegexp(t *testing.T, client *api.Client) {
	limit := longestAcceptedNodeRegexp()
	if limit < 300 {
		t.Fatalf("New accepts node patterns of up to %d bytes, want at least 300", limit)
	}

	result, err := runRecorded(t, client, "true", web2RegexpOfLength(limit-2))
	checkFinished(t, err)
	checkStates(t, result, "web-2: exit 0")

	// This is the event that a run would fire if New accepted one more byte.
	path := "/v1/event/fire/_rexec?node=" + strings.Repeat("x", limit+1)
	payload := json.RawMessage(fmt.Sprintf(`{"Prefix":"_rexec","Session":"%036d"}`, 0))
	if _, err := client.Raw().Write(path, payload, nil, nil); err == nil {
		t.Errorf("Consul accepts a node pattern of %d bytes, want it refused as by New", limit+1)
	}
}

// longestAcceptedNodeRegexp returns the length of the longest node pattern that New
// accepts.
func longestAcceptedNodeRegexp() int {
	const tooLong = 400 // with the rest of the event, more than gossip's 512 bytes
	for length := tooLong; length > 0; length-- {
		if _, err := consulexec.New("x", web2RegexpOfLength(length)); err == nil {
			return length
		}
	}
	return 0
}

// web2RegexpOfLength selects web-2 with a pattern of so many bytes.
func web2RegexpOfLength(length int) consulexec.Option {
	const start, end = "^(web-2|", ")$"
	padding := strings.Repeat("x", length-len(start)-len(end))
	return consulexec.WithNodeRegexp(start + padding + end)
}
