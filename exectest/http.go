package exectest

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"
)

const (
	// maxBody is Consul's default limit for a value and for a transaction, in
	// bytes.
	maxBody = 512 * 1024

	// maxTxnOps is the limit for a transaction's operations in Consul up to
	// 1.12. Newer servers take 128.
	maxTxnOps = 64

	// defaultWait and maxWait are Consul's default and maximum wait of a
	// blocking query.
	defaultWait = 300 * time.Second
	maxWait     = 600 * time.Second
)

// An httpError is an answer with a status other than 200. The text may be
// empty.
type httpError struct {
	status int
	text   string
}

func (e *httpError) Error() string { return e.text }

// A call is one request to the HTTP API.
type call struct {
	*http.Request
	srv    *Server
	dc     *datacenter
	params url.Values
	header http.Header // of the answer
	id     string      // the rest of the path after the endpoint
	body   []byte

	missing bool // see read
}

// An endpoint answers a call. It returns a value to send as JSON, a []byte to
// send unchanged, or an error: a *httpError, or any other error for a 500.
type endpoint func(*call) (any, error)

// routes has the endpoints. A wildcard has the name by which Consul says that it is missing.
func (s *Server) routes() *http.ServeMux {
	mux := http.NewServeMux()
	for pattern, serve := range map[string]endpoint{
		"PUT /v1/session/create":                       sessionCreate,
		"PUT /v1/session/destroy/{session...}":         sessionDestroy,
		"PUT /v1/session/renew/{session...}":           sessionRenew,
		"GET /v1/session/info/{session...}":            sessionInfo,
		"GET /v1/session/list":                         sessionList,
		"GET /v1/session/node/{node_name...}":          sessionList,
		"GET /v1/kv/{key_name...}":                     kvGet,
		"PUT /v1/kv/{key_name...}":                     kvPut,
		"DELETE /v1/kv/{key_name...}":                  kvDelete,
		"PUT /v1/txn":                                  txn,
		"PUT /v1/event/fire/{name...}":                 eventFire,
		"GET /v1/catalog/datacenters":                  catalogDatacenters,
		"GET /v1/catalog/nodes":                        catalogNodes,
		"GET /v1/catalog/services":                     catalogServices,
		"GET /v1/catalog/service/{service_name...}":    catalogService,
		"GET /v1/catalog/node-services/{node_name...}": catalogNodeServices,
		"GET /v1/coordinate/datacenters":               coordinateDatacenters,
		"GET /v1/health/state/{check_state...}":        healthState,
		"GET /v1/health/service/{service_name...}":     healthService,
		"GET /v1/health/node/{node_name...}":           healthNode,
		"GET /v1/internal/ui/nodes":                    uiNodes,
		"GET /v1/agent/self":                           agentSelf,
		"GET /v1/status/leader":                        statusLeader,
		"GET /v1/status/peers":                         statusPeers,
	} {
		mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) { s.answer(w, r, serve) })
	}
	return mux
}

// ServeHTTP answers a request to Consul's HTTP API. Unlike [Server.URL], it needs
// no secret. It panics with http.ErrAbortHandler if the client gets no answer: a
// [Fault] lost it, the client gave up, or the cluster is closed.
func (s *Server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	defer func() {
		if p := recover(); p == errRefused {
			panic(http.ErrAbortHandler)
		} else if p != nil {
			panic(p)
		}
	}()
	s.serve(w, r)
}

// serve answers a request through the matching faults. It panics with
// errRefused or http.ErrAbortHandler if the client gets no answer.
func (s *Server) serve(w http.ResponseWriter, r *http.Request) {
	s.mustBeInPlace()
	ctx, cancel := context.WithCancel(r.Context())
	defer cancel()
	defer context.AfterFunc(s.ctx, cancel)()
	r = r.WithContext(ctx)
	body, err := io.ReadAll(r.Body)
	if err != nil {
		panic(http.ErrAbortHandler)
	}
	r.Body = io.NopCloser(bytes.NewReader(body))

	handler, ok := s.begin(r, body)
	if !ok {
		panic(errRefused)
	}
	defer s.wg.Done()
	handler.ServeHTTP(w, r)
}

// begin records a request and returns its handler. It returns false if the
// cluster is closed.
func (s *Server) begin(r *http.Request, body []byte) (http.Handler, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return nil, false
	}
	s.wg.Add(1)
	query := r.URL.Query()
	s.requests = append(s.requests, Request{
		Time: time.Now(), Method: r.Method, Path: r.URL.Path, Query: query, Datacenter: query.Get("dc"), Token: r.Header.Get("X-Consul-Token"), Body: body,
	})
	return s.withFaults(r, s.mux), true
}

