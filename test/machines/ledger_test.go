//go:build machines && linux

package machines

import (
	"net"
	"net/http"
	"path"
	"slices"
	"strings"
	"sync"
	"testing"
)

// A ledger records what the guests have done: "ledger deploy" on web-01 adds the entry "web-01/deploy".
// It is on the host, so that it survives a power loss without flushing a guest's disk.
type ledger struct {
	mu      sync.Mutex
	entries []string
}

// startLedger starts a ledger at the address that guest/ledger.sh uses.
func startLedger(t *testing.T) *ledger {
	listener, err := net.Listen("tcp", serverAddress+":9000")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { listener.Close() })

	l := &ledger{}
	go http.Serve(listener, l)
	return l
}

// ServeHTTP adds the request's path as an entry.
func (l *ledger) ServeHTTP(_ http.ResponseWriter, request *http.Request) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.entries = append(l.entries, strings.TrimPrefix(request.URL.Path, "/"))
}

// clear removes all entries.
func (l *ledger) clear() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.entries = nil
}

// find returns the entries that match a pattern of [path.Match], in the order of their arrival.
func (l *ledger) find(pattern string) []string {
	l.mu.Lock()
	defer l.mu.Unlock()

	var found []string
	for _, entry := range l.entries {
		if matches, _ := path.Match(pattern, entry); matches {
			found = append(found, entry)
		}
	}
	return found
}

// waitFor waits until the ledger has an entry.
func (l *ledger) waitFor(t *testing.T, entry string) {
	t.Helper()
	waitUntil(t, "the ledger has "+entry, func() bool { return len(l.find(entry)) > 0 })
}

// check checks that exactly these entries match a pattern, in this order.
func (l *ledger) check(t *testing.T, pattern string, want ...string) {
	t.Helper()

	if got := l.find(pattern); !slices.Equal(got, want) {
		t.Errorf("for %s, the ledger has %q, want %q", pattern, got, want)
	}
}
