//go:build long

package traffic

import (
	"encoding/csv"
	"fmt"
	"net"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/consulexec/consulexec/internal/testsupport/devcluster"
	"github.com/consulexec/consulexec/internal/testsupport/procgroup"
)

// A balancer is a running HAProxy.
type balancer struct {
	port      int
	statsPort int
}

func startBalancer(t *testing.T, dnsPort int) *balancer {
	b := &balancer{port: devcluster.ReservePort(t), statsPort: devcluster.ReservePort(t)}

	// Without maxconn, HAProxy sizes its tables by the limit on open files, which can be a billion.
	global := fmt.Sprintf("global\n  maxconn 400\n  stats socket %s\n", address(b.statsPort))
	dir := t.TempDir()
	write(t, dir, "haproxy.cfg", global+haproxyConfig(t, b.port, dnsPort))

	var log strings.Builder
	haproxy := exec.CommandContext(t.Context(), "haproxy", "-db", "-f", "haproxy.cfg")
	haproxy.Dir = dir
	haproxy.Stderr = &log
	procgroup.Isolate(t, haproxy)
	must(t, haproxy.Start())

	t.Cleanup(func() {
		err := haproxy.Wait()
		if t.Failed() {
			t.Logf("HAProxy (%v):\n%s", err, &log)
		}
	})
	return b
}

// uses reports whether HAProxy says that it sends new requests to a node.
func (b *balancer) uses(n *webNode) bool {
	up, err := b.serversUp()
	return err == nil && slices.Contains(up, address(n.port))
}

// hasDropped reports whether HAProxy says that it sends no new requests to a node.
func (b *balancer) hasDropped(n *webNode) bool {
	up, err := b.serversUp()
	return err == nil && !slices.Contains(up, address(n.port))
}

// serversUp returns the addresses of the servers that get requests.
func (b *balancer) serversUp() ([]string, error) {
	conn, err := net.Dial("tcp", address(b.statsPort))
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(waitTimeout))

	fmt.Fprintln(conn, "show stat")
	table := csv.NewReader(conn)
	header, err := table.Read()
	if err != nil {
		return nil, err
	}
	rows, err := table.ReadAll()
	if err != nil {
		return nil, err
	}

	var up []string
	for _, row := range rows {
		if strings.HasPrefix(row[slices.Index(header, "status")], "UP") {
			up = append(up, row[slices.Index(header, "addr")])
		}
	}
	return up, nil
}
