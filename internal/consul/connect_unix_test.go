//go:build unix

package consul

import (
	"net"
	"testing"

	"github.com/hashicorp/consul/api"
)

// listenOnSocket listens until the test ends. The path should be relative, because the absolute path of a
// test's directory may be too long for a socket.
func listenOnSocket(t *testing.T, path string) net.Listener {
	listener, err := net.Listen("unix", path)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { listener.Close() })
	return listener
}

func TestDefaultClientLeavesForgottenConnectionsToASocket(t *testing.T) {
	t.Chdir(t.TempDir())
	t.Setenv(api.HTTPAddrEnvName, "unix://socket")

	checkLeavesForgottenConnections(t, listenOnSocket(t, "socket"))
}
