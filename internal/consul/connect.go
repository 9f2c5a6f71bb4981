package consul

import (
	"fmt"
	"net"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync"

	"github.com/hashicorp/consul/api"
)

// A Connection is an API client, which is either the caller's or made from the
// environment. Runs with the same API client share a [Pool].
type Connection struct {
	Client *api.Client

	httpClient *http.Client // that of Client; nil if Client is the caller's
}

// cached is the connection that Connect has last made from the environment.
var cached struct {
	mu          sync.Mutex // guards the fields below
	fingerprint string     // of the environment from which it was made
	connection  *Connection
	tokenFile   *tokenFile // the one that the environment has last named, or nil
}

// Connect returns a connection for the given client. If that is nil, the connection is
// configured by the environment variables of Consul's tools, and Connect returns the
// same one for as long as they stay the same. Connect makes no request.
func Connect(given *api.Client) (*Connection, error) {
	if given != nil {
		return &Connection{Client: given}, nil
	}

	cached.mu.Lock()
	defer cached.mu.Unlock()

	// The fingerprint is taken before the settings are read. If they change in
	// between, the next call notices it.
	fingerprint := environmentFingerprint()
	if cached.connection != nil && cached.fingerprint == fingerprint {
		return cached.connection, nil
	}

	file, err := tokenFileFromEnvironment(cached.tokenFile)
	if err != nil {
		return nil, err
	}
	cached.tokenFile = file

	connection, err := connectFromEnvironment(file)
	if err != nil {
		return nil, err
	}
	cached.fingerprint = fingerprint
	cached.connection = connection
	return connection, nil
}

// Refresh returns a new connection if c was made from the environment and that has
// changed, as it does when a certificate is renewed. Otherwise, or if the new settings
// are invalid, it returns c.
func (c *Connection) Refresh() *Connection {
	if c.httpClient == nil {
		return c
	}

	current, err := Connect(nil)
	if err != nil {
		return c
	}
	return current
}

// tokenFileFromEnvironment returns the token file that the environment names, or nil. It
// keeps the previous one if the path is the same, because that may be a pipe, or empty by now.
func tokenFileFromEnvironment(previous *tokenFile) (*tokenFile, error) {
	path := os.Getenv(api.HTTPTokenFileEnvName)
	if path == "" {
		return nil, nil
	}
	if previous != nil && previous.path == path {
		return previous, nil
	}
	return loadTokenFile(path)
}

// connectFromEnvironment makes a new API client from the environment. Unless file is nil,
// each request has its current token.
func connectFromEnvironment(file *tokenFile) (*Connection, error) {
	config := api.DefaultConfig()
	if err := checkEnvironment(config.Address); err != nil {
		return nil, err
	}
	config.Address = strings.TrimRight(config.Address, "/")
	configureTransport(config.Transport)
	if file != nil {
		config.Token = tokenPlaceholder // this also keeps NewClient from reading the file
	}

	client, err := api.NewClient(config)
	if err != nil {
		return nil, fmt.Errorf("make a client for Consul at %s: %w", config.Address, err)
	}

	// NewClient has only now set config.HttpClient, which it shares with the client.
	config.HttpClient.CheckRedirect = refuseRedirect
	if file != nil {
		config.HttpClient.Transport = &tokenTransport{
			base:     config.HttpClient.Transport,
			file:     file,
			fallback: os.Getenv(api.HTTPTokenEnvName),
		}
	}
	return &Connection{Client: client, httpClient: config.HttpClient}, nil
}

// checkEnvironment returns an error for settings with which no run can work.
func checkEnvironment(address string) error {
	for _, name := range []string{api.HTTPNamespaceEnvName, api.HTTPPartitionEnvName} {
		value := os.Getenv(name)
		if value != "" && value != "default" {
			return fmt.Errorf("%s=%s: agents look for jobs only in \"default\"", name, value)
		}
	}

	// This error must not quote the address, as later ones do.
	if strings.Contains(address, "@") && !strings.HasPrefix(address, "unix://") {
		return fmt.Errorf("%s: has a user or a password, which belong in %s",
			api.HTTPAddrEnvName, api.HTTPAuthEnvName)
	}
	return nil
}

// configureTransport adapts the API's default transport to the needs of runs.
func configureTransport(transport *http.Transport) {
	// The agent is on this machine or near it. Compression takes CPU on both sides
	// and saves bytes that cost little there.
	transport.DisableCompression = true

	transport.MaxIdleConnsPerHost = maxBlocking + maxInFlight + maxRenewals

	// The timeout is for all addresses of a name together. If the first is dead, there
	// has to be time for the next.
	dialer := &net.Dialer{Timeout: StartRetryTime}
	transport.DialContext = dialer.DialContext

	// Over HTTP/2, all requests would keep using a connection that a firewall has
	// forgotten.
	transport.ForceAttemptHTTP2 = false
}

// refuseRedirect is the redirect policy of the library's own client. Consul does not
// redirect, and following a redirect would send the token to another host.
func refuseRedirect(next *http.Request, _ []*http.Request) error {
	return api.StatusError{
		Code: next.Response.StatusCode,
		Body: fmt.Sprintf("it redirects to %s://%s: if you trust that, set %s to it",
			next.URL.Scheme, next.URL.Host, api.HTTPAddrEnvName),
	}
}

// environmentFingerprint returns a text that changes with the environment variables of
// Consul's tools, and with the files that they name. A new token in the token file does
// not count, because it needs no new connection.
func environmentFingerprint() string {
	var settings []string
	for _, variable := range os.Environ() {
		name, value, _ := strings.Cut(variable, "=")
		if !strings.HasPrefix(name, "CONSUL_") {
			continue
		}

		if file, err := os.Stat(value); err == nil && name != api.HTTPTokenFileEnvName {
			variable += fmt.Sprint(" ", file.ModTime(), file.Size())
		}
		settings = append(settings, variable)
	}

	slices.Sort(settings)
	return strings.Join(settings, "\n")
}
