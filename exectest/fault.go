package exectest

import (
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"time"
)

// A Fault describes a failure between the cluster and its HTTP clients. Inject it with
// [Server.Fault]. Faults do not affect the nodes' own writes to Consul, such as output and exit
// statuses.
type Fault struct {
	// Match reports whether the fault applies to a request. If Match is nil, the fault applies to
	// all requests. Match must not call methods of the [Server] or read the request's body. [Path]
	// returns a suitable function.
	Match func(*http.Request) bool

	// Times is the maximum number of requests that the fault affects. Zero means no limit.
	Times int

	// Delay is how long a request waits before Do is called.
	Delay time.Duration

	// Do responds to the request. If Do is nil, the cluster responds as usual after Delay.
	Do Action
}

// An Action responds to a request in place of the cluster. It may call next to pass the request on
// to the cluster. An Action runs on the goroutine that serves the request.
//
// This package provides [RefuseConnection], [DropResponse], [Hang], [Respond], [Deny] and
// [FilteredByACLs]. You can also write your own.
type Action func(w http.ResponseWriter, r *http.Request, next http.Handler)

// Fault injects f and returns a function that removes it.
//
// If several faults match a request, they handle it in the order in which they were injected. The
// request passes from one fault to the following one when the earlier fault's [Action] calls next.
func (s *Server) Fault(f Fault) (remove func()) {
	s.mu.Lock()
	defer s.mu.Unlock()

	fault := &f
	s.faults = append(s.faults, fault)

	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.removeFault(fault)
	}
}

// removeFault removes a fault, if it is still there. The caller holds Server.mu.
func (s *Server) removeFault(fault *Fault) {
	s.faults = slices.DeleteFunc(s.faults, func(f *Fault) bool { return f == fault })
}

// withFaults wraps handler in the faults that match the request, and counts the request against
// each fault's Times limit. The caller holds Server.mu.
func (s *Server) withFaults(r *http.Request, handler http.Handler) http.Handler {
	faults := slices.Clone(s.faults) // the loop removes from s.faults

	// Wrapping from the newest to the oldest puts the oldest outermost.
	for _, fault := range slices.Backward(faults) {
		if fault.Match != nil && !fault.Match(r) {
			continue
		}
		if fault.Times > 0 {
			fault.Times--
			if fault.Times == 0 {
				s.removeFault(fault)
			}
		}
		handler = fault.wrap(handler)
	}
	return handler
}

// wrap returns a handler that applies the fault's Delay and Do in front of next.
func (f *Fault) wrap(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !sleep(r.Context(), f.Delay) {
			panic(http.ErrAbortHandler)
		}
		if f.Do == nil {
			next.ServeHTTP(w, r)
			return
		}
		f.Do(w, r, next)
	})
}

// Path returns a function for [Fault.Match] that matches requests with the given method whose path
// begins with prefix, such as "/v1/kv/". An empty method matches all methods.
//
// Path panics if the function could never match a request to the HTTP API, because the method is
// not in upper case or the prefix is outside "/v1/".
func Path(method, prefix string) func(*http.Request) bool {
	const root = "/v1/"
	isInAPI := strings.HasPrefix(prefix, root) || strings.HasPrefix(root, prefix)
	if method != strings.ToUpper(method) || !isInAPI {
		const example = `Path("PUT", "/v1/kv/")`
		panic(fmt.Sprintf("exectest: Path(%q, %q) matches no request: want a call such as %s",
			method, prefix, example))
	}

	return func(r *http.Request) bool {
		matchesMethod := method == "" || r.Method == method
		return matchesMethod && strings.HasPrefix(r.URL.Path, prefix)
	}
}

// errRefused is the value that an HTTP handler panics with to refuse the connection.
var errRefused = errors.New("exectest: connection refused")

// RefuseConnection is an [Action] that keeps the request from reaching the cluster. A client
// returned by [Server.Client] sees a "connection refused" error. A client that connects to
// [Server.URL] sees its connection closed without a response.
func RefuseConnection(http.ResponseWriter, *http.Request, http.Handler) {
	panic(errRefused)
}

// DropResponse is an [Action] that lets the cluster execute the request, but then discards the
// response and closes the client's connection.
func DropResponse(_ http.ResponseWriter, r *http.Request, next http.Handler) {
	next.ServeHTTP(httptest.NewRecorder(), r)
	panic(http.ErrAbortHandler)
}

// Hang is an [Action] that keeps the request from reaching the cluster, and never
// responds. It blocks until the client gives up or the [Server] is closed.
func Hang(_ http.ResponseWriter, r *http.Request, _ http.Handler) {
	<-r.Context().Done()
	panic(http.ErrAbortHandler)
}

// Respond returns an [Action] that responds with an HTTP status and a text body. The
// request does not reach the cluster.
func Respond(status int, body string) Action {
	return func(w http.ResponseWriter, _ *http.Request, _ http.Handler) {
		writeText(w, status, body)
	}
}

// Deny is an [Action] that responds with status 403 and "Permission denied", as
// Consul does if the token lacks a permission.
func Deny(w http.ResponseWriter, _ *http.Request, _ http.Handler) {
	writeText(w, http.StatusForbidden, "Permission denied")
}

// FilteredByACLs is an [Action] for requests that return a list. It responds with an empty list and
// sets the header X-Consul-Results-Filtered-By-ACLs to true, as Consul does if the token is not
// allowed to read any of the items.
func FilteredByACLs(w http.ResponseWriter, r *http.Request, next http.Handler) {
	unfiltered := httptest.NewRecorder()
	next.ServeHTTP(unfiltered, r)

	maps.Copy(w.Header(), unfiltered.Header())
	w.Header().Set("X-Consul-Results-Filtered-By-ACLs", "true")

	empty := "[]"
	if strings.HasPrefix(unfiltered.Body.String(), "{") {
		empty = "{}" // /v1/catalog/services returns an object
	}
	writeText(w, unfiltered.Code, empty)
}
