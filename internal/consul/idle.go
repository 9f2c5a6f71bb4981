package consul

import (
	"net/http"
	"net/http/httptrace"
	"sync/atomic"
	"time"
)

const (
	// usualAnswerTime is how long a healthy Consul takes at most. A request that is cancelled earlier says
	// nothing about its connection.
	usualAnswerTime = 50 * time.Millisecond

	// defaultWaitTime is how long Consul blocks a query that has no parameter "wait".
	defaultWaitTime = 5 * time.Minute
)

// An idleTransport replaces its idle connections when a request has waited in vain on one of them. A firewall
// may have forgotten them all, and each would cost another request its deadline.
//
// [Pool.discardIfStale] does as much for any client, but only for the requests of a call that is in progress.
type idleTransport struct {
	transport *http.Transport
	isInDoubt atomic.Bool // whether the idle connections may be dead
}

// RoundTrip implements [http.RoundTripper].
func (t *idleTransport) RoundTrip(request *http.Request) (*http.Response, error) {
	if t.isInDoubt.Load() {
		return t.tryNewConnection(request)
	}

	var isReused atomic.Bool
	ctx := httptrace.WithClientTrace(request.Context(), &httptrace.ClientTrace{
		GotConn: func(info httptrace.GotConnInfo) { isReused.Store(info.Reused) },
	})

	began := time.Now()
	response, err := t.transport.RoundTrip(request.WithContext(ctx))
	if err != nil && isReused.Load() && time.Since(began) > answerTime(request) {
		t.isInDoubt.Store(true)
	}
	return response, err
}

// tryNewConnection sends a request on a connection of its own, and ends the doubt. The idle connections are
// closed only if the agent has granted that one: they may be alive, and irreplaceable at the agent's limit.
func (t *idleTransport) tryNewConnection(request *http.Request) (*http.Response, error) {
	single := t.transport.Clone()
	single.DisableKeepAlives = true
	response, err := single.RoundTrip(request)

	isGranted := err == nil && response.StatusCode != http.StatusTooManyRequests
	isFirstToEnd := t.isInDoubt.Swap(false)
	if isGranted && isFirstToEnd {
		t.transport.CloseIdleConnections()
	}
	return response, err
}

// CloseIdleConnections lets [http.Client.CloseIdleConnections] reach the transport.
func (t *idleTransport) CloseIdleConnections() {
	t.transport.CloseIdleConnections()
}

// answerTime returns how long a healthy Consul may take to answer a request, which may be a blocking query.
func answerTime(request *http.Request) time.Duration {
	query := request.URL.Query()
	if !query.Has("index") && !query.Has("hash") {
		return usualAnswerTime
	}

	wait, err := time.ParseDuration(query.Get("wait"))
	if err != nil {
		wait = defaultWaitTime
	}
	maxJitter := wait / 16 // Consul adds it to the wait time
	return wait + maxJitter + usualAnswerTime
}
