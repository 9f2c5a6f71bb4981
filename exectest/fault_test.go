package exectest

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/consul/api"
)

// An errorMatcher describes the error that a test wants.
type errorMatcher struct {
	description string
	matches     func(error) bool
}

// errorIs matches target and errors that wrap it. If target is nil, it matches success.
func errorIs(target error) errorMatcher {
	return errorMatcher{
		description: fmt.Sprint(target),
		matches:     func(err error) bool { return errors.Is(err, target) },
	}
}

// statusError matches a response with the status, and a body that contains text.
func statusError(status int, text string) errorMatcher {
	return errorMatcher{
		description: fmt.Sprintf("status %d with %q", status, text),
		matches:     func(err error) bool { return isStatusError(err, status, text) },
	}
}

// isConnectionRefused reports whether err says that a request was never sent.
func isConnectionRefused(err error) bool {
	var opErr *net.OpError
	return errors.As(err, &opErr) && opErr.Op == "dial" && errors.Is(err, syscall.ECONNREFUSED)
}

func TestFaultDecidesResponseAndEffectOfWrite(t *testing.T) {
	const clientTimeout = 10 * time.Second

	tests := []struct {
		name        string
		fault       Fault
		wantErr     errorMatcher
		wantStored  bool
		wantElapsed time.Duration
	}{
		{
			name:       "fault does not match",
			fault:      Fault{Match: Path("GET", "/v1/")},
			wantErr:    errorIs(nil),
			wantStored: true,
		},
		{
			name:    "Respond",
			fault:   Fault{Do: Respond(503, "busy")},
			wantErr: statusError(503, "busy"),
		},
		{
			name:    "Deny",
			fault:   Fault{Do: Deny},
			wantErr: statusError(403, "Permission denied"),
		},
		{
			name:        "Delay",
			fault:       Fault{Delay: 3 * time.Second},
			wantErr:     errorIs(nil),
			wantStored:  true,
			wantElapsed: 3 * time.Second,
		},
		{
			name:    "RefuseConnection",
			fault:   Fault{Do: RefuseConnection},
			wantErr: errorMatcher{description: "a refused connection", matches: isConnectionRefused},
		},
		{
			name:       "DropResponse",
			fault:      Fault{Do: DropResponse},
			wantErr:    errorIs(io.EOF),
			wantStored: true,
		},
		{
			name:        "Delay and DropResponse",
			fault:       Fault{Delay: time.Second, Do: DropResponse},
			wantErr:     errorIs(io.EOF),
			wantStored:  true,
			wantElapsed: time.Second,
		},
		{
			name:        "Hang",
			fault:       Fault{Do: Hang},
			wantErr:     errorIs(context.DeadlineExceeded),
			wantElapsed: clientTimeout,
		},
		{
			name:        "Delay beyond the client's timeout",
			fault:       Fault{Delay: time.Hour},
			wantErr:     errorIs(context.DeadlineExceeded),
			wantElapsed: clientTimeout,
		},
	}
	for _, test := range tests {
		runInBubble(t, test.name, func(t *testing.T) {
			srv := startServer(t)
			srv.Fault(test.fault)
			ctx, cancel := context.WithTimeout(t.Context(), clientTimeout)
			defer cancel()

			start := time.Now()
			_, err := srv.Client().KV().Put(&api.KVPair{Key: "a"}, new(api.WriteOptions).WithContext(ctx))

			if !test.wantErr.matches(err) {
				t.Errorf("error: got %v, want %s", err, test.wantErr.description)
			}
			if got := time.Since(start); got != test.wantElapsed {
				t.Errorf("duration: got %v, want %v", got, test.wantElapsed)
			}
			if got := len(srv.Keys("a")) == 1; got != test.wantStored {
				t.Errorf("key is stored: got %v, want %v", got, test.wantStored)
			}
		})
	}
}

func TestRefuseAndDropCloseSocketWithoutResponse(t *testing.T) {
	srv := startServer(t)
	kv := newSocketClient(t, srv).KV()

	for key, action := range map[string]Action{"refused": RefuseConnection, "dropped": DropResponse} {
		srv.Fault(Fault{Times: 1, Do: action})
		if _, err := kv.Put(&api.KVPair{Key: key}, nil); !errors.Is(err, io.EOF) {
			t.Errorf("%s: got error %v, want EOF", key, err)
		}
	}

	want := []string{"dropped"}
	if got := srv.Keys(""); !slices.Equal(got, want) {
		t.Errorf("stored keys: got %q, want %q", got, want)
	}
}

func TestFaultTimesCountsOnlyMatchingRequests(t *testing.T) {
	srv := startServer(t)
	c := newAPITester(t, srv.URL)
	srv.Fault(Fault{Match: Path("PUT", "/v1/kv/"), Times: 2, Do: Respond(500, "busy")})

	c.expect("GET kv/a", "404")
	c.expect("PUT kv/a", "500 busy")
	c.expect("PUT kv/a", "500 busy")
	c.expect("PUT kv/a", "true")
}

func TestFilteredByACLsHidesListUntilRemoved(t *testing.T) {
	srv := startServer(t)
	c := newAPITester(t, srv.URL)

	remove := srv.Fault(Fault{Do: FilteredByACLs})
	c.expect("GET catalog/nodes", "[]")
	c.expect("GET catalog/nodes#X-Consul-Results-Filtered-By-ACLs", "true")

	remove()
	remove() // does nothing
	c.expect("GET catalog/nodes#Node", "localhost")
}

func TestOlderFaultPassesRequestToNewerOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		srv := startServer(t)
		srv.Fault(Fault{Delay: time.Second})
		srv.Fault(Fault{Delay: time.Second, Do: Respond(500, "newer")})

		start := time.Now()
		_, err := srv.Client().KV().Put(&api.KVPair{Key: "a"}, nil)

		if !isStatusError(err, 500, "newer") {
			t.Errorf("error: got %v, want the response of the newer fault", err)
		}
		if got := time.Since(start); got != 2*time.Second {
			t.Errorf("duration: got %v, want 2s, the sum of both delays", got)
		}
	})
}
