package exectest

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"time"
)

// An endpoint serves one route of the HTTP API. It returns a value to send as JSON, a []byte to
// send unchanged, or an error. An error is sent with status 500, unless it is an *httpError. The
// error messages are modelled on Consul's.
type endpoint func(*call) (any, error)

// routes returns the handler of the HTTP API. The names of the wildcards matter, because newCall
// builds error messages from them. For example, an empty {key_name...} produces Consul's error
// "Missing key name".
func (s *Server) routes() *http.ServeMux {
	endpoints := map[string]endpoint{
		"PUT /v1/session/create":                        sessionCreate,
		"PUT /v1/session/destroy/{session...}":          sessionDestroy,
		"PUT /v1/session/renew/{session...}":            sessionRenew,
		"GET /v1/session/info/{session...}":             sessionInfo,
		"GET /v1/session/list":                          sessionList,
		"GET /v1/session/node/{node_name...}":           sessionList,
		"GET /v1/kv/{key_name...}":                      kvGet,
		"PUT /v1/kv/{key_name...}":                      kvPut,
		"DELETE /v1/kv/{key_name...}":                   kvDelete,
		"PUT /v1/txn":                                   txn,
		"PUT /v1/event/fire/{name...}":                  eventFire,
		"GET /v1/catalog/datacenters":                   catalogDatacenters,
		"GET /v1/catalog/nodes":                         catalogNodes,
		"GET /v1/catalog/services":                      catalogServices,
		"GET /v1/catalog/service/{service_name...}":     catalogService,
		"GET /v1/catalog/gateway-services/{gateway...}": catalogGatewayServices,
		"GET /v1/catalog/node-services/{node_name...}":  catalogNodeServices,
		"GET /v1/coordinate/datacenters":                coordinateDatacenters,
		"GET /v1/health/state/{check_state...}":         healthState,
		"GET /v1/health/service/{service_name...}":      healthService,
		"GET /v1/health/node/{node_name...}":            healthNode,
		"GET /v1/internal/ui/nodes":                     uiNodes,
		"GET /v1/agent/members":                         agentMembers,
		"GET /v1/agent/self":                            agentSelf,
		"GET /v1/status/leader":                         statusLeader,
		"GET /v1/status/peers":                          statusPeers,
	}

	mux := http.NewServeMux()
	for pattern, e := range endpoints {
		mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
			s.serveEndpoint(w, r, e)
		})
	}
	return mux
}

// ServeHTTP serves a request to Consul's HTTP API. Unlike a request to [Server.URL], the request
// does not have to include the secret that is part of that URL.
//
// ServeHTTP panics with [http.ErrAbortHandler] if the client must not receive a response, which
// happens when a [Fault] drops the request or its response, the client gives up, or the cluster is
// closed.
func (s *Server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	defer func() {
		p := recover()
		if p == any(errRefused) {
			// The connection has already been accepted, so abort it instead of refusing it.
			panic(http.ErrAbortHandler)
		}
		if p != nil {
			panic(p)
		}
	}()
	s.serve(w, r)
}

// serve passes a request through the matching faults to its endpoint. It panics with errRefused or
// http.ErrAbortHandler if the client must not receive a response.
func (s *Server) serve(w http.ResponseWriter, r *http.Request) {
	s.mustMatchBubble()

	// Cancel the request when the cluster is closed.
	ctx, cancel := context.WithCancel(r.Context())
	defer cancel()
	stop := context.AfterFunc(s.ctx, cancel)
	defer stop()
	r = r.WithContext(ctx)

	// Buffer the body, because both Server.Requests and the endpoint need it.
	body, err := io.ReadAll(r.Body)
	if err != nil {
		panic(http.ErrAbortHandler)
	}
	r.Body = io.NopCloser(bytes.NewReader(body))

	handler, ok := s.admit(r, body)
	if !ok {
		panic(errRefused)
	}
	defer s.wg.Done()
	handler.ServeHTTP(w, r)
}

// admit records a request and returns its handler. It returns false if the cluster is closed.
// Otherwise the caller must call s.wg.Done after serving the request.
func (s *Server) admit(r *http.Request, body []byte) (http.Handler, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if s.closed {
		return nil, false
	}
	s.wg.Add(1)

	query := r.URL.Query()
	s.requests = append(s.requests, Request{
		Time:   time.Now(),
		Method: r.Method,
		Path:   r.URL.Path,
		Query:  query,
		Token:  r.Header.Get("X-Consul-Token"),
		Body:   body,
	})
	return s.withFaults(r, s.mux), true
}

// serveEndpoint calls an endpoint and sends its result.
func (s *Server) serveEndpoint(w http.ResponseWriter, r *http.Request, e endpoint) {
	var result any
	c, err := s.newCall(r, w.Header())
	if err == nil {
		result, err = e(c)
	}

	if r.Context().Err() != nil {
		panic(http.ErrAbortHandler) // the client gave up, or the cluster is closed
	}
	if err != nil {
		writeText(w, statusOf(err), err.Error())
		return
	}
	if raw, ok := result.([]byte); ok {
		writeText(w, http.StatusOK, string(raw))
		return
	}
	w.Header().Set("Content-Type", "application/json")
	writeText(w, http.StatusOK, mustMarshal(result))
}

// An httpError is a response with a status other than 200. The text may be empty.
type httpError struct {
	status int
	text   string
}

func (e *httpError) Error() string { return e.text }

func httpErrorf(status int, format string, args ...any) error {
	return &httpError{status: status, text: fmt.Sprintf(format, args...)}
}

// statusOf returns the HTTP status for an endpoint's error.
func statusOf(err error) int {
	var httpErr *httpError
	if errors.As(err, &httpErr) {
		return httpErr.status
	}
	return http.StatusInternalServerError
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

// mustMarshal returns value as JSON. It panics on an error, which cannot happen for the responses
// of this package.
func mustMarshal(value any) string {
	data, err := json.Marshal(value)
	if err != nil {
		panic(fmt.Sprintf("exectest: %v", err))
	}
	return string(data)
}
