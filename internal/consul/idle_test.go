package consul

import (
	"context"
	"io"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"
)

func TestDefaultClientLeavesForgottenConnections(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Setenv(api.HTTPAddrEnvName, listener.Addr().String())

	checkLeavesForgottenConnections(t, listener)
}

// checkLeavesForgottenConnections checks that the default client sends at most one request on the connections
// that were idle when a firewall forgot them. The environment must name the listener.
func checkLeavesForgottenConnections(t *testing.T, listener net.Listener) {
	const numIdle = 20
	type openedEarlyKey struct{}

	var arrived sync.WaitGroup
	arrived.Add(numIdle)
	var hasForgotten atomic.Bool
	var numLost atomic.Int32
	firstCtx, giveUp := context.WithCancel(t.Context())
	defer giveUp()

	server := &http.Server{
		ConnContext: func(ctx context.Context, _ net.Conn) context.Context {
			return context.WithValue(ctx, openedEarlyKey{}, !hasForgotten.Load())
		},
		Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			isForgotten := r.Context().Value(openedEarlyKey{}) == true
			switch {
			case !hasForgotten.Load():
				arrived.Done()
				arrived.Wait() // so that each request takes a connection
			case isForgotten && r.URL.Path == pingPath:
				<-r.Context().Done()
			case isForgotten && numLost.Add(1) == 1:
				time.AfterFunc(2*usualAnswerTime, giveUp)
				<-r.Context().Done()
			}
			io.WriteString(w, `"leader"`)
		}),
	}
	go server.Serve(listener)
	defer server.Close()

	status := mustConnect(t).Client.Status()
	var requests sync.WaitGroup
	for range numIdle {
		requests.Go(func() { status.Leader() })
	}
	requests.Wait()
	hasForgotten.Store(true)

	status.LeaderWithQueryOptions(new(api.QueryOptions).WithContext(firstCtx))
	_, err := status.Leader()

	if n := numLost.Load(); err != nil || n > 1 {
		t.Errorf("got the error %v, and %d requests on forgotten connections, want at most 1", err, n)
	}
}
