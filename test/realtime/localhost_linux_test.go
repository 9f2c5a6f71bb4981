package realtime

import (
	"crypto/tls"
	"errors"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"sync/atomic"
	"testing"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/testsupport/credentials"
	"github.com/consulexec/consulexec/internal/testsupport/testenv"
)

// An agent listens on 127.0.0.1:8500, so any other user of its machine can listen on [::1]:8500.
func TestListenerOnIPv6LoopbackGetsNoConnection(t *testing.T) {
	if os.Getenv(isolatedVariable) == "" {
		repeatOnIsolatedHost(t)
		return
	}

	cluster := exectest.NewServer(exectest.Node("a", exectest.Run(exectest.Answer("", 0))))
	defer cluster.Close()
	agent := serveAt(t, "127.0.0.1:8500", cluster)
	impostor := serveAt(t, "[::1]:8500", cluster)

	for _, address := range []string{"", "localhost:8500", "http://LOCALHOST:8500/"} {
		t.Setenv(api.HTTPAddrEnvName, address)
		if _, err := consulexec.Run(t.Context(), "true"); err != nil {
			t.Errorf("with the address %q: %v", address, err)
		}
	}

	// The impostor may also wait for a restart of the agent.
	agent.server.Close()
	if _, err := consulexec.Run(t.Context(), "true"); !errors.Is(err, consulexec.ErrUnavailable) {
		t.Errorf("got the error %v without an agent, want ErrUnavailable", err)
	}
	if n := impostor.connections.Load(); n > 0 {
		t.Errorf("the listener on ::1 has got %d connections, want none", n)
	}

	// An agent that really listens there can be reached by its address.
	t.Setenv(api.HTTPAddrEnvName, "[::1]:8500")
	if _, err := consulexec.Run(t.Context(), "true"); err != nil {
		t.Errorf("with the address [::1]:8500: %v", err)
	}
}

// Verification would not tell the two listeners apart, because users' certificates have the name localhost.
func TestListenerOnIPv6LoopbackGetsNoConnectionWithHTTPS(t *testing.T) {
	if os.Getenv(isolatedVariable) == "" {
		repeatOnIsolatedHost(t)
		return
	}

	cluster := exectest.NewServer(exectest.Node("a", exectest.Run(exectest.Answer("", 0))))
	defer cluster.Close()
	certificate := credentials.NewHostCertificate(t, "localhost")
	agent := httptest.NewUnstartedServer(cluster)
	agent.TLS = &tls.Config{Certificates: []tls.Certificate{certificate.TLS}}
	agent.StartTLS()
	defer agent.Close()

	_, port, _ := net.SplitHostPort(agent.Listener.Addr().String())
	impostor := serveAt(t, "[::1]:"+port, cluster)

	configs := map[string]*api.Config{
		"the default transport": {TLSConfig: api.TLSConfig{CAPem: []byte(certificate.CertPEM)}},
		"a transport without a dialer": {
			Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: credentials.Pool(certificate)}},
		},
	}
	for name, config := range configs {
		config.Address = "https://localhost:" + port
		client, err := consulexec.NewClient(config)
		if err != nil {
			t.Fatal(err)
		}

		if _, err := consulexec.Run(t.Context(), "true", consulexec.WithClient(client)); err != nil {
			t.Errorf("with %s: %v", name, err)
		}
	}
	if n := impostor.connections.Load(); n > 0 {
		t.Errorf("the listener on ::1 has got %d connections, want none", n)
	}
}

// isolatedVariable is set in the process that repeatOnIsolatedHost starts.
const isolatedVariable = "CONSULEXEC_TEST_ISOLATED"

// repeatOnIsolatedHost runs the test in a process for which all ports are free, and localhost has both
// addresses, as on Debian.
func repeatOnIsolatedHost(t *testing.T) {
	testenv.SkipIfShort(t)

	hosts := filepath.Join(t.TempDir(), "hosts")
	if err := os.WriteFile(hosts, []byte("127.0.0.1 localhost\n::1 localhost\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	runIsolated := func(args ...string) ([]byte, error) {
		const setup = `ip link set lo up && mount --bind "$0" /etc/hosts && exec "$@"`
		cmd := exec.Command("unshare", "--net", "--mount", "sh", "-c", setup, hosts)
		cmd.Args = append(cmd.Args, args...)
		cmd.Env = append(os.Environ(), isolatedVariable+"=yes")
		return cmd.CombinedOutput()
	}

	if output, err := runIsolated("ip", "route", "get", "::1"); err != nil {
		testenv.Unavailable(t, "this test needs root, and a network namespace with IPv6: %v: %s", err, output)
	}
	if output, err := runIsolated(os.Args[0], "-test.run=^"+t.Name()+"$", "-test.timeout=2m"); err != nil {
		t.Errorf("%v:\n%s", err, output)
	}
}

// A countingServer counts the connections that it has accepted.
type countingServer struct {
	server      http.Server
	connections atomic.Int32
}

// serveAt serves HTTP at an address until the test ends.
func serveAt(t *testing.T, address string, handler http.Handler) *countingServer {
	t.Helper()

	listener, err := net.Listen("tcp", address)
	if err != nil {
		t.Fatal(err)
	}

	s := new(countingServer)
	s.server.Handler = handler
	s.server.ConnState = func(_ net.Conn, state http.ConnState) {
		if state == http.StateNew {
			s.connections.Add(1)
		}
	}
	go s.server.Serve(listener)
	t.Cleanup(func() { s.server.Close() })
	return s
}
