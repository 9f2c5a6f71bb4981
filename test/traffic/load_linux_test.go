//go:build long

package traffic

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"
)

const requestsPerSecond = 17

// A load sends requests at a steady rate, whether or not the earlier ones have been answered.
type load struct {
	cancel  context.CancelFunc
	running sync.WaitGroup

	mu       sync.Mutex
	requests []request // in the order in which they began
}

type request struct {
	began   time.Time
	ended   time.Time // zero while it is in progress
	node    string    // that has answered
	release string
	err     error
}

// startLoad sends requests to a port until stop is called, or the test ends.
func startLoad(t *testing.T, port int) *load {
	ctx, cancel := context.WithCancel(t.Context())
	l := &load{cancel: cancel}
	t.Cleanup(l.stop)

	l.running.Go(func() {
		for range time.Tick(time.Second / requestsPerSecond) {
			if ctx.Err() != nil {
				return
			}
			l.running.Go(func() { l.send(port) })
		}
	})
	return l
}

// stop returns when the last request has ended.
func (l *load) stop() {
	l.cancel()
	l.running.Wait()
}

func (l *load) send(port int) {
	l.mu.Lock()
	i := len(l.requests)
	l.requests = append(l.requests, request{began: time.Now()})
	l.mu.Unlock()

	body, err := get(port)

	l.mu.Lock()
	defer l.mu.Unlock()
	r := &l.requests[i]
	r.ended = time.Now()
	r.node, r.release, _ = strings.Cut(body, " ")
	r.err = err
}

// client reuses no connection, because net/http silently repeats a request that fails on a reused one.
var client = &http.Client{Transport: &http.Transport{DisableKeepAlives: true}, Timeout: waitTimeout}

func get(port int) (string, error) {
	response, err := client.Get("http://" + address(port))
	if err != nil {
		return "", err
	}
	defer response.Body.Close()

	if response.StatusCode != http.StatusOK {
		return "", errors.New(response.Status)
	}
	body, err := io.ReadAll(response.Body)
	return string(body), err
}

// since returns the requests that began at start or later.
func (l *load) since(start time.Time) []request {
	l.mu.Lock()
	defer l.mu.Unlock()

	first, _ := slices.BinarySearchFunc(l.requests, start, func(r request, t time.Time) int {
		return r.began.Compare(t)
	})
	return slices.Clone(l.requests[first:])
}

// firstAnswer returns the first request since start that a node has answered, or nil.
func (l *load) firstAnswer(node string, start time.Time) *request {
	for _, r := range l.since(start) {
		if r.node == node {
			return &r
		}
	}
	return nil
}

// hasEndedUpTo reports whether all requests have ended that began at last or earlier.
func (l *load) hasEndedUpTo(last time.Time) bool {
	l.mu.Lock()
	defer l.mu.Unlock()

	isPending := func(r request) bool { return r.ended.IsZero() && !r.began.After(last) }
	return !slices.ContainsFunc(l.requests, isPending)
}

func (l *load) failures() []string {
	var failures []string
	for _, r := range l.since(time.Time{}) {
		if r.err != nil {
			failures = append(failures, fmt.Sprintf("%s: %v", r.began.Format("15:04:05.000"), r.err))
		}
	}
	return failures
}
