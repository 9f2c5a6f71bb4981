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

	"github.com/consulexec/consulexec/internal/testsupport/devcluster"
)

// agentTimeout is how long a test waits for a real agent on a busy machine.
const agentTimeout = 2 * time.Minute

// An apiTester sends requests to the HTTP API of exectest or of a real agent, and
// checks the responses. Both are written as one line of text.
//
// A request is "METHOD path#fields body". The path follows /v1/. The fields and the
// body are optional.
//
// A response is the status, unless that is 200, followed by the body. If the request
// names fields, they replace the body: see selectFields. If it names a header, which
// begins with "X-", the response is only the value of that header.
//
// In both, $name stands for a value that save has stored.
type apiTester struct {
	t     *testing.T
	url   string
	token string // for a real agent
	saved map[string]string

	// isOtherVersion is true for a real agent whose version is not the one that
	// exectest follows.
	isOtherVersion bool
}

func newAPITester(t *testing.T, url string) apiTester {
	return apiTester{t: t, url: url, saved: make(map[string]string)}
}

// newAgentTester returns an apiTester for the real agent of a node.
func newAgentTester(t *testing.T, agents *devcluster.Cluster, node string) apiTester {
	c := newAPITester(t, "http://"+agents.Address(node))
	c.token = agents.ManagementToken()
	return c
}

// run runs a subtest, which shares the saved values.
func (c apiTester) run(name string, test func(apiTester)) {
	c.t.Run(name, func(t *testing.T) {
		sub := c
		sub.t = t
		test(sub)
	})
}

// save sends a request and stores the response as $name.
func (c apiTester) save(name, request string) {
	c.saved[name] = c.send(request)
}

// expect sends a request and checks the response. In want, "…" matches any text.
// Another version of Consul may instead give one of the responses in wantOfOlder.
func (c apiTester) expect(request, want string, wantOfOlder ...string) {
	c.t.Helper()
	got := c.send(request)

	matches := func(want string) bool {
		pattern := strings.ReplaceAll(regexp.QuoteMeta(c.expand(want)), "…", ".*")
		return regexp.MustCompile("(?s)^" + pattern + "$").MatchString(got)
	}
	if matches(want) {
		return
	}
	if c.isOtherVersion && slices.ContainsFunc(wantOfOlder, matches) {
		return
	}
	c.t.Errorf("%.200s\n got %.500s\nwant %s", request, got, c.expand(want))
}

// waitFor repeats a request until the response is want.
func (c apiTester) waitFor(request, want string) {
	c.t.Helper()
	deadline := time.Now().Add(agentTimeout)

	for {
		got := c.send(request)
		if got == want {
			return
		}
		if time.Now().After(deadline) {
			c.t.Fatalf("%s\n got %s after %v\nwant %s", request, got, agentTimeout, want)
		}
		time.Sleep(20 * time.Millisecond)
	}
}

// send sends a request and returns the response, or the text of an error.
func (c apiTester) send(request string) string {
	method, rest, _ := strings.Cut(c.expand(request), " ")
	path, body, _ := strings.Cut(rest, " ")
	r, err := http.NewRequest(method, c.url+"/v1/"+path, strings.NewReader(body))
	if err != nil {
		return err.Error()
	}
	r.Header.Set("X-Consul-Token", c.token)

	client := &http.Client{Timeout: agentTimeout}
	response, err := client.Do(r)
	if err != nil {
		return err.Error()
	}
	defer response.Body.Close()
	return formatResponse(response, r.URL.Fragment)
}

// expand replaces each $name with its saved value.
func (c apiTester) expand(text string) string {
	return os.Expand(text, func(name string) string { return c.saved[name] })
}

// formatResponse returns a response in the form that apiTester describes.
func formatResponse(response *http.Response, fields string) string {
	body, err := io.ReadAll(response.Body)
	if err != nil {
		return err.Error()
	}
	if strings.HasPrefix(fields, "X-") {
		return response.Header.Get(fields)
	}

	text := string(body)
	var document any
	isJSON := json.Unmarshal(body, &document) == nil
	if fields != "" && isJSON {
		text = selectFields(document, fields)
	}

	if response.StatusCode != http.StatusOK {
		text = fmt.Sprintf("%d %s", response.StatusCode, text)
	}
	return strings.TrimSpace(text)
}

// selectFields returns fields of a JSON object, separated by spaces. "A.B,C" means the
// fields B and C of the field A. For a list, it returns the fields of each element,
// separated by semicolons.
func selectFields(document any, fields string) string {
	var parts []string

	switch document := document.(type) {
	case []any:
		for _, element := range document {
			parts = append(parts, selectFields(element, fields))
		}
		return strings.Join(parts, "; ")

	case map[string]any:
		if outer, inner, isNested := strings.Cut(fields, "."); isNested {
			return selectFields(document[outer], inner)
		}
		for field := range strings.SplitSeq(fields, ",") {
			if value := document[field]; value != nil {
				parts = append(parts, fmt.Sprint(value))
			}
		}
	}
	return strings.Join(parts, " ")
}
