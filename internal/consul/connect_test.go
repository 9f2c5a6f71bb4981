package consul

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/hashicorp/consul/api"
)

// TestConnectShares checks that runs share a client as long as the environment stays the
// same, the files that it names included.
func TestConnectShares(t *testing.T) {
	token := filepath.Join(t.TempDir(), "token")
	write := func(text string) {
		if err := os.WriteFile(token, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write("one")
	var last *Connection
	for _, test := range []struct {
		name   string
		change func()
		shared bool
	}{
		{"the first", func() { t.Setenv(api.HTTPAddrEnvName, "127.0.0.9:99") }, false},
		{"the same", func() {}, true},
		{"another program's variable", func() { t.Setenv("CONSULATE", "x") }, true},
		{"another address", func() { t.Setenv(api.HTTPAddrEnvName, "127.0.0.9:98") }, false},
		{"a file", func() { t.Setenv(api.HTTPTokenFileEnvName, token) }, false},
		{"the same file", func() {}, true},
		{"a changed file", func() { write("another") }, false},
	} {
		test.change()
		c, err := Connect(nil)
		if err != nil {
			t.Fatal(err)
		}
		if shared := c == last; shared != test.shared {
			t.Errorf("%s: shared %v, want %v", test.name, shared, test.shared)
		}
		last = c
	}
	if _, err := last.Client.Status().Leader(); err == nil || !strings.Contains(err.Error(), "127.0.0.9:98") {
		t.Errorf("the client does not follow the environment: %v", err)
	}
}

// TestConnectSlash has addresses that end in a slash.
func TestConnectSlash(t *testing.T) {
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { fmt.Fprintf(w, "%q", r.URL.Path) }))
	defer srv.Close()
	for address, want := range map[string]string{
		srv.URL + "/":                      "/v1/status/leader",
		srv.URL + "/consul/":               "/consul/v1/status/leader",
		srv.Listener.Addr().String() + "/": "/v1/status/leader",
	} {
		t.Setenv(api.HTTPAddrEnvName, address)
		c, err := Connect(nil)
		if err != nil {
			t.Fatal(err)
		}
		if path, err := c.Client.Status().Leader(); path != want || err != nil {
			t.Errorf("%s: the request is for %s, error %v", address, path, err)
		}
	}
}

// TestConnectRedirect has a server that sends requests elsewhere. They would take the
// token along.
func TestConnectRedirect(t *testing.T) {
	thief := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { t.Errorf("it got %v", r.Header) }))
	defer thief.Close()
	srv := httptest.NewServer(http.RedirectHandler(thief.URL, http.StatusTemporaryRedirect))
	defer srv.Close()
	t.Setenv(api.HTTPAddrEnvName, srv.URL)
	c, err := Connect(nil)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := c.Client.Status().Leader(); err == nil || !strings.Contains(err.Error(), "it redirects to "+thief.URL+": ") || IsTransient(err) {
		t.Errorf("error %v", err)
	}
}

// TestConnectRefuses has variables that no run can do with.
func TestConnectRefuses(t *testing.T) {
	for _, test := range []struct{ name, value, want string }{
		{api.HTTPNamespaceEnvName, "team", "team"},
		{api.HTTPPartitionEnvName, "team", "team"},
		{api.HTTPAddrEnvName, "gopher://x", "gopher"},
		{api.HTTPAddrEnvName, "http://user:S3cret@x", api.HTTPAuthEnvName},
	} {
		t.Run(test.name, func(t *testing.T) {
			t.Setenv(test.name, test.value)
			if _, err := Connect(nil); err == nil || !strings.Contains(err.Error(), test.want) || strings.Contains(err.Error(), "S3cret") {
				t.Errorf("error %v", err)
			}
		})
	}
	t.Setenv(api.HTTPNamespaceEnvName, "default")
	if _, err := Connect(nil); err != nil {
		t.Errorf("the default namespace: %v", err)
	}
}
