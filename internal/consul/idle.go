package consul

import (
	"net/http"
	"net/http/httptrace"
	"sync/atomic"
	"time"
)

// An idleTransport closes the idle connections when a request has waited in vain on one of them. A firewall
// may have forgotten them all, and each would cost another request its deadline.
//
// [Pool.discardIfStale] does as much for any client, but only for the requests of a call that is in progress.
type idleTransport struct {
	base http.RoundTripper
}

// RoundTrip implements [http.RoundTripper].
func (t *idleTransport) RoundTrip(request *http.Request) (*http.Response, error) {
	var isReused atomic.Bool
	ctx := httptrace.WithClientTrace(request.Context(), &httptrace.ClientTrace{
		GotConn: func(info httptrace.GotConnInfo) { isReused.Store(info.Reused) },
	})

	began := time.Now()
	response, err := t.base.RoundTrip(request.WithContext(ctx))
	if err != nil && isReused.Load() && wasOverdue(request, began) {
		t.CloseIdleConnections()
	}
	return response, err
}

// CloseIdleConnections lets [http.Client.CloseIdleConnections] reach the base transport.
func (t *idleTransport) CloseIdleConnections() {
	closeIdleConnections(t.base)
}

// wasOverdue reports whether a request that has just failed should have had its answer by now. It is normal
// for a blocking query to have none, and for a request that is cancelled early.
func wasOverdue(request *http.Request, began time.Time) bool {
	query := request.URL.Query()
	if query.Has("index") || query.Has("hash") {
		return false
	}

	// The clock decides, because the Timeout of an http.Client may end a request just before its context.
	deadline, hasDeadline := request.Context().Deadline()
	if hasDeadline && !time.Now().Before(deadline) {
		return true
	}
	return time.Since(began) >= SlowRequest
}

// closeIdleConnections closes the idle connections of a transport, if it can.
func closeIdleConnections(transport http.RoundTripper) {
	if closer, ok := transport.(interface{ CloseIdleConnections() }); ok {
		closer.CloseIdleConnections()
	}
}
