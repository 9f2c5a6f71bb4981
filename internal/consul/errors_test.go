package consul

import (
	"crypto/tls"
	"encoding/json"
	"errors"
	"io"
	"net"
	"net/url"
	"testing"

	"github.com/hashicorp/consul/api"
)

func TestErrorsSayWhetherARetryMayHelpAndIsSafe(t *testing.T) {
	tests := []struct {
		name          string
		err           error
		wantTransient bool
		wantNotSent   bool
	}{
		// Failures that certainly had no effect.
		{
			name:          "connection refused",
			err:           &net.OpError{Op: "dial", Err: errors.New("connection refused")},
			wantTransient: true,
			wantNotSent:   true,
		},
		{
			name:        "Consul's certificate is not trusted",
			err:         &tls.CertificateVerificationError{Err: errors.New("has expired")},
			wantNotSent: true,
		},
		{
			name:        "Consul wants a certificate",
			err:         &net.OpError{Op: "remote error", Err: errors.New("tls: certificate required")},
			wantNotSent: true,
		},
		{name: "connection limit", err: errTooManyConns, wantTransient: true, wantNotSent: true},

		// Other transient failures.
		{
			name:          "connection reset",
			err:           &net.OpError{Op: "read", Err: errors.New("connection reset")},
			wantTransient: true,
		},
		{
			name:          "TLS fails after the handshake",
			err:           &net.OpError{Op: "remote error", Err: errors.New("tls: bad record MAC")},
			wantTransient: true,
		},
		{name: "broken pipe", err: &net.OpError{Op: "write", Err: io.ErrClosedPipe}, wantTransient: true},
		{
			name:          "connection closed as it was reused",
			err:           &url.Error{Op: "Put", Err: errors.New("http: server closed idle connection")},
			wantTransient: true,
		},
		{name: "no server left", err: statusError(500, "No known Consul servers"), wantTransient: true},
		{name: "no route left", err: statusError(500, "No path to datacenter"), wantTransient: true},
		{name: "response cut short", err: io.ErrUnexpectedEOF, wantTransient: true},
		{name: "no leader", err: statusError(500, "No cluster leader"), wantTransient: true},
		{
			name:          "server lost",
			err:           statusError(500, "rpc error making call: EOF"),
			wantTransient: true,
		},
		{
			name: "rate limit of a server",
			err: statusError(500,
				"rate limit exceeded, try again later or against a different server"),
			wantTransient: true,
		},
		{name: "429 of a gateway", err: statusError(429, "slow down"), wantTransient: true},
		{
			name:          "503 of a gateway",
			err:           statusError(503, "<html>reloading</html>"),
			wantTransient: true,
		},
		{
			name:          "404 of a gateway",
			err:           statusError(404, "<html>404 page not found</html>"),
			wantTransient: true,
		},
		{
			name:          "408 of a gateway",
			err:           statusError(408, "<html>408 Request Time-out</html>"),
			wantTransient: true,
		},
		{
			name:          "token unknown to the agent",
			err:           statusError(403, "ACL not found"),
			wantTransient: true,
		},
		{
			name:          "token unknown to a server",
			err:           statusError(500, "rpc error making call: ACL not found"),
			wantTransient: true,
		},

		// Permanent failures.
		{name: "permission denied", err: statusError(403, "Permission denied")},
		{name: "web page in place of JSON", err: json.Unmarshal([]byte("<html>"), new(any))},
		{name: "no API at the path", err: statusError(404, "Invalid URL path: not a recognized endpoint")},
		{name: "bad request", err: statusError(400, "Bad request")},
		{name: "event too large", err: statusError(500, "user event exceeds configured limit of 512 bytes")},
		{name: "invalid filter", err: statusError(500, "Invalid node filter: missing closing )")},
		{name: "session lost", err: ErrSessionLost},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			if got := IsTransient(test.err); got != test.wantTransient {
				t.Errorf("IsTransient(%q) = %v, want %v", test.err, got, test.wantTransient)
			}
			if got := NotSent(test.err); got != test.wantNotSent {
				t.Errorf("NotSent(%q) = %v, want %v", test.err, got, test.wantNotSent)
			}
		})
	}
}

func TestAnswerWithoutAnIndexIsNotBelieved(t *testing.T) {
	if err := CheckAnswer(&api.QueryMeta{KnownLeader: true}, false); !IsTransient(err) {
		t.Errorf("got error %v, want a transient one", err)
	}
}

func TestDenialByConsulIsNotAttributedToAGateway(t *testing.T) {
	if err := statusError(403, "Permission denied"); ByGateway(err) {
		t.Errorf("ByGateway(%q) = true, want false", err)
	}
}

func TestSuccessIsNotTransient(t *testing.T) {
	if IsTransient(nil) {
		t.Error("IsTransient(nil) = true, want false: a retry loop would repeat a success")
	}
}
