package exectest

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/consulexec/consulexec/test/devcluster"
)

// TestConformance sends the same requests to exectest and to a real agent. If
// only the agent passes a table, exectest is wrong.
func TestConformance(t *testing.T) {
	t.Run("exectest", func(t *testing.T) {
		srv := catalogServer()
		defer srv.Close()
		conform(t, consul{url: srv.URL}, func(node string) error { srv.Kill(node); return nil })
	})
	t.Run("consul", func(t *testing.T) {
		if testing.Short() {
			t.Skip("needs a real Consul, which -short leaves out")
		}
		agents := devcluster.Start(t, devcluster.Config{Nodes: []devcluster.Node{
			{Name: "web-1", Server: true, Services: []devcluster.Service{{Name: "web", Tags: []string{"v1"}}, {ID: "api-1", Name: "api"}}},
			{Name: "old", Services: []devcluster.Service{{Name: "web"}}},
		}})
		c := consul{T: t, url: "http://" + agents.Address("web-1")}
		c.other = c.ask("GET agent/self#Config.Version") != version
		c.says(`PUT catalog/register {"Node":"db","Address":"127.0.0.9","Service":{"Service":"postgres"}}`, "true")
		conform(t, c, agents.Kill)
	})
}

// catalogServer has the nodes that TestConformance gives to real agents.
func catalogServer() *Server {
	return NewServer(
		Node("web-1", WithService("web", "v1"), WithNamedService("api-1", "api")),
		Node("old", WithService("web")),
		Node("db", External(), WithService("postgres")),
	)
}

func conform(t *testing.T, c consul, kill func(node string) error) {
	run := func(name string, table func(consul)) {
		t.Run(name, func(t *testing.T) {
			c.T, c.values = t, make(map[string]string)
			table(c)
			c.says("DELETE kv/?recurse", "true")
		})
	}
	run("Keys", conformKeys)
	run("Sessions", conformSessions)
	run("Writes", conformWrites)
	run("Blocking", conformBlocking)
	run("Transactions", conformTransactions)
	run("Events", conformEvents)
	run("Catalog", func(c consul) { conformCatalog(c, kill) })
}

// A consul is the HTTP API of exectest or of a real agent.
type consul struct {
	*testing.T
	url    string
	other  bool              // its version is not the one that exectest follows
	values map[string]string // for $name in requests and answers
}

// let gives a name to an answer.
func (c consul) let(name, request string) { c.values[name] = c.ask(request) }

func (c consul) expand(text string) string {
	return os.Expand(text, func(name string) string { return c.values[name] })
}

// says checks an answer. In want, "…" stands for any text. Other versions of Consul
// may say one of the older texts instead.
func (c consul) says(request, want string, older ...string) {
	c.Helper()
	got := c.ask(request)
	is := func(want string) bool {
		return regexp.MustCompile("(?s)^" + strings.ReplaceAll(regexp.QuoteMeta(c.expand(want)), "…", ".*") + "$").MatchString(got)
	}
	if !is(want) && !(c.other && slices.ContainsFunc(older, is)) {
		c.Errorf("%.200s\n got %.500s\nwant %s", request, got, c.expand(want))
	}
}

// ask sends a request of the form "METHOD path#fields body". It returns the status
// unless that is 200, and then these fields of the answer, or all of its text. If
// the field is a header, it returns only that.
func (c consul) ask(request string) string {
	c.Helper()
	method, rest, _ := strings.Cut(c.expand(request), " ")
	path, body, _ := strings.Cut(rest, " ")
	r, err := http.NewRequest(method, c.url+"/v1/"+path, strings.NewReader(body))
	if err != nil {
		return err.Error()
	}
	answer, err := (&http.Client{Timeout: 2 * time.Minute}).Do(r)
	if err != nil {
		return err.Error()
	}
	defer answer.Body.Close()
	text, err := io.ReadAll(answer.Body)
	var document any
	switch fields := r.URL.Fragment; {
	case err != nil:
		return err.Error()
	case strings.HasPrefix(fields, "X-"):
		return answer.Header.Get(fields)
	case fields != "" && json.Unmarshal(text, &document) == nil:
		text = []byte(pick(document, fields))
	}
	return strings.TrimSpace(strings.TrimPrefix(fmt.Sprintf("%d %s", answer.StatusCode, text), "200"))
}

// pick returns fields of a document, or of each element of a list. "A.B,C" means
// the fields B and C of the field A.
func pick(document any, fields string) string {
	var parts []string
	switch document := document.(type) {
	case []any:
		for _, element := range document {
			parts = append(parts, pick(element, fields))
		}
		return strings.Join(parts, "; ")
	case map[string]any:
		if outer, inner, ok := strings.Cut(fields, "."); ok {
			return pick(document[outer], inner)
		}
		for field := range strings.SplitSeq(fields, ",") {
			if value := document[field]; value != nil {
				parts = append(parts, fmt.Sprint(value))
			}
		}
	}
	return strings.Join(parts, " ")
}
