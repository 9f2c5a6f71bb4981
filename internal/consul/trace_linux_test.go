package consul

import (
	"context"
	"errors"
	"net"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"
)

func TestThrottledPoolKeepsAConnectionWhoseWriteReturnsLate(t *testing.T) {
	srv := httptest.NewServer(respondWith(http.StatusOK, `{"ID": "a"}`))
	defer srv.Close()

	var numOpened atomic.Int32
	dial := func(_ context.Context, network, address string) (net.Conn, error) {
		conn, err := net.Dial(network, address)
		if err != nil {
			return nil, err
		}
		numOpened.Add(1)
		return preemptedConn{TCPConn: conn.(*net.TCPConn)}, nil
	}
	transport := &http.Transport{DialContext: dial}
	defer transport.CloseIdleConnections()
	apiClient := newAPIClient(t, api.Config{Address: srv.URL, Transport: transport})

	c := newTestClient(t)
	c.Pool.throttle()
	for range 2 {
		checkDo(t, c, Operation{}, sessionRequest(c, apiClient))
	}

	if got := numOpened.Load(); got != 1 {
		t.Errorf("two requests opened %d connections, want 1", got)
	}
}

// A preemptedConn writes like a thread that loses its processor at the end of the system call.
type preemptedConn struct {
	*net.TCPConn
}

func (c preemptedConn) Write(b []byte) (n int, err error) {
	raw, err := c.SyscallConn()
	if err != nil {
		return 0, err
	}

	var writeErr error
	err = raw.Write(func(fd uintptr) bool {
		n, writeErr = syscall.Write(int(fd), b)
		time.Sleep(250 * time.Millisecond) // net/http waits for 50 ms
		return true
	})
	return max(n, 0), errors.Join(err, writeErr)
}
