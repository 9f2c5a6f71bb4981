package consul

import (
	"context"
	"crypto/tls"
	"sync"
	"time"

	"github.com/hashicorp/consul/api"
)

// pingTimeout is how long an agent may take to answer by itself. It leaves time to renew a session
// afterwards.
const pingTimeout = 5 * time.Second

// pingPath is where Consul's API has nothing, so the agent answers by itself, and needs no token for that.
const pingPath = "/v1/"

// pinged has a key for each *tls.Conn on which a ping is in flight.
var pinged sync.Map

// closeIfDead follows an attempt that had no answer by its deadline. net/http has closed its connection,
// unless a caller's client uses HTTP/2. All requests then stay on it, even if a firewall has forgotten it.
//
// The caller's other requests fail with the connection, and an [api.Lock] would count as lost. So slow
// servers are no reason to close it: the agent itself has to be silent.
func (c *Client) closeIfDead(ctx context.Context, attempt *requestTrace) {
	conn := attempt.http2Conn()
	if conn == nil {
		return
	}
	if _, isInFlight := pinged.LoadOrStore(conn, nil); isInFlight {
		return
	}

	// The ping may outlast the call, or a client whose calls all have short deadlines would never recover.
	go func() {
		defer pinged.Delete(conn)
		if c.isSilent(context.WithoutCancel(ctx), conn) {
			abort(conn)
		}
	}()
}

// isSilent pings the agent with a request that it refuses without asking a server. It reports whether that
// was sent on conn, and got no answer.
func (c *Client) isSilent(ctx context.Context, conn *tls.Conn) bool {
	ctx, cancel := context.WithTimeout(ctx, pingTimeout)
	defer cancel()

	// It takes several pings if the caller's client has a shorter timeout.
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

// http2Conn returns the attempt's connection if that uses HTTP/2, or else nil.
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
