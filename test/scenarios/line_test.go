package scenarios

import (
	"context"
	"net"
	"net/http"
	"net/http/httptest"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
)

// TestDeadConnections has a firewall forget all connections: before a run, and at each of its
// requests in turn. Nobody is told, and connections that are made later work.
func TestDeadConnections(t *testing.T) {
	nodes := []nodeSpec{on("a", prints("1", "2", "3")), on("b", sleeps(12*time.Second))}
	for name, test := range map[string]struct {
		secure  bool
		most    time.Duration
		options options
	}{
		"http":                 {false, 27 * time.Second, nil},
		"http, with recovery":  {false, 27 * time.Second, options{consulexec.WithRecovery(time.Minute)}},
		"https":                {true, 27 * time.Second, nil},
		"https, with recovery": {true, 27 * time.Second, options{consulexec.WithRecovery(time.Minute)}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			for at, requests := 0, 1; at <= requests; at++ {
				in(t, nodes, func(t *testing.T, w *world) {
					wall := newFirewall(w, test.secure)
					defer wall.close()
					wall.open(t, w)
					var count atomic.Int32
					w.fault(all, func(rw http.ResponseWriter, r *http.Request, next http.Handler) {
						if int(count.Add(1)) == at {
							wall.forget()
						}
						next.ServeHTTP(rw, r)
					})
					if at == 0 {
						wall.forget()
					}
					began := time.Now()
					_, err := w.run(append(test.options, consulexec.WithClient(wall.client))...)
					if took := time.Since(began); err != nil || took > test.most {
						t.Errorf("forgotten at request %d of %d: %v after %v", at, count.Load(), err, took)
					}
					requests = max(requests, int(count.Load()))
				})
			}
		})
	}
}

// A firewall is before a cluster.
type firewall struct {
	client    *api.Client
	server    *httptest.Server
	transport *http.Transport
	conns     chan net.Conn // to the server
	closed    chan struct{}
	once      sync.Once
	forgotten atomic.Int64 // how many connections were made before the last forget
	made      atomic.Int64
}

func newFirewall(w *world, secure bool) *firewall {
	f := &firewall{conns: make(chan net.Conn), closed: make(chan struct{})}
	f.server = &httptest.Server{Listener: f, Config: &http.Server{Handler: w.Server}}
	start := f.server.Start
	if secure {
		start = f.server.StartTLS
	}
	start()
	f.transport = f.server.Client().Transport.(*http.Transport)
	f.transport.MaxIdleConnsPerHost = 8
	f.transport.DialContext = func(context.Context, string, string) (net.Conn, error) {
		near, far := net.Pipe()
		f.conns <- far
		return &passage{near, f, f.made.Add(1)}, nil
	}
	client, err := api.NewClient(&api.Config{Address: f.server.URL, HttpClient: f.server.Client()})
	if err != nil {
		w.t.Fatal(err)
	}
	f.client = client
	return f
}

// open opens connections, which then are idle.
func (f *firewall) open(t *testing.T, w *world) {
	defer w.Fault(exectest.Fault{Delay: time.Millisecond})()
	var requests sync.WaitGroup
	for range 8 {
		requests.Go(func() {
			if _, err := f.client.Status().Leader(); err != nil {
				t.Error(err)
			}
		})
	}
	requests.Wait()
}

func (f *firewall) forget() { f.forgotten.Store(f.made.Load()) }

func (f *firewall) close() {
	f.transport.CloseIdleConnections()
	f.server.Close()
}

// Accept, Close and Addr make the firewall the server's listener.
func (f *firewall) Accept() (net.Conn, error) {
	select {
	case conn := <-f.conns:
		return conn, nil
	case <-f.closed:
		return nil, net.ErrClosed
	}
}

func (f *firewall) Close() error   { f.once.Do(func() { close(f.closed) }); return nil }
func (f *firewall) Addr() net.Addr { return &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: 8500} }

// A passage is the client's end of a connection through a firewall.
type passage struct {
	net.Conn
	wall   *firewall
	number int64
}

func (p *passage) isForgotten() bool { return p.number <= p.wall.forgotten.Load() }

func (p *passage) Read(b []byte) (int, error) {
	for {
		n, err := p.Conn.Read(b)
		if err != nil || !p.isForgotten() {
			return n, err
		}
	}
}

func (p *passage) Write(b []byte) (int, error) {
	if p.isForgotten() {
		return len(b), nil
	}
	return p.Conn.Write(b)
}

// TestFarAway has a client whose requests take 100 ms. Each round trip counts.
func TestFarAway(t *testing.T) {
	in(t, []nodeSpec{on("a", exectest.Answer("", 0)), on("b", exectest.Answer("", 0))}, func(t *testing.T, w *world) {
		w.Fault(exectest.Fault{Delay: 100 * time.Millisecond})
		began := time.Now()
		if _, err := w.run(); err != nil || time.Since(began) > 750*time.Millisecond {
			t.Errorf("error %v after %v", err, time.Since(began))
		}
	})
}
