package consul

import (
	"context"
	"crypto/tls"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"
)

// newQuietServer returns an unstarted server that logs no errors and ends with the test.
func newQuietServer(t *testing.T, handler http.Handler) *httptest.Server {
	srv := httptest.NewUnstartedServer(handler)
	srv.Config.ErrorLog = log.New(io.Discard, "", 0)
	t.Cleanup(srv.Close)
	return srv
}

// serveHTTP starts an HTTP server, and returns its host and port.
func serveHTTP(t *testing.T, handler http.Handler) string {
	srv := newQuietServer(t, handler)
	srv.Start()
	return srv.Listener.Addr().String()
}

// serveHTTPS starts an HTTPS server with a certificate that no client trusts, and
// returns its host and port.
func serveHTTPS(t *testing.T, handler http.Handler) string {
	srv := newQuietServer(t, handler)
	srv.StartTLS()
	return srv.Listener.Addr().String()
}

// serveMutualTLS is like serveHTTPS, but the server demands a client certificate.
func serveMutualTLS(t *testing.T, handler http.Handler) string {
	srv := newQuietServer(t, handler)
	srv.TLS = &tls.Config{ClientAuth: tls.RequireAnyClientCert}
	srv.EnableHTTP2 = true
	srv.StartTLS()
	return srv.Listener.Addr().String()
}

// serveGossip starts a server that answers as an agent's gossip port does, and returns
// its host and port.
func serveGossip(t *testing.T) string {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { listener.Close() })

	go func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			conn.Read(make([]byte, 4<<10))
			io.WriteString(conn, "\x09\x81\xa5Error\n")
			conn.Close()
		}
	}()
	return listener.Addr().String()
}

// failingLookup returns a config whose transport fails to look up the address.
func failingLookup(address string, err *net.DNSError) api.Config {
	dial := func(_ context.Context, network, _ string) (net.Conn, error) {
		return nil, &net.OpError{Op: "dial", Net: network, Err: err}
	}
	return api.Config{Address: address, Transport: &http.Transport{DialContext: dial}}
}

