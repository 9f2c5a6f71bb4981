package integration

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/test/testutil"
)

// conformExpressions checks which nodes Consul's filter language selects.
func conformExpressions(t *testing.T, c cluster) {
	const refused = "refused"
	for expression, want := range map[string]string{
		`Node == "db-1"`:                                 "db-1",
		`Node != "db-1"`:                                 "off-1 web-1 web-2",
		`Node matches "^web"`:                            "web-1 web-2",
		`Node contains "b-1"`:                            "db-1 web-1",
		`Node matches "^web" and Node != "web-1"`:        "web-2",
		`Node == "db-1" or Node == "x" and Node==web`:    "db-1",
		`not (Node == "db-1" or Node == "off-1")`:        "web-1 web-2",
		`Meta.rack == b`:                                 "web-2",
		`Meta.rack != "b"`:                               "db-1 off-1 web-1",
		`Meta.rack matches "^b"`:                         "db-1 off-1 web-2", // true without the key
		`Meta.rack not matches "^b"`:                     "db-1 off-1 web-1",
		`"rack" in Meta`:                                 "web-1 web-2",
		`rack not in Meta`:                               "db-1 off-1",
		`a in Meta.rack`:                                 "web-1",
		`a not in Meta.rack`:                             "db-1 off-1 web-2",
		`Meta["zone-id"] == "z1"`:                        "web-1",
		`Meta is not empty`:                              "db-1 off-1 web-1 web-2",
		`Meta is empty`:                                  "",
		`TaggedAddresses.lan matches "^127"`:             "db-1 off-1 web-1 web-2",
		`TaggedAddresses is empty`:                       "",
		`Address matches "^127" and Datacenter == "dc1"`: "db-1 off-1 web-1 web-2",
		`ID != ""`:                                       "db-1 off-1 web-1 web-2",

		`Nope == "db-1"`:             refused,
		`Meta == "db-1"`:             refused,
		`Node.x == "db-1"`:           refused,
		`Node is empty`:              refused,
		`CreateIndex == 1`:           refused,
		`Node matches "("`:           refused,
		`Node in Nodes`:              refused,
		`Node == web-1`:              refused,
		`Address == 127.0.0.1`:       refused,
		`(Node == "db-1"`:            refused,
		`Node == "a" && Node == "b"`: refused,
	} {
		e, err := consulexec.New("true", consulexec.WithClient(c.client), consulexec.WithFilter(expression))
		if err != nil {
			t.Fatal(err)
		}
		names, err := e.Targets(t.Context())
		got := strings.Join(names, " ")
		var bad *consulexec.OptionError
		switch {
		case errors.As(err, &bad) && bad.Option == "WithFilter":
			got = refused
		case err != nil && !errors.Is(err, consulexec.ErrNoTargets):
			t.Errorf("%s: %v", expression, err)
		}
		if got != want {
			t.Errorf("%s: %s, want %s; error %v", expression, got, want, err)
		}
	}
}

// conformLongFilter checks that New accepts a filter if gossip does. An event
// grows by up to four bytes as a cluster ages, so New allows for them.
func conformLongFilter(t *testing.T, c cluster) {
	long := func(length int) consulexec.Option {
		return consulexec.WithNodeRegexp("^(web-2|" + strings.Repeat("x", length-len("^(web-2|)$")) + ")$")
	}
	limit := 400
	for ; limit > 0; limit-- {
		if _, err := consulexec.New("x", long(limit)); err == nil {
			break
		}
	}
	if limit < 300 {
		t.Fatalf("New accepts filters of up to %d bytes, want at least 300", limit)
	}
	_, result, err := c.execute(t, "true", long(limit-2))
	if got, want := testutil.States(result), "web-2: exit 0"; err != nil || got != want {
		t.Errorf("filter of %d bytes: error %v, states %s", limit-2, err, got)
	}
	q := "?node=" + strings.Repeat("x", limit+1)
	body := fmt.Sprintf(`{"Prefix":"_rexec","Session":"%036d"}`, 0)
	if _, err := c.client.Raw().Write("/v1/event/fire/_rexec"+q, json.RawMessage(body), nil, nil); err == nil {
		t.Errorf("Consul accepts a filter of %d bytes, but New does not", limit+1)
	}
}

