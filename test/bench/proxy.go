package main

import (
	"bytes"
	"encoding/binary"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strings"
	"sync/atomic"
)

// A countingProxy forwards a client's requests to Consul and counts the traffic. It also
// stands in for gossip, by passing on the events that Consul has accepted.
type countingProxy struct {
	server    *httptest.Server
	transport *http.Transport // to Consul
	onEvent   func(nodeFilter string, payload []byte)

	// blockedPath is refused as by an agent's block_endpoints. Set it before the first request.
	blockedPath string

	requests          atomic.Int64
	receivedBytes     atomic.Int64 // of all responses, with their headers
	uncompressedBytes atomic.Int64 // the same before compression
	openConns         atomic.Int64
	peakConns         atomic.Int64
}

// newCountingProxy starts a proxy to the agent at address. It calls onEvent on the
// goroutine of the request that fired the event.
func newCountingProxy(address string, onEvent func(nodeFilter string, payload []byte)) *countingProxy {
	p := &countingProxy{
		transport: &http.Transport{
			DisableCompression:  true, // unless the client asks for it
			MaxIdleConnsPerHost: 200,  // Consul's limit for one client address
		},
		onEvent: onEvent,
	}

	agent := &url.URL{Scheme: "http", Host: address}
	p.server = httptest.NewUnstartedServer(&httputil.ReverseProxy{
		Rewrite:   func(r *httputil.ProxyRequest) { r.SetURL(agent) },
		Transport: p,
		ErrorLog:  log.New(io.Discard, "", 0), // clients routinely cancel blocking queries
	})
	p.server.Config.ConnState = p.countConnection
	p.server.Start()
	return p
}

func (p *countingProxy) close() {
	p.server.Close()
	p.transport.CloseIdleConnections()
}

func (p *countingProxy) countConnection(_ net.Conn, state http.ConnState) {
	switch state {
	case http.StateNew:
		// The server reports new connections one at a time, so no other store interferes.
		open := p.openConns.Add(1)
		p.peakConns.Store(max(p.peakConns.Load(), open))
	case http.StateClosed:
		p.openConns.Add(-1)
	}
}

// RoundTrip sends a request to Consul.
func (p *countingProxy) RoundTrip(req *http.Request) (*http.Response, error) {
	p.requests.Add(1)
	if req.URL.Path == p.blockedPath {
		refusal := httptest.NewRecorder()
		http.Error(refusal, "Endpoint is blocked by agent configuration", http.StatusForbidden)
		return refusal.Result(), nil
	}

	var requestBody bytes.Buffer
	if req.Body != nil {
		req.Body = io.NopCloser(io.TeeReader(req.Body, &requestBody))
	}
	resp, err := p.transport.RoundTrip(req)
	if err != nil {
		return nil, err
	}

	body, err := io.ReadAll(resp.Body)
	resp.Body.Close()
	if err != nil {
		return nil, err
	}
	resp.Body = io.NopCloser(bytes.NewReader(body))
	p.countResponse(resp, body)

	if strings.HasPrefix(req.URL.Path, "/v1/event/fire/") && resp.StatusCode == http.StatusOK {
		p.onEvent(req.URL.Query().Get("node"), requestBody.Bytes())
	}
	return resp, nil
}

func (p *countingProxy) countResponse(resp *http.Response, body []byte) {
	header, _ := httputil.DumpResponse(resp, false) // cannot fail without the body
	p.receivedBytes.Add(int64(len(header) + len(body)))

	uncompressed := len(body)
	if resp.Header.Get("Content-Encoding") == "gzip" {
		// The last four bytes of a gzip stream are the size of the original.
		uncompressed = int(binary.LittleEndian.Uint32(body[len(body)-4:]))
	}
	p.uncompressedBytes.Add(int64(len(header) + uncompressed))
}
