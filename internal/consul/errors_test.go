package consul

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"strings"
	"testing"

	"github.com/hashicorp/consul/api"
)

// TestClassify checks which failures a retry may mend, and which requests
// certainly had no effect.
func TestClassify(t *testing.T) {
	status := func(code int, body string) error { return api.StatusError{Code: code, Body: body} }
	for _, test := range []struct {
		err                error
		transient, notSent bool
	}{
		{&net.OpError{Op: "dial", Err: errors.New("connection refused")}, true, true},
		{&net.OpError{Op: "read", Err: errors.New("connection reset")}, true, false},
		{io.ErrUnexpectedEOF, true, false},
		{status(429, "Your IP is issuing too many concurrent connections"), true, true},
		{status(500, "No cluster leader"), true, false},
		{status(429, "slow down"), true, false},
		{status(500, "rpc error making call: EOF"), true, false},
		{status(500, "rate limit exceeded, try again later or against a different server"), true, false},
		{status(503, "<html>reloading</html>"), true, false},
		{status(404, "<html>404 page not found</html>"), true, false},
		{status(408, "<html>408 Request Time-out</html>"), true, false},
		{status(403, "Permission denied"), false, false},
		{status(403, "ACL not found"), true, false},
		{status(500, "rpc error making call: ACL not found"), true, false},
		{status(400, "Bad request"), false, false},
		{status(500, "user event exceeds configured limit of 512 bytes"), false, false},
		{status(500, "Invalid node filter: missing closing )"), false, false},
		{ErrSessionLost, false, false},
	} {
		if transient, notSent := IsTransient(test.err), NotSent(test.err); transient != test.transient || notSent != test.notSent {
			t.Errorf("%v: transient %v, not sent %v; want %v, %v", test.err, transient, notSent, test.transient, test.notSent)
		}
	}
}

// TestUnknownToken has Consul not know the token. No permission would help, so
// the error asks for none.
func TestUnknownToken(t *testing.T) {
	op := Operation{Action: "list nodes", Permission: "node:read"}
	err := newTestClient(t).Try(t.Context(), op, func(context.Context) error { return api.StatusError{Code: 403, Body: "ACL not found"} })
	if !errors.Is(err, ErrPermissionDenied) || !strings.Contains(err.Error(), "does not know the token") || strings.Contains(err.Error(), op.Permission) {
		t.Errorf("error %v", err)
	}
}

// TestOutage has failures that end a run only before Consul has served it.
func TestOutage(t *testing.T) {
	untrusted := &tls.CertificateVerificationError{Err: errors.New("has expired")}
	for _, test := range []struct {
		err     error
		outlast bool // whether a run that was served rides it out
	}{
		{api.StatusError{Code: 403, Body: "<html>Forbidden</html>"}, true},
		{api.StatusError{Code: 401, Body: "who are you?"}, true},
		{api.StatusError{Code: 410, Body: "Gone"}, true},
		{api.StatusError{Code: 413, Body: "Request body too large"}, false},
		{untrusted, true},
		{api.StatusError{Code: 403, Body: "Permission denied: token with AccessorID 'x' lacks permission"}, false},
		{api.StatusError{Code: 500, Body: "rpc error making call: Permission denied"}, false},
		{api.StatusError{Code: 401, Body: "Coordinate support disabled"}, false},
	} {
		c := newTestClient(t)
		for _, served := range []bool{false, true} {
			c.Reached.Store(served)
			err := c.Try(t.Context(), Operation{Action: "read"}, func(context.Context) error { return test.err })
			if want := served && test.outlast; IsTransient(err) != want {
				t.Errorf("%v, served %v: transient %v, want %v", test.err, served, !want, want)
			}
		}
	}
}
