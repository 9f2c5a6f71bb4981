package consul

import (
	"cmp"
	"net/http"
	"regexp"
	"strings"

	"github.com/hashicorp/consul/api"
)

// localhostPattern matches the start of an address whose host is localhost, or its alias on Red Hat's
// systems. The two groups have what precedes and what follows the host.
var localhostPattern = regexp.MustCompile(`^(https?://)?(?i:localhost(?:\.localdomain)?\.?)([:/]|$)`)

// pinLocalhost replaces localhost, the default of package api, by 127.0.0.1, where an agent listens. For the
// name, Go tries ::1 first, where any local user can listen and would get the token. There must be no
// fallback to ::1 either, because that user could wait there for a restart of the agent.
func pinLocalhost(config *api.Config) {
	// The handshake needs the name, because the agent's certificate may lack the address. But users'
	// certificates have that name too, so the dialer of configureTransport still avoids ::1.
	if usesHTTPS(config) && !skipsVerification(config) {
		return
	}
	config.Address = replaceLocalhost(config.Address)
}

// replaceLocalhost returns the address with the host 127.0.0.1, if its host is localhost.
func replaceLocalhost(address string) string {
	return localhostPattern.ReplaceAllString(address, "${1}127.0.0.1${2}")
}

// usesHTTPS follows package api, in which "http://" does not override the Scheme.
func usesHTTPS(config *api.Config) bool {
	return config.Scheme == "https" || strings.HasPrefix(config.Address, "https://")
}

// skipsVerification reports whether the client accepts any certificate. As in newHTTPClient, the caller's own
// setup of TLS has precedence. Only that of an *http.Transport can be inspected.
func skipsVerification(config *api.Config) bool {
	transport := config.Transport
	if config.HttpClient != nil {
		transport, _ = cmp.Or(config.HttpClient.Transport, http.DefaultTransport).(*http.Transport)
	}

	if transport != nil && transport.TLSClientConfig != nil {
		return transport.TLSClientConfig.InsecureSkipVerify
	}
	return config.TLSConfig.InsecureSkipVerify
}
