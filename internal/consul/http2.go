package consul

import (
	"context"
	"crypto/tls"
	"sync"
	"time"

	"github.com/hashicorp/consul/api"
)

// pingTimeout is how long an agent may take to answer the ping of closeIfDead. It is short enough
// to leave time to renew a session afterwards.
const pingTimeout = 5 * time.Second

// pingPath is the path that a ping requests. A ping checks whether a connection to the agent is
// alive. Consul's API has no endpoint at this path, so the agent answers without asking a server,
// and without requiring a token.
const pingPath = "/v1/"

// pinged is the set of connections, each a *tls.Conn, on which a ping is in flight.
var pinged sync.Map

// closeIfDead is called after an attempt received no answer by its deadline. Normally net/http has
// already closed the attempt's connection. But if the caller supplied a client that uses HTTP/2,
// all requests keep using that connection, even if a firewall has forgotten it. In that case
// closeIfDead pings the agent in the background, and aborts the connection if there is no answer.
//
// Aborting the connection also fails the caller's other requests on it, and an [api.Lock] would
// count as lost. So a timeout alone, which may be due to slow servers, is not enough: the agent
// itself has to be silent.
func (c *Client) closeIfDead(ctx context.Context, attempt *requestTrace) {
	conn := attempt.http2Conn()
	if conn == nil {
		return
	}
	if _, isInFlight := pinged.LoadOrStore(conn, nil); isInFlight {
		return
	}

	// Let the ping outlast ctx. Otherwise a client whose calls all have short deadlines would never
	// finish a ping, and so would never recover.
	go func() {
		defer pinged.Delete(conn)
		if c.isSilent(context.WithoutCancel(ctx), conn) {
			abort(conn)
		}
	}()
}

// isSilent pings the agent with a request that the agent refuses without asking a server. It
// reports whether the ping was sent on conn and received no answer.
func (c *Client) isSilent(ctx context.Context, conn *tls.Conn) bool {
	ctx, cancel := context.WithTimeout(ctx, pingTimeout)
	defer cancel()

	// If the caller's client has a timeout shorter than pingTimeout, several pings are needed.
	for {
		var ping requestTrace
		query := new(api.QueryOptions).WithContext(c.withTrace(ctx, &ping))
		_, err := c.API.Raw().Query(pingPath, new(any), query)
		if ping.http2Conn() != conn {
			return false
		}
		if ctx.Err() == nil && !isTimeout(err) {
			return false // any answer will do
		}
		if !Sleep(ctx, minRetryDelay) {
			return true // pingTimeout has passed
		}
	}
}

// http2Conn returns the attempt's connection if it uses HTTP/2, and otherwise nil.
func (t *requestTrace) http2Conn() *tls.Conn {
	conn := t.conn.Load()
	if conn == nil {
		return nil
	}

	encrypted, ok := (*conn).(*tls.Conn)
	if !ok || encrypted.ConnectionState().NegotiatedProtocol != "h2" {
		return nil
	}
	return encrypted
}
