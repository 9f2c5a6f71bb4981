package exectest

import (
	"context"
	"errors"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"
)

const (
	// maxBodySize is Consul's default size limit for a KV value and for a transaction, in bytes.
	maxBodySize = 512 * 1024

	// defaultWait and maxWait are Consul's default and maximum wait times for a blocking query.
	defaultWait = 300 * time.Second
	maxWait     = 600 * time.Second
)

// A call is one request to the HTTP API, parsed for the endpoint that serves it.
type call struct {
	ctx    context.Context // done when the client gives up or the cluster is closed
	srv    *Server
	dc     *datacenter // the datacenter that the request is addressed to
	arg    string      // the rest of the path after the route: a key, a name or an ID
	params url.Values
	body   []byte
	header http.Header // the header of the response

	// itemMissing is set by a query for a single item if that item does not exist. As long as the
	// item is missing, changes to other items do not make a blocking query return.
	itemMissing bool
}

// newCall parses a request and performs the checks that are common to all endpoints.
func (s *Server) newCall(r *http.Request, responseHeader http.Header) (*call, error) {
	// A route's pattern either has no wildcard or ends in one, such as {key_name...}.
	_, wildcard, _ := strings.Cut(strings.TrimSuffix(r.Pattern, "...}"), "{")
	body, _ := io.ReadAll(r.Body) // cannot fail: serve holds the body in memory
	params := r.URL.Query()

	c := &call{
		ctx:    r.Context(),
		srv:    s,
		dc:     s.datacenter(params.Get("dc")),
		arg:    r.PathValue(wildcard),
		params: params,
		body:   body,
		header: responseHeader,
	}

	needsArg := wildcard != "" && !c.isForPrefix()
	switch {
	case len(body) > maxBodySize:
		return nil, httpErrorf(http.StatusRequestEntityTooLarge,
			"Request body(%d bytes) too large, max size: %d bytes.", len(body), maxBodySize)
	case needsArg && c.arg == "":
		return nil, httpErrorf(http.StatusBadRequest,
			"Missing %s", strings.ReplaceAll(wildcard, "_", " "))
	case params.Has("stale") && params.Has("consistent"):
		return nil, httpErrorf(http.StatusBadRequest,
			"Cannot specify ?stale with ?consistent, conflicting semantics.")
	case c.dc == nil:
		return nil, errors.New("No path to datacenter")
	}
	return c, nil
}

// isForPrefix reports whether c.arg is a key prefix rather than a single key. A prefix may be
// empty.
func (c *call) isForPrefix() bool {
	return c.params.Has("recurse") || c.params.Has("keys")
}

// uintParam returns the value of a parameter, or 0 if it is missing or malformed.
func (c *call) uintParam(name string) uint64 {
	n, _ := strconv.ParseUint(c.params.Get(name), 10, 64)
	return n
}

// read calls query with Server.mu held, and sets the response headers. query must return the index
// of its result. If the request is a blocking query, read calls query again each time changed is
// notified, until that index exceeds the one that the client sent.
func (c *call) read(changed *signal, query func() (index uint64)) {
	index := c.block(changed, query)

	c.header.Set("X-Consul-Index", strconv.FormatUint(index, 10))
	c.header.Set("X-Consul-Knownleader", "true")
	c.header.Set("X-Consul-Lastcontact", "0")
}

// block implements the waiting for read. It returns the index of the last result.
func (c *call) block(changed *signal, query func() uint64) uint64 {
	clientIndex := c.uintParam("index")
	timeout := time.NewTimer(c.waitTime())
	defer timeout.Stop()

	for {
		wasMissing := c.itemMissing

		// Run the query and copy the signals in one critical section. Otherwise a change between
		// the two steps would be missed.
		c.srv.mu.Lock()
		index := query()
		wake := *changed
		rewound := c.dc.rewound
		c.srv.mu.Unlock()

		if clientIndex == 0 {
			return index // not a blocking query
		}
		stillMissing := wasMissing && c.itemMissing
		if index > clientIndex && !stillMissing {
			return index
		}

		select {
		case <-wake:
			// Query again.
		case <-rewound:
			return index
		case <-timeout.C:
			return index
		case <-c.ctx.Done():
			return index
		}
	}
}

// waitTime returns how long a blocking query waits for a change.
func (c *call) waitTime() time.Duration {
	wait, _ := time.ParseDuration(c.params.Get("wait"))
	if wait <= 0 {
		wait = defaultWait
	}
	wait = min(wait, maxWait)

	// Consul adds a random jitter of up to one sixteenth. Simulate the worst case.
	return wait + wait/16
}

// write calls update with the datacenter's next index while holding Server.mu, and then wakes the
// blocking queries.
func (c *call) write(update func(index uint64)) {
	c.srv.mu.Lock()
	defer c.srv.mu.Unlock()

	update(c.dc.nextIndex())
	c.dc.changed.notify()
}
