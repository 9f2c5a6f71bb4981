package faults

import (
	"net"
	"sync"
)

// A Proxy is a TCP proxy between a client and an agent. It can close its connections, silently
// discard their data, or stall them. Its methods are safe for concurrent use.
type Proxy struct {
	agentAddr  string
	listener   net.Listener
	goroutines sync.WaitGroup

	mu        sync.Mutex            // guards the fields below
	conns     map[net.Conn]net.Conn // maps each client connection to its agent connection
	forgotten map[net.Conn]bool     // the client connections whose data is discarded
	peakConns int
	resumed   chan struct{} // closed unless the proxy is paused
	closed    bool
}

// NewProxy starts a proxy to the agent at agentAddr, which has the form "host:port".
func NewProxy(agentAddr string) (*Proxy, error) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}

	p := &Proxy{
		agentAddr: agentAddr,
		listener:  listener,
		conns:     make(map[net.Conn]net.Conn),
		forgotten: make(map[net.Conn]bool),
		resumed:   make(chan struct{}),
	}
	close(p.resumed)
	p.goroutines.Go(p.accept)
	return p, nil
}

// Address returns the host and port on which the proxy listens.
func (p *Proxy) Address() string {
	return p.listener.Addr().String()
}

// PeakConnections returns the largest number of connections that were open at once.
func (p *Proxy) PeakConnections() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.peakConns
}

// DropConnections closes every open connection. The proxy still accepts new ones.
func (p *Proxy) DropConnections() {
	p.mu.Lock()
	defer p.mu.Unlock()

	for client, agent := range p.conns {
		client.Close()
		agent.Close()
	}
}

// ForgetConnections makes the proxy silently discard all further data on the connections that are
// currently open, like a firewall that has lost its state. New connections work normally.
func (p *Proxy) ForgetConnections() {
	p.mu.Lock()
	defer p.mu.Unlock()

	for client := range p.conns {
		p.forgotten[client] = true
	}
}

func (p *Proxy) isForgotten(a, b net.Conn) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.forgotten[a] || p.forgotten[b]
}

// Close stops the proxy, closes its connections and waits for its goroutines.
func (p *Proxy) Close() {
	p.listener.Close()

	// Set closed first, so that no connection is added after the others were dropped.
	p.mu.Lock()
	p.closed = true
	p.mu.Unlock()

	p.DropConnections()
	p.resume()
	p.goroutines.Wait()
}

// pause holds back all data, on both open and new connections, until resume is called.
func (p *Proxy) pause() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.resumed = make(chan struct{})
}

// resume ends a pause, if there is one.
func (p *Proxy) resume() {
	p.mu.Lock()
	defer p.mu.Unlock()

	select {
	case <-p.resumed:
	default:
		close(p.resumed)
	}
}

func (p *Proxy) waitWhilePaused() {
	p.mu.Lock()
	resumed := p.resumed
	p.mu.Unlock()

	<-resumed
}

// accept serves connections until the listener is closed.
func (p *Proxy) accept() {
	for {
		client, err := p.listener.Accept()
		if err != nil {
			return
		}
		p.goroutines.Go(func() { p.serve(client) })
	}
}

// serve connects a client to the agent until one of them closes its connection.
func (p *Proxy) serve(client net.Conn) {
	defer client.Close()

	agent, err := net.Dial("tcp", p.agentAddr)
	if err != nil {
		return
	}
	defer agent.Close()

	if !p.track(client, agent) {
		return
	}
	defer p.untrack(client)

	var copying sync.WaitGroup
	copying.Go(func() { p.copy(agent, client) })
	copying.Go(func() { p.copy(client, agent) })
	copying.Wait()
}

// track records a pair of connections. It returns false if the proxy is closed.
func (p *Proxy) track(client, agent net.Conn) bool {
	p.mu.Lock()
	defer p.mu.Unlock()

	if p.closed {
		return false
	}
	p.conns[client] = agent
	p.peakConns = max(p.peakConns, len(p.conns))
	return true
}

func (p *Proxy) untrack(client net.Conn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.conns, client)
	delete(p.forgotten, client)
}

// copy copies from src to dst until either fails, and then closes dst.
func (p *Proxy) copy(dst, src net.Conn) {
	defer dst.Close()

	buf := make([]byte, 32<<10)
	for {
		n, readErr := src.Read(buf)
		p.waitWhilePaused() // a pause also delays closing dst when src is closed

		if n > 0 && !p.isForgotten(dst, src) {
			if _, err := dst.Write(buf[:n]); err != nil {
				return
			}
		}
		if readErr != nil {
			return
		}
	}
}