func TestErrorNamesSettingToChangeUntilConsulIsReached(t *testing.T) {
	const setAddress = "set CONSUL_HTTP_ADDR, or the address of WithClient's client, to "

	page := respondWith(http.StatusOK, "<!DOCTYPE html>")
	hangUp := http.HandlerFunc(func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) })
	var (
		plain      = serveHTTP(t, page)
		secure     = serveHTTPS(t, page)
		mutualTLS  = serveMutualTLS(t, page)
		gossip     = serveGossip(t)
		rpc        = serveHTTP(t, hangUp)
		gateway    = serveHTTP(t, respondWith(http.StatusUnauthorized, "Unauthorized"))
		proxy      = serveHTTP(t, respondWith(http.StatusForbidden, "Forbidden"))
		redirector = serveHTTP(t, http.RedirectHandler("https://"+secure, http.StatusMovedPermanently))
		nginx      = serveHTTP(t, respondWith(http.StatusBadRequest,
			"<html>\r\n<head><title>400 The plain HTTP request was sent to HTTPS port</title></head>\r\n"))
	)
	proxyURL := &url.URL{Scheme: "http", Host: proxy}
	t.Setenv("HTTP_PROXY", proxyURL.String())

	tests := []struct {
		name   string
		config api.Config
		want   string
	}{
		{
			name:   "nothing listens",
			config: api.Config{Address: "127.0.0.1:1"},
			want:   "no Consul agent answers at 127.0.0.1:1: set CONSUL_HTTP_ADDR",
		},
		{
			name:   "nothing listens, and the address has no host",
			config: api.Config{Address: ":1", Transport: new(http.Transport)},
			want:   "no Consul agent answers at :1: set CONSUL_HTTP_ADDR",
		},
		{
			name:   "unknown host name",
			config: failingLookup("typo:8500", &net.DNSError{IsNotFound: true}),
			want:   "no Consul agent answers at typo:8500: set CONSUL_HTTP_ADDR",
		},
		{
			name:   "lookup times out",
			config: failingLookup("agent:8500", &net.DNSError{IsTimeout: true}),
			want:   "a name server does not answer in time",
		},
		{
			name:   "RPC port",
			config: api.Config{Address: "http://" + rpc},
			want:   "no Consul agent answers at " + rpc,
		},
		{
			name:   "gossip port",
			config: api.Config{Address: gossip},
			want:   "HTTP port (often 8500 or 8501)",
		},
		{
			name:   "gossip port with https",
			config: api.Config{Address: "https://" + gossip},
			want:   "HTTP port",
		},
		{
			name:   "redirect",
			config: api.Config{Address: "http://" + redirector},
			want:   redirector + " redirects to https://" + secure + ": set CONSUL_HTTP_ADDR",
		},
		{
			name:   "http to an https port",
			config: api.Config{Address: "http://" + secure},
			want:   "the agent expects HTTPS: " + setAddress + "https://" + secure,
		},
		{
			name:   "http to an https port of localhost",
			config: api.Config{Address: "http://" + strings.Replace(secure, "127.0.0.1", "localhost", 1)},
			want:   "the agent expects HTTPS: " + setAddress + "https://" + secure,
		},
		{
			name:   "http to an https port of nginx",
			config: api.Config{Address: "http://" + nginx},
			want:   "the agent expects HTTPS: " + setAddress + "https://" + nginx,
		},
		{
			name:   "https to an http port",
			config: api.Config{Address: "https://" + plain},
			want:   checkPort + "; if the agent expects plain HTTP: " + setAddress + "http://" + plain,
		},
		{
			name:   "https to an http port of localhost",
			config: api.Config{Address: "https://" + strings.Replace(plain, "127.0.0.1", "localhost", 1)},
			want:   "the agent expects plain HTTP: " + setAddress + "http://" + plain,
		},
		{
			name:   "gateway wants a password",
			config: api.Config{Address: "http://" + gateway},
			want:   "set CONSUL_HTTP_AUTH",
		},
		{
			name:   "address of the web UI",
			config: api.Config{Address: "http://" + plain + "/ui/"},
			want:   "is not Consul's API: " + setAddress + "an agent's address, without /ui/",
		},
		{
			name:   "unknown CA",
			config: api.Config{Address: "https://" + secure},
			want:   "set CONSUL_CACERT",
		},
		{
			name: "no client certificate",
			config: api.Config{
				Address:   "https://" + mutualTLS,
				TLSConfig: api.TLSConfig{InsecureSkipVerify: true},
			},
			want: "a client certificate that it trusts: set CONSUL_CLIENT_CERT and CONSUL_CLIENT_KEY",
		},
		{
			name: "proxy refuses",
			config: api.Config{
				Address:   "consul.example",
				Transport: &http.Transport{Proxy: http.ProxyURL(proxyURL)},
			},
			want: "the proxy that HTTP_PROXY names: add Consul's host to NO_PROXY",
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			c := newTestClient(t)
			send := sessionRequest(c, newAPIClient(t, test.config))

			// It retries because HTTP/2 does not always report a missing certificate
			// at the first attempt.
			op := Operation{Action: "create session", RetryFor: time.Second}
			err := c.Do(t.Context(), op, send)
			checkErrorHas(t, err, test.want)
			checkErrorLacks(t, err, "needs") // no permission would help

			c.Reached.Store(true)
			err = c.Try(t.Context(), op, send)
			checkErrorLacks(t, err, test.want)
		})
	}
}

// The variable wins over an address that begins with http://.
func TestErrorNamesTheVariableThatForcesHTTPS(t *testing.T) {
	t.Setenv(api.HTTPSSLEnvName, "true")
	address := "http://" + serveHTTP(t, echoToken)
	c := newTestClient(t)

	err := c.Try(t.Context(), Operation{}, sessionRequest(c, newAPIClient(t, api.Config{Address: address})))

	checkErrorHas(t, err, "the agent expects plain HTTP: unset CONSUL_HTTP_SSL")
	checkErrorHas(t, err, "another user may have taken this port")
}
