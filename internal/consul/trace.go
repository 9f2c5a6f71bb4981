package consul

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"os"
	"strings"
	"sync/atomic"
	"time"
)

// A requestTrace is the way of one request to Consul.
type requestTrace struct {
	first, last atomic.Pointer[string] // host and port; they differ after a redirect
	connected   atomic.Bool
	reused      atomic.Pointer[time.Time] // when it got a connection that had served others, or nil
}

// trace returns a context that records the line of a request.
//
// A firewall may forget a connection, and then drops what it carries without a
// word. net/http closes a connection when a request on it times out, but those
// that were idle meanwhile may be dead too. So the request does not use them.
func (c *Client) trace(ctx context.Context, l *requestTrace) context.Context {
	return httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{
		WroteHeaderField: func(name string, _ []string) {
			if strings.EqualFold(name, "X-Consul-Token") {
				c.hasToken.Store(true)
			}
		},
		GetConn: func(address string) {
			l.last.Store(&address)
			l.first.CompareAndSwap(nil, &address)
		},
		GotConn: func(got httptrace.GotConnInfo) {
			now := time.Now()
			l.connected.Store(true)
			if l.reused.Store(nil); got.Reused {
				l.reused.Store(&now)
			}
			if doubted := c.Pool.doubted.Load(); got.WasIdle && doubted != nil && got.IdleTime >= now.Sub(*doubted) {
				// Only net/http may close it. Nothing was written yet, so it takes another one.
				_ = got.Conn.SetDeadline(time.Unix(1, 0))
			}
		},
	})
}

// advice says which setting to change, if that is why a request failed.
func (l *requestTrace) advice(err error) string {
	if l.first.Load() == nil {
		return ""
	}
	const set = "set CONSUL_HTTP_ADDR, or the address of WithClient's client, to "
	first, last, text := *l.first.Load(), *l.last.Load(), err.Error()
	if request := new(url.Error); first != last && errors.As(err, &request) && strings.HasPrefix(request.URL, "https:") {
		last = "https://" + last
	}
	switch {
	case l.proxy(err) != "":
		return "the request went to the proxy that " + l.proxy(err) + " names: add Consul's host to NO_PROXY"
	case first != last:
		return first + " redirects to " + last + ": " + set + "that"
	case wantsCertificate(err):
		return "Consul wants a client certificate that it trusts: set CONSUL_CLIENT_CERT and CONSUL_CLIENT_KEY"
	case errors.As(err, new(x509.UnknownAuthorityError)):
		return "set CONSUL_CACERT to the file of the CA that has signed Consul's certificate"
	case errors.As(err, new(x509.HostnameError)):
		return "set CONSUL_TLS_SERVER_NAME to a name that Consul's certificate has"
	case containsAny(text, "HTTP request to an HTTPS server", "HTTP request was sent to HTTPS port"): // the second is nginx's
		return "it wants https: " + set + "https://" + first
	case strings.Contains(text, "HTTP response to HTTPS client"):
		return "it wants http: " + set + "http://" + first
	case network(err).Op == "dial", !l.connected.Load() && errors.Is(err, errNoAnswer),
		// An agent's other ports, such as the one that `consul members` prints.
		isReset(err), errors.Is(err, io.EOF), containsAny(text, "malformed HTTP", "not look like a TLS handshake", "no application protocol"):
		if network(err).Net == "unix" {
			first = fmt.Sprint(network(err).Addr)
		}
		return "no Consul agent answers at " + first + ": " + set + "that of one, with its HTTP port (often 8500 or 8501)"
	case wantsPassword(err):
		return "a gateway in front of Consul wants a user and a password: set CONSUL_HTTP_AUTH"
	case isPage(err), HasStatus(err, http.StatusNotFound):
		return "what answers at " + first + " is not Consul's API: " + set + "that of an agent, without /ui/ or a slash at the end"
	}
	return ""
}

// proxy returns the variable that names the proxy to which a request went, or "" if
// there was none or Consul itself has answered.
func (l *requestTrace) proxy(err error) string {
	if IsPermanent(err) || says(err, unknownToken) || l.first.Load() == nil {
		return ""
	}
	for _, name := range []string{"HTTP_PROXY", "http_proxy", "HTTPS_PROXY", "https_proxy"} {
		parts := strings.Split(os.Getenv(name), "://") // scheme and port may be missing
		proxy, err := url.Parse("//" + parts[len(parts)-1])
		if err == nil && proxy.Host != "" && strings.HasPrefix(*l.first.Load()+":", proxy.Host+":") {
			return name
		}
	}
	return ""
}
