//go:build long

package traffic

import (
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"

	"github.com/consulexec/consulexec/internal/testsupport/devcluster"
)

// These releases leave the service dead. All others are good.
const (
	neverStarts  = "never-starts"  // the restart command succeeds
	failsRestart = "fails-restart" // the restart command fails
)

// A webNode is the service web on one node. It runs in the test's process, and answers with the names of
// its node and release.
type webNode struct {
	name string
	dir  string // in place of /opt/web and /etc/consul.d; also in the PATH
	port int

	server        atomic.Pointer[http.Server] // nil while the service is down
	stopAtRequest atomic.Bool                 // stop in the middle of the next request, other than a check
	isKnownDead   atomic.Bool                 // the running script has waited until Consul's check failed
}

func startWebNode(t *testing.T, name string) *webNode {
	n := &webNode{name: name, dir: t.TempDir(), port: devcluster.ReservePort(t)}
	must(t, os.MkdirAll(filepath.Join(n.dir, "releases", "v1"), 0o700))
	must(t, os.Symlink("releases/v1", filepath.Join(n.dir, "current")))

	must(t, n.start())
	t.Cleanup(n.stop)
	return n
}

// installed returns the release that the link current names, or an empty string.
func (n *webNode) installed() string {
	target, err := filepath.EvalSymlinks(filepath.Join(n.dir, "current"))
	if err != nil {
		return ""
	}
	return filepath.Base(target)
}

func (n *webNode) canStart() bool {
	release := n.installed()
	return release != neverStarts && release != failsRestart
}

func (n *webNode) isRunning() bool {
	return n.server.Load() != nil
}

func (n *webNode) start() error {
	listener, err := net.Listen("tcp", address(n.port))
	if err != nil {
		return err
	}

	release := n.installed()
	answer := func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/health" && n.stopAtRequest.Load() {
			n.stop()
			return
		}
		fmt.Fprint(w, n.name+" "+release)
	}

	server := &http.Server{Handler: http.HandlerFunc(answer)}
	n.stopAtRequest.Store(false)
	n.server.Store(server)
	go server.Serve(listener)
	return nil
}

// stop closes the port, and cuts off the requests that are in progress.
func (n *webNode) stop() {
	if server := n.server.Swap(nil); server != nil {
		server.Close()
	}
}
