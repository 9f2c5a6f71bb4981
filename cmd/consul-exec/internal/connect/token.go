package connect

import (
	"cmp"
	"net/http"
	"os"
	"strings"
	"sync"

	"github.com/hashicorp/consul/api"
)

// usesTokenFile reports whether api.NewClient will take the token from settings.TokenFile. Its order
// is -token-file, -token, CONSUL_HTTP_TOKEN_FILE, CONSUL_HTTP_TOKEN, and it takes a setting for a
// flag if that differs from its variable.
func usesTokenFile(settings *api.Config) bool {
	if settings.TokenFile == "" {
		return false
	}

	hasFileFlag := settings.TokenFile != os.Getenv(api.HTTPTokenFileEnvName)
	hasTokenFlag := settings.Token != os.Getenv(api.HTTPTokenEnvName)
	return hasFileFlag || !hasTokenFlag
}

// A tokenTransport gives each request the current token of a file, which may be rotated at any time.
// The library does the same, but only for its default client.
//
// It does not look at the request's host: checkRedirect keeps requests from going to another.
type tokenTransport struct {
	base http.RoundTripper
	path string

	mu   sync.Mutex // held during a read too, so that an older token cannot replace a newer one
	last string     // empty if there has never been a token
}

// RoundTrip implements [http.RoundTripper].
func (t *tokenTransport) RoundTrip(request *http.Request) (*http.Response, error) {
	if token := t.token(); token != "" {
		request = request.Clone(request.Context())
		request.Header.Set("X-Consul-Token", token)
	}
	return t.base.RoundTrip(request)
}

// token returns the file's current token, or the last one while the file is empty or unreadable.
func (t *tokenTransport) token() string {
	t.mu.Lock()
	defer t.mu.Unlock()

	// Reading a pipe again could block forever.
	info, err := os.Stat(t.path)
	if err != nil || !info.Mode().IsRegular() {
		return t.last
	}

	content, err := os.ReadFile(t.path)
	if err != nil {
		return t.last
	}
	t.last = cmp.Or(strings.TrimSpace(string(content)), t.last)
	return t.last
}
