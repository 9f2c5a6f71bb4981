package devcluster

import (
	"context"
	"crypto/rand"
	"encoding/base64"
	"errors"
	"fmt"
	"net"
	"slices"
	"syscall"

	"github.com/consulexec/consulexec/internal/testsupport/credentials"
)

var errOpenNeedsLong = errors.New("an open cluster needs the build tag long")

// protectionFormat has the settings that keep the machine's other users from running commands, as
// docs/production.md asks. Its argument is the gossip key. The TLS settings have their old names,
// which every version accepts.
const protectionFormat = `
acl {
  enabled        = true
  default_policy = "deny"
  down_policy    = "extend-cache"
  tokens { default = "" }
}

# Between its election and the creation of the management token, a new leader would give another
# such token to anyone who asks.
http_config { block_endpoints = ["/v1/acl/bootstrap"] }

# Consul checks the permission to fire an event only in its API, not in gossip.
encrypt                 = %q
encrypt_verify_incoming = true
encrypt_verify_outgoing = true

# A server's RPC port also speaks Raft, which needs no token.
verify_incoming_rpc    = true
verify_outgoing        = true
verify_server_hostname = true

enable_script_checks = false
`

// A protection holds the secrets that the agents of one cluster share. They reach an agent only in
// files, because every user can read its command line.
type protection struct {
	gossipKey   []byte
	certificate credentials.Certificate
}

func newProtection(nodes []Node) (*protection, error) {
	var datacenters []string
	for _, node := range nodes {
		if !slices.Contains(datacenters, node.Datacenter) {
			datacenters = append(datacenters, node.Datacenter)
		}
	}
	certificate, err := credentials.NewServerCertificate(datacenters)
	if err != nil {
		return nil, fmt.Errorf("create the agents' certificate: %w", err)
	}

	gossipKey := make([]byte, 32)
	rand.Read(gossipKey)
	return &protection{gossipKey: gossipKey, certificate: certificate}, nil
}

// settings returns the content of protectionFile.
func (p *protection) settings() string {
	return fmt.Sprintf(protectionFormat, base64.StdEncoding.EncodeToString(p.gossipKey))
}

// requestToLeave is the context key that marks the request by which an agent is ended. The agent
// already counts as ending then, but is still listening.
type requestToLeave struct{}

// dialAgent connects to the HTTP API of the agent at address. Until the agent has started, and after
// it has exited, another user could listen there and collect the management token. So dialAgent
// refuses the connection unless the same process held the port before and after it was made.
func (c *Cluster) dialAgent(ctx context.Context, network, address string) (net.Conn, error) {
	refused := &net.OpError{Op: "dial", Net: network, Err: syscall.ECONNREFUSED}

	i := slices.IndexFunc(c.agents, func(a *agent) bool { return a.httpAddr() == address })
	if i < 0 {
		return nil, refused
	}
	a := c.agents[i]
	p := a.currentProcess()
	holdsPort := func() bool {
		if p == nil || p.hasExited() || !a.hasStarted(p) {
			return false
		}
		// A process that is ending closes its ports some time before it exits.
		return !p.isEnding.Load() || ctx.Value(requestToLeave{}) != nil
	}

	if !holdsPort() {
		return nil, refused
	}

	conn, err := new(net.Dialer).DialContext(ctx, network, address)
	if err != nil {
		return nil, err
	}
	if !holdsPort() {
		conn.Close()
		return nil, refused
	}
	return conn, nil
}
