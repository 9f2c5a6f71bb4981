package consul

import (
	"context"
	"crypto/tls"
	"errors"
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

// TestAdvice has settings that can't work, and checks what the error says before the run
// has been served.
func TestAdvice(t *testing.T) {
	page := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { io.WriteString(w, "<!DOCTYPE html>") })
	serve := func(h http.Handler, start func(*httptest.Server)) (address string) {
		srv := httptest.NewUnstartedServer(h)
		srv.Config.ErrorLog = log.New(io.Discard, "", 0)
		start(srv)
		t.Cleanup(srv.Close)
		return srv.URL
	}
	plain, secure := serve(page, (*httptest.Server).Start), serve(page, (*httptest.Server).StartTLS)
	strict := serve(page, func(srv *httptest.Server) {
		srv.TLS = &tls.Config{ClientAuth: tls.RequireAnyClientCert}
		srv.EnableHTTP2 = true
		srv.StartTLS()
	})
	nginx := serve(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.WriteHeader(http.StatusBadRequest)
		io.WriteString(w, "<html>\r\n<head><title>400 The plain HTTP request was sent to HTTPS port</title></head>\r\n")
	}), (*httptest.Server).Start)
	rpc := serve(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }), (*httptest.Server).Start)
	gateway := serve(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { http.Error(w, "Unauthorized", http.StatusUnauthorized) }), (*httptest.Server).Start)
	redirects := serve(http.RedirectHandler(secure, http.StatusMovedPermanently), (*httptest.Server).Start)
	proxy := serve(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { http.Error(w, "Forbidden", http.StatusForbidden) }), (*httptest.Server).Start)
	gossip, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { gossip.Close() })
	go func() {
		for conn, err := gossip.Accept(); err == nil; conn, err = gossip.Accept() {
			conn.Read(make([]byte, 4<<10))
			io.WriteString(conn, "\x09\x81\xa5Error\n")
			conn.Close()
		}
	}()
	t.Setenv("HTTP_PROXY", proxy)
	proxied, err := url.Parse(proxy)
	if err != nil {
		t.Fatal(err)
	}
	host := func(url string) string { return url[strings.LastIndex(url, "/")+1:] }
	for _, test := range []struct {
		name, want string
		config     api.Config
	}{
		{"nobody", "no Consul agent answers at 127.0.0.1:1: set CONSUL_HTTP_ADDR", api.Config{Address: "127.0.0.1:1"}},
		{"nobody, without a host", "no Consul agent answers at :1: set CONSUL_HTTP_ADDR", api.Config{Address: ":1", Transport: new(http.Transport)}},
		{"another port of an agent", "no Consul agent answers at " + host(rpc), api.Config{Address: rpc}},
		{"a redirect", host(redirects) + " redirects to " + secure + ": set CONSUL_HTTP_ADDR", api.Config{Address: redirects}},
		{"https", "it wants https: set CONSUL_HTTP_ADDR, or the address of WithClient's client, to " + secure, api.Config{Address: "http://" + host(secure)}},
		{"https, with nginx", "it wants https: set CONSUL_HTTP_ADDR, or the address of WithClient's client, to https://" + host(nginx), api.Config{Address: nginx}},
		{"http", "it wants http: set CONSUL_HTTP_ADDR, or the address of WithClient's client, to " + plain, api.Config{Address: "https://" + host(plain)}},
		{"the port of gossip", "HTTP port (often 8500 or 8501)", api.Config{Address: gossip.Addr().String()}},
		{"the port of gossip with TLS", "HTTP port", api.Config{Address: "https://" + gossip.Addr().String()}},
		{"a gateway", "set CONSUL_HTTP_AUTH", api.Config{Address: gateway}},
		{"a page", "to that of an agent, without /ui/", api.Config{Address: plain + "/ui/"}},
		{"an unknown CA", "set CONSUL_CACERT", api.Config{Address: secure}},
		{"a client certificate", "set CONSUL_CLIENT_CERT and CONSUL_CLIENT_KEY", api.Config{Address: strict, TLSConfig: api.TLSConfig{InsecureSkipVerify: true}}},
		{"a proxy", "the proxy that HTTP_PROXY names: add Consul's host to NO_PROXY",
			api.Config{Address: "consul.example", Transport: &http.Transport{Proxy: http.ProxyURL(proxied)}}},
	} {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			client, err := api.NewClient(&test.config)
			if err != nil {
				t.Fatal(err)
			}
			c := newTestClient(t)
			// If a certificate is missing, HTTP/2 does not always say so at first.
			op := Operation{Action: "create session", RetryFor: time.Second}
			create := func(ctx context.Context) error {
				_, _, err := client.Session().CreateNoChecks(nil, c.Write(ctx))
				return err
			}
			if err := c.Do(t.Context(), op, create); err == nil || !strings.Contains(err.Error(), test.want) || strings.Contains(err.Error(), "needs") {
				t.Errorf("error %v, want %s", err, test.want)
			}
			c.Reached.Store(true)
			if err := c.Try(t.Context(), op, create); err == nil || strings.Contains(err.Error(), test.want) {
				t.Errorf("after the run was served: error %v", err)
			}
		})
	}
}

// TestNoToken has Consul refuse a request with a token and one without.
func TestNoToken(t *testing.T) {
	t.Setenv(api.HTTPTokenEnvName, "")
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		http.Error(w, "Permission denied", http.StatusForbidden)
	}))
	defer srv.Close()
	for _, token := range []string{"", "weak"} {
		client, err := api.NewClient(&api.Config{Address: srv.URL, Token: token})
		if err != nil {
			t.Fatal(err)
		}
		c := newTestClient(t)
		err = c.Try(t.Context(), Operation{}, func(ctx context.Context) error {
			_, _, err := client.Session().CreateNoChecks(nil, c.Write(ctx))
			return err
		})
		if !errors.Is(err, ErrPermissionDenied) || strings.Contains(err.Error(), "no token is set (CONSUL_HTTP_TOKEN)") != (token == "") {
			t.Errorf("with the token %q: error %v", token, err)
		}
	}
}

// TestPasswordOfClient has a caller who has made the client, with a password in its address.
func TestPasswordOfClient(t *testing.T) {
	dial := func(_ context.Context, _, address string) (net.Conn, error) { return nil, &net.DNSError{Name: address} }
	client, err := api.NewClient(&api.Config{Address: "http://me:secret@host:8500", Transport: &http.Transport{DialContext: dial}})
	if err != nil {
		t.Fatal(err)
	}
	c := newTestClient(t)
	err = c.Try(t.Context(), Operation{}, func(ctx context.Context) error {
		_, _, err := client.Session().CreateNoChecks(nil, c.Write(ctx))
		return err
	})
	if err == nil || strings.Contains(err.Error(), "secret") || !strings.Contains(err.Error(), "CONSUL_HTTP_AUTH") {
		t.Errorf("error %v", err)
	}
}
