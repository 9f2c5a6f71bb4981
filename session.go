package consulexec

import (
	"context"
	"errors"
	"strings"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec/internal/caller"
	"github.com/consulexec/consulexec/internal/consul"
	"github.com/consulexec/consulexec/internal/logging"
	"github.com/consulexec/consulexec/internal/runsession"
)

// This file has the Consul session of a call: through which agent and with which token it is created,
// what it is named, and for how long a lost one is replaced. Package runsession carries that out.

// connectionOptions say how to reach Consul. Every function takes them.
var connectionOptions = []string{"WithClient", "WithToken", "WithDatacenter", "WithPrefix", "WithLogger"}

// WithClient sets the Consul client. The default client is configured by
// CONSUL_HTTP_ADDR, CONSUL_HTTP_TOKEN and the other environment variables of Consul's
// own tools. It reads CONSUL_HTTP_TOKEN_FILE for each request, so the token can be rotated
// during a run; a client from [api.NewClient] reads that file only once.
//
// Use one client for all runs of a program, so that together they stay within Consul's
// limits on connections and events. A new client for each run also leaves idle
// connections behind for 90 s.
//
// The client must use the default namespace and partition. Its HTTP client must not
// retry requests by itself, or nodes could run a plain command twice.
func WithClient(client *api.Client) Option {
	if client == nil {
		return callWithNil("WithClient").reject(errors.New("no client"))
	}
	return callWithoutValue("WithClient").accept(func(c *config) { c.client = client })
}

// WithToken sets the ACL token of this run. The default is the client's token. The token
// never appears in a log or an error.
func WithToken(token string) Option {
	if token == "" {
		return callWithValue("WithToken", "").reject(errEmpty)
	}

	call := callWithoutValue("WithToken")
	isNotVisibleASCII := func(r rune) bool { return r <= ' ' || r > '~' }
	if strings.ContainsFunc(token, isNotVisibleASCII) {
		return call.reject(errors.New("has a character that can't be in an HTTP header"))
	}
	return call.accept(func(c *config) { c.token = token })
}

// WithDatacenter runs the command in the datacenter dc. The default is the datacenter
// of the agent that the client talks to. All requests still go through that agent.
//
// With Consul 1.12 or later, the agent has to be a server to reach another datacenter.
// The token then needs service:read on "consul" and session:write on the servers of dc. If it
// is local to another datacenter, or its policies are not valid in dc, the error wraps
// [ErrPermissionDenied].
func WithDatacenter(dc string) Option {
	call := callWithValue("WithDatacenter", dc)
	if dc == "" {
		return call.reject(errEmpty)
	}
	return call.accept(func(c *config) { c.Datacenter = dc })
}

// WithRecovery lets the run continue while agents, or Consul itself, are unreachable for
// up to d. By default, a node may be lost if its agent restarts, or if a Consul server
// fails at the wrong moment. With this option, each node retains the output and the exit
// code for a while, and the run queries it for them. Callbacks still get every byte
// exactly once.
//
// A run that cannot reach Consul at its start still fails after 5 s, with [ErrUnavailable].
func WithRecovery(d time.Duration) Option {
	call := callWithValue("WithRecovery", d)
	if err := checkDuration(d); err != nil {
		return call.reject(err)
	}
	return call.accept(func(c *config) { c.Recovery = d })
}

// openSessions connects to Consul, and returns what creates, renews and replaces the sessions of the call
// with this UUID. It makes no request. The caller must call the function when it has finished.
func (c *config) openSessions(ctx context.Context, uuid string) (*runsession.Manager, func()) {
	client, disconnect := c.connect(ctx, "run", uuid)
	sessions := runsession.NewManager(ctx, runsession.Config{
		Client:     client,
		Connection: c.connection,
		Prefix:     c.Prefix,

		// By the name, a later call on this machine can tell that this one has crashed.
		Name: uuid + " by " + caller.Name(),

		// Even without WithRecovery, a session outlives an outage of this length.
		OutageLimit: max(c.Recovery, consul.SessionLifetime),
	})

	return sessions, func() {
		sessions.CancelTasks()
		disconnect()
	}
}

// connect returns a client whose log has these attributes, and passes ctx to the handler. The caller
// must call disconnect when it has finished.
func (c *config) connect(ctx context.Context, attrs ...any) (client *consul.Client, disconnect func()) {
	log := logging.WithContext(ctx, c.logger).With(attrs...)
	if c.ID != "" {
		log = log.With("id", c.ID)
	}

	client = &consul.Client{
		API:        c.client,
		Datacenter: c.Datacenter,
		Token:      c.token,
		Pool:       c.connection.Open(),
		Log:        log,
		Style:      c.Style,
	}

	// Read client.Pool only at the end: a run may switch to another pool after a gate.
	return client, func() { client.Pool.Release() }
}

// resolveClient finds the connection of the caller's client, or else of the client
// that the environment describes. It does not use the network.
func (c *config) resolveClient() error {
	connection, err := consul.Connect(c.client)
	if err != nil {
		return err
	}

	c.connection = connection
	c.client = connection.Client
	return nil
}
