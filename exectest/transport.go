package exectest

import (
	"context"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httptrace"
	"syscall"
)

// A transport serves requests without a socket, on the client's goroutine.
type transport struct {
	srv *Server
}

// RoundTrip serves a request, and fails in the same ways as a network connection. It returns a dial
// error if the request did not reach the cluster, io.EOF if the response was lost, and the
// context's cause if the client gave up.
func (t transport) RoundTrip(r *http.Request) (*http.Response, error) {
	ctx := r.Context()
	if ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}
	// Return an error instead of panicking, because this may not be the test's goroutine.
	if err := t.srv.checkBubble(); err != nil {
		return nil, err
	}

	traceHeader(r)

	recorder := httptest.NewRecorder()
	err := t.serve(recorder, serverRequest(r))
	if ctx.Err() != nil {
		return nil, context.Cause(ctx) // takes precedence over err, which it may have caused
	}
	if err != nil {
		return nil, err
	}

	response := recorder.Result()
	response.Request = r
	return response, nil
}

// traceHeader reports the request's header fields to its httptrace.ClientTrace, as an
// http.Transport does. Package consulexec uses the trace to learn whether a denied request carried
// a token.
func traceHeader(r *http.Request) {
	trace := httptrace.ContextClientTrace(r.Context())
	if trace == nil || trace.WroteHeaderField == nil {
		return
	}
	for name, values := range r.Header {
		trace.WroteHeaderField(name, values)
	}
}

// serve serves a request, and converts the panics of Server.serve to network errors.
func (t transport) serve(w http.ResponseWriter, r *http.Request) (err error) {
	defer r.Body.Close()
	defer func() {
		switch p := recover(); p {
		case nil:
			return
		case errRefused:
			err = &net.OpError{Op: "dial", Net: "tcp", Addr: &net.TCPAddr{}, Err: syscall.ECONNREFUSED}
		case http.ErrAbortHandler:
			err = io.EOF
		default:
			panic(p)
		}
	}()

	t.srv.serve(w, r)
	return nil
}

// serverRequest converts a client's request to the form that an http.Server passes to its handler.
func serverRequest(r *http.Request) *http.Request {
	incoming := r.Clone(r.Context())
	incoming.RequestURI = r.URL.RequestURI()
	incoming.RemoteAddr = "127.0.0.1:1"
	if incoming.Host == "" {
		incoming.Host = r.URL.Host
	}
	if incoming.Body == nil {
		incoming.Body = http.NoBody
	}
	return incoming
}