// conformSelections checks which nodes get the job. The catalog and the agents have to
// agree on that.
func conformSelections(t *testing.T, c cluster) {
	node, id, tag := consulexec.WithNodeRegexp, consulexec.WithServiceIDRegexp, consulexec.WithTagRegexp
	names, service, filter, dc := consulexec.WithNodes, consulexec.WithService, consulexec.WithFilter, consulexec.WithDatacenter
	blind, short := consulexec.WithoutDiscovery(), consulexec.WithAckTimeout(15*time.Second)
	gate := consulexec.WithGate(func(_ context.Context, _ []string, soFar *consulexec.Result) error { return soFar.Err() })
	const web1, web2, webs = "web-1: exit 0", "web-2: exit 0", "web-1: exit 0, web-2: exit 0"
	const three, nobody = "db-1: exit 0, " + webs, "no matching node"
	for name, test := range map[string]struct {
		options options
		states  string
		err     string // part of the error; none if empty
	}{
		"not anchored":        {options{node("b-")}, three, ""},
		"node and ID":         {options{node("1$"), id("web")}, web1, ""},
		"a tag of both":       {options{id("web"), tag("v1")}, webs, ""},
		"a tag of one":        {options{id("."), tag("^gre")}, web2, ""},
		"no such tag":         {options{id("pg"), tag("^prim$")}, "", nobody},
		"in the catalog only": {options{id("^consul$")}, "", nobody},
		"a name as an ID":     {options{id("^postgres$")}, "", "IDs, not names"},
		"no such node":        {options{node("^nobody$"), consulexec.WithMinNodes(1)}, "", nobody},

		"names":           {options{names("web-2", "web.1", "db-1")}, "db-1: exit 0, web-2: exit 0, web.1: no response", "the catalog has no such agent"},
		"names and a tag": {options{names("web-1", "web-2", "db-1"), id("."), tag("green")}, web2, ""},
		"a filter":        {options{filter(`"rack" in Meta`), id("web"), tag("blue")}, web1, ""},
		"a bad filter":    {options{filter("Rack == b")}, "", `Selector "Rack" is not valid`},

		"a service that is ill": {options{service("web")}, webs, ""},
		"the servers' service":  {options{service("consul")}, web1, ""},
		"an ID as a name":       {options{service("pg")}, "", nobody},
		"another case":          {options{service("WEB")}, "", nobody},
		"an odd name":           {options{service("no/such name?")}, "", nobody},

		"exec disabled":   {options{node("^(web|off)-1$"), short}, "off-1: no response, " + web1, "1 of 2 nodes failed: off-1: no response"},
		"without servers": {options{answering, consulexec.WithoutServers()}, "db-1: exit 0, " + web2, ""},
		"too few":         {options{answering, consulexec.WithMinNodes(5), short}, three, "3 exited, fewer than WithMinNodes(5)"},
		"in batches":      {options{answering, consulexec.WithBatches("1", "100%"), consulexec.WithConcurrency(1), gate}, three, ""},

		"its own datacenter":  {options{dc("dc1"), answering}, three, ""},
		"another datacenter":  {options{dc("dc2")}, "far-1: exit 0, far-2: exit 0", ""},
		"without its servers": {options{dc("dc2"), consulexec.WithoutServers()}, "far-2: exit 0", ""},
		"a filter there":      {options{dc("dc2"), filter(`Node != "far-1"`)}, "far-2: exit 0", ""},
		"no such datacenter":  {options{dc("atlantis")}, "", `"atlantis"`},

		"without the catalog": {options{blind, answering, consulexec.WithMinNodes(3)}, three, ""},
		"and with names":      {options{blind, names("web-1", "nobody"), short}, "nobody: no response, " + web1, "nobody: no response"},
		"and nobody answers":  {options{blind, node("^nobody$")}, "", "no node has answered"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			_, result, _ := c.execute(t, "true", test.options...)
			checkOutcome(t, result, test.states, test.err)
		})
	}
}