// answer calls the endpoint and sends its result.
func (s *Server) answer(w http.ResponseWriter, r *http.Request, serve endpoint) {
	value, err := s.call(w.Header(), r, serve)
	if r.Context().Err() != nil {
		panic(http.ErrAbortHandler) // the client gave up, or the cluster is closed
	}
	if err != nil {
		status := http.StatusInternalServerError
		if e := (*httpError)(nil); errors.As(err, &e) {
			status = e.status
		}
		writeText(w, status, err.Error())
		return
	}
	if raw, ok := value.([]byte); ok {
		writeText(w, http.StatusOK, string(raw))
		return
	}
	w.Header().Set("Content-Type", "application/json")
	writeText(w, http.StatusOK, marshal(value))
}

func (s *Server) call(header http.Header, r *http.Request, serve endpoint) (any, error) {
	_, wildcard, _ := strings.Cut(strings.TrimSuffix(r.Pattern, "...}"), "{")
	c := &call{Request: r, srv: s, params: r.URL.Query(), header: header, id: r.PathValue(wildcard)}
	c.body, _ = io.ReadAll(r.Body) // cannot fail: serve holds the body in memory
	c.dc = s.datacenter(c.params.Get("dc"))
	switch {
	case len(c.body) > maxBody:
		return nil, &httpError{http.StatusRequestEntityTooLarge,
			fmt.Sprintf("Request body(%d bytes) too large, max size: %d bytes.", len(c.body), maxBody)}
	case c.id == "" && wildcard != "" && !c.params.Has("recurse") && !c.params.Has("keys"):
		return nil, &httpError{http.StatusBadRequest, "Missing " + strings.ReplaceAll(wildcard, "_", " ")}
	case c.params.Has("stale") && c.params.Has("consistent"):
		return nil, &httpError{http.StatusBadRequest, "Cannot specify ?stale with ?consistent, conflicting semantics."}
	case c.dc == nil:
		return nil, errors.New("No path to datacenter")
	}
	return serve(c)
}

// writeText sends a status and a text, which may be empty.
func writeText(w http.ResponseWriter, status int, text string) {
	if text != "" && w.Header().Get("Content-Type") == "" {
		w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	}
	w.Header().Set("Content-Length", strconv.Itoa(len(text)))
	w.WriteHeader(status)
	io.WriteString(w, text)
}

func marshal(value any) string {
	data, err := json.Marshal(value)
	if err != nil {
		panic(fmt.Sprintf("exectest: %v", err)) // every type in this package can be marshaled
	}
	return string(data)
}

// read runs a query under the lock and sets the headers. A blocking query runs
// again after each signal until its index passes the client's. The query sets
// c.missing if its one item does not exist. An item that is still missing does
// not end the wait, whatever else changed.
func (c *call) read(changed *signal, query func() (index uint64)) {
	index := c.block(changed, query)
	c.header.Set("X-Consul-Index", strconv.FormatUint(index, 10))
	c.header.Set("X-Consul-Knownleader", "true")
	c.header.Set("X-Consul-Lastcontact", "0")
}

func (c *call) block(changed *signal, query func() uint64) uint64 {
	known := c.number("index") // 0 means no blocking
	wait, _ := time.ParseDuration(c.params.Get("wait"))
	if wait <= 0 {
		wait = defaultWait
	}
	wait = min(wait, maxWait)
	// Consul adds a random part of up to a sixteenth, to spread queries that
	// began together.
	timeout := time.NewTimer(wait + wait/16)
	defer timeout.Stop()
	for wasMissing := false; ; wasMissing = c.missing {
		c.srv.mu.Lock()
		index := query()
		wake, abandoned := *changed, c.dc.abandoned
		c.srv.mu.Unlock()
		if known == 0 || index > known && !(wasMissing && c.missing) {
			return index
		}
		select {
		case <-wake:
			continue
		case <-abandoned:
		case <-timeout.C:
		case <-c.Context().Done():
		}
		return index
	}
}

// write runs an update with the next index under the lock and wakes the
// blocking queries.
func (c *call) write(update func(index uint64)) {
	c.srv.mu.Lock()
	defer c.srv.mu.Unlock()
	update(c.dc.next())
	c.dc.changed.notify()
}

// number returns a parameter's value, or 0 without the parameter.
func (c *call) number(param string) uint64 {
	n, _ := strconv.ParseUint(c.params.Get(param), 10, 64)
	return n
}
