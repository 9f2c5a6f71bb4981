package consul

import (
	"cmp"
	"net/http"
	"regexp"
	"strings"

	"github.com/hashicorp/consul/api"
)

// localhostPattern matches the start of an address whose host is localhost, or
// localhost.localdomain, its alias on Red Hat systems. The two groups capture what precedes and
// what follows the host.
var localhostPattern = regexp.MustCompile(`^(https?://)?(?i:localhost(?:\.localdomain)?\.?)([:/]|$)`)

// pinLocalhost replaces the host localhost, which is the default of package api, with 127.0.0.1,
// where an agent listens. Given the name localhost, Go tries ::1 first, where any local user can
// listen and would receive the token. Even a fallback to ::1 would be unsafe, because that user
// could wait there until the agent restarts.
func pinLocalhost(config *api.Config) {
	// If the agent's certificate is verified, keep the name, because the certificate may not
	// contain the IP address. Verification does not rule out an impostor, though, because the
	// certificates that `consul tls cert create -cli` makes for users contain the name localhost
	// too. So the dialer in configureTransport still avoids ::1.
	if usesHTTPS(config) && !skipsVerification(config) {
		return
	}
	config.Address = replaceLocalhost(config.Address)
}

// replaceLocalhost returns address with its host changed to 127.0.0.1 if the host is localhost, and
// otherwise unchanged.
func replaceLocalhost(address string) string {
	return localhostPattern.ReplaceAllString(address, "${1}127.0.0.1${2}")
}

// usesHTTPS reports whether config selects HTTPS. As in package api, "http://" in the address does
// not override the Scheme.
func usesHTTPS(config *api.Config) bool {
	return config.Scheme == "https" || strings.HasPrefix(config.Address, "https://")
}

// skipsVerification reports whether the client accepts any certificate. As in newHTTPClient, the
// caller's own TLS setup takes precedence over config.TLSConfig. That setup can be inspected only
// if the transport is an *http.Transport.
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
