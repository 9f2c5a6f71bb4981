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

// A Connection is a client for Consul. Runs with the same client share a Pool.
type Connection struct {
	Client *api.Client
	own    *http.Client // nil if the client is the caller's
}

// shared is the connection that Connect has made last.
var shared struct {
	mu          sync.Mutex // guards the fields below
	environment string     // for which it was made
	connection  *Connection
}

// Connect returns the connection of the caller's client. If that is nil, it has the
// settings of the environment. As long as these stay the same, so does the
// connection. Connect touches no network.
func Connect(given *api.Client) (*Connection, error) {
	if given != nil {
		return &Connection{Client: given}, nil
	}
	shared.mu.Lock()
	defer shared.mu.Unlock()
	now := environment()
	if shared.connection != nil && shared.environment == now {
		return shared.connection, nil
	}
	conf := api.DefaultConfig()
	for _, name := range []string{api.HTTPNamespaceEnvName, api.HTTPPartitionEnvName} {
		if value := os.Getenv(name); value != "" && value != "default" {
			return nil, fmt.Errorf("%s=%s: agents look for jobs in the default one only", name, value)
		}
	}
	if strings.Contains(conf.Address, "@") && !strings.HasPrefix(conf.Address, "unix://") {
		return nil, fmt.Errorf("%s: has a user or a password, which belong in %s", api.HTTPAddrEnvName, api.HTTPAuthEnvName)
	}
	conf.Address = strings.TrimRight(conf.Address, "/")
	transport := conf.Transport
	// The agent is on this machine or near. Compression takes CPU on both sides
	// and saves bytes that cost little there.
	transport.DisableCompression = true
	transport.MaxIdleConnsPerHost = maxHeld + maxInFlight + maxRenewals
	// The timeout is for all addresses of a name together. If the first is dead, there has
	// to be time for the next.
	transport.DialContext = (&net.Dialer{Timeout: StartRetryTime}).DialContext
	// Over HTTP/2, all requests would go on using a connection that a firewall has forgotten.
	transport.ForceAttemptHTTP2 = false
	client, err := api.NewClient(conf)
	if err != nil {
		return nil, fmt.Errorf("make a client for Consul at %s: %w", conf.Address, err)
	}
	// Consul does not redirect, and the token would go along.
	conf.HttpClient.CheckRedirect = func(to *http.Request, _ []*http.Request) error {
		return api.StatusError{Code: to.Response.StatusCode, Body: fmt.Sprintf("it redirects to %s://%s: if you trust that, set %s to it", to.URL.Scheme, to.URL.Host, api.HTTPAddrEnvName)}
	}
	shared.environment, shared.connection = now, &Connection{client, conf.HttpClient}
	return shared.connection, nil
}

// Refresh returns the connection, or a new one if it has the settings of the environment
// and these have changed.
func (c *Connection) Refresh() *Connection {
	if c.own == nil {
		return c
	}
	if renewed, err := Connect(nil); err == nil {
		return renewed
	}
	return c
}

// environment returns a text that changes with the variables of Consul's tools, and
// with the files that they name.
func environment() string {
	var settings []string
	for _, variable := range os.Environ() {
		name, value, _ := strings.Cut(variable, "=")
		if !strings.HasPrefix(name, "CONSUL_") {
			continue
		}
		if file, err := os.Stat(value); err == nil {
			variable += fmt.Sprint(" ", file.ModTime(), file.Size())
		}
		settings = append(settings, variable)
	}
	slices.Sort(settings)
	return strings.Join(settings, "\n")
}
