//go:build unix

package consul

import (
	"context"
	"net"
	"net/http"
	"os"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"
)

func TestAdviceForASocketNamesNoPort(t *testing.T) {
	dir := shortTempDir(t)
	serve := func(name string, handler http.Handler) {
		go http.Serve(listenOnSocket(t, dir+name), handler)
	}
	serve("plain", echoToken)
	serve("docker", http.NotFoundHandler())
	serve("gateway", respondWith(http.StatusUnauthorized, "Unauthorized"))
	secure := newQuietServer(t, echoToken)
	secure.Listener.Close()
	secure.Listener = listenOnSocket(t, dir+"secure")
	secure.StartTLS()

	const setSocket = "set CONSUL_HTTP_ADDR, or the address of WithClient's client, to an agent's socket"
	tests := []struct {
		socket   string
		useHTTPS string
		want     string
	}{
		{socket: "missing", want: "no Consul agent answers at " + dir + "missing: " + setSocket},
		{socket: "docker", want: "what answers at " + dir + "docker is not Consul's API: " + setSocket},
		{socket: "gateway", want: "set CONSUL_HTTP_AUTH"},
		{socket: "secure", want: "the agent expects HTTPS: set CONSUL_HTTP_SSL=true"},
		{socket: "secure", useHTTPS: "true", want: "set CONSUL_TLS_SERVER_NAME"},
		{socket: "secure", useHTTPS: "true", want: "client.dc1.consul, and not to localhost or cli.*"},
		{socket: "plain", useHTTPS: "true", want: "the agent expects plain HTTP: unset CONSUL_HTTP_SSL"},
	}
	for _, test := range tests {
		t.Setenv(api.HTTPSSLEnvName, test.useHTTPS)
		config := api.Config{Address: "unix://" + dir + test.socket}
		ofPackageAPI := newAPIClient(t, config)

		for _, apiClient := range []*api.Client{ofPackageAPI, mustNewAPIClient(t, &config)} {
			c := newTestClient(t)

			// It retries because a server that refuses a request may hang up before that is written.
			op := Operation{RetryFor: 200 * time.Millisecond}
			err := c.Do(t.Context(), op, sessionRequest(c, apiClient))

			checkErrorHas(t, err, test.want)
			checkErrorLacks(t, err, "HTTP port")
			checkErrorLacks(t, err, "localhost:")
		}
	}
}

// The error is imitated, because root may open any socket.
func TestAdviceForASocketThatTheUserMayNotOpen(t *testing.T) {
	denied := &net.OpError{
		Op:   "dial",
		Net:  "unix",
		Addr: &net.UnixAddr{Name: "/run/consul.sock", Net: "unix"},
		Err:  os.NewSyscallError("connect", syscall.EACCES),
	}
	dial := func(context.Context, string, string) (net.Conn, error) { return nil, denied }
	apiClient := newAPIClient(t, api.Config{Transport: &http.Transport{DialContext: dial}})
	c := newTestClient(t)

	err := c.Try(t.Context(), Operation{}, sessionRequest(c, apiClient))

	checkErrorHas(t, err, "this user may not open the socket /run/consul.sock")
	checkErrorLacks(t, err, "no Consul agent answers")
}
