package main

import (
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"strings"

	"github.com/hashicorp/consul/api"
)

// connect returns a client for Consul. It uses no network. Its errors never have a password.
func connect(settings *api.Config) (*api.Client, error) {
	if strings.Contains(settings.Address, "@") && !strings.HasPrefix(settings.Address, "unix://") {
		return nil, fmt.Errorf("the address of Consul has a user or a password: set %s=USER:PASSWORD instead", api.HTTPAuthEnvName)
	}
	settings.Address = strings.TrimRight(settings.Address, "/")
	settings.Transport.ForceAttemptHTTP2 = false // a firewall may forget a connection, and HTTP/2 has only one
	client, err := api.NewClient(settings)
	if err != nil {
		return nil, fmt.Errorf("the settings for Consul, which are flags or variables such as CONSUL_HTTP_ADDR: %w", err)
	}
	settings.HttpClient.CheckRedirect = stay // NewClient has set HttpClient, and shares it
	return client, nil
}

// stay follows redirects only to the same host, since token and job go along.
func stay(request *http.Request, via []*http.Request) error {
	if to := origin(request.URL); !strings.EqualFold(to, origin(via[0].URL)) { // ToLower would take İ for i
		// With this type, the library takes it for Consul's answer, and does not try again.
		return api.StatusError{Code: request.Response.StatusCode, Body: fmt.Sprintf("it redirects to %s: if you trust that, set -http-addr to it", to)}
	}
	if len(via) == 10 {
		return errors.New("it redirects for ever")
	}
	return nil
}

// origin returns the scheme, host and port of an address.
func origin(address *url.URL) string {
	port := address.Port()
	if port == "" {
		port = map[string]string{"http": "80", "https": "443"}[address.Scheme]
	}
	return address.Scheme + "://" + net.JoinHostPort(address.Hostname(), port)
}
