// Package connect creates the client for Consul's HTTP API. It makes sure that passwords
// stay out of error messages, and that token and job reach only the host that the user
// has named.
package connect

import (
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"os"
	"strings"
	"time"

	"github.com/hashicorp/consul/api"
)

// maxRedirects is the limit of net/http, which a custom redirect policy has to repeat.
const maxRedirects = 10

// dialTimeout is how long the library tries to reach Consul at the start of a run. The addresses of a
// name share it, so that the next one gets its turn in time if the first is dead.
const dialTimeout = 5 * time.Second

var defaultPorts = map[string]string{"http": "80", "https": "443"}

// NewClient returns a client with these settings, which it modifies. It does not use
// the network.
func NewClient(settings *api.Config) (*api.Client, error) {
	if err := checkEnvironment(); err != nil {
		return nil, err
	}

	isSocket := strings.HasPrefix(settings.Address, "unix://")
	if strings.Contains(settings.Address, "@") && !isSocket {
		return nil, fmt.Errorf(
			"the address of Consul has a user or a password: set %s=USER:PASSWORD instead",
			api.HTTPAuthEnvName)
	}
	settings.Address = strings.TrimRight(settings.Address, "/")

	// A firewall may silently drop a connection, and HTTP/2 sends all requests on one.
	settings.Transport.ForceAttemptHTTP2 = false

	dialer := &net.Dialer{Timeout: dialTimeout}
	settings.Transport.DialContext = dialer.DialContext

	// This comes first, because api.NewClient stores the file's token in settings.Token.
	isTokenFromFile := usesTokenFile(settings)

	client, err := api.NewClient(settings)
	if err != nil {
		return nil, fmt.Errorf("invalid connection flags or CONSUL_* variables: %w", err)
	}

	// api.NewClient has set HttpClient, and the client shares it.
	settings.HttpClient.CheckRedirect = checkRedirect
	if isTokenFromFile {
		settings.HttpClient.Transport = &tokenTransport{
			base: settings.HttpClient.Transport,
			path: settings.TokenFile,
			last: settings.Token,
		}
	}
	return client, nil
}

// checkEnvironment refuses a namespace or partition in which no agent would find the job. The library
// does the same, but only for its default client.
func checkEnvironment() error {
	for _, name := range []string{api.HTTPNamespaceEnvName, api.HTTPPartitionEnvName} {
		value := os.Getenv(name)
		if value != "" && value != "default" {
			return fmt.Errorf("%s=%s: agents look for jobs only in \"default\": unset the variable",
				name, value)
		}
	}
	return nil
}

// checkRedirect allows only redirects within the origin of the first request.
func checkRedirect(request *http.Request, via []*http.Request) error {
	target := origin(request.URL)

	// strings.ToLower would treat İ as i, which net/http does not.
	if !strings.EqualFold(target, origin(via[0].URL)) {
		// The library treats a StatusError as Consul's answer, and does not retry.
		return api.StatusError{
			Code: request.Response.StatusCode,
			Body: fmt.Sprintf("it redirects to %s: if you trust that, set -http-addr to it", target),
		}
	}

	if len(via) == maxRedirects {
		return errors.New("too many redirects")
	}
	return nil
}

// origin returns the scheme, host and port of an address.
func origin(address *url.URL) string {
	port := address.Port()
	if port == "" {
		port = defaultPorts[address.Scheme]
	}
	return address.Scheme + "://" + net.JoinHostPort(address.Hostname(), port)
}
