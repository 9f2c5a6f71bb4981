package consulexec

import (
	"context"

	"github.com/consulexec/consulexec/internal/consul"
	"github.com/consulexec/consulexec/internal/logging"
	"github.com/consulexec/consulexec/internal/process"
	"github.com/consulexec/consulexec/internal/session"
)

// openSessions connects to Consul, and returns what creates, renews and replaces the sessions of the call
// with this UUID. It makes no request. The caller must call the function when it has finished.
func (c *config) openSessions(ctx context.Context, uuid string) (*session.Manager, func()) {
	client, disconnect := c.connect(ctx, "run", uuid)
	sessions := session.NewManager(ctx, session.Config{
		Client:     client,
		Connection: c.connection,
		Prefix:     c.Prefix,

		// By the name, a later call on this machine can tell that this one has crashed.
		Name: uuid + " by " + process.Name(),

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

// connectionOptions say how to reach Consul. Every function takes them.
var connectionOptions = []string{"WithClient", "WithToken", "WithDatacenter", "WithPrefix", "WithLogger"}
