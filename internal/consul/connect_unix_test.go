//go:build unix

package consul

import (
	"net"
	"os"
	"testing"

	"github.com/hashicorp/consul/api"
)

// shortTempDir returns a directory, with a slash at the end. That of t.TempDir may be too long for a socket.
func shortTempDir(t *testing.T) string {
	dir, err := os.MkdirTemp("", "")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	return dir + "/"
}

// listenOnSocket listens until the test ends.
func listenOnSocket(t *testing.T, path string) net.Listener {
	listener, err := net.Listen("unix", path)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { listener.Close() })
	return listener
}

// No connection to a socket is kept today, but this has to hold if that changes.
func TestDefaultClientLeavesForgottenConnectionsToASocket(t *testing.T) {
	t.Chdir(t.TempDir())
	t.Setenv(api.HTTPAddrEnvName, "unix://socket")

	checkLeavesForgottenConnections(t, listenOnSocket(t, "socket"))
}
