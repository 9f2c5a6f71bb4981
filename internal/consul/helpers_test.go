package consul

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net/http"
	"strings"
	"testing"

	"github.com/consulexec/consulexec/internal/testsupport/testenv"
	"github.com/hashicorp/consul/api"
)

func TestMain(m *testing.M) {
	testenv.UnsetConsulVariables()
	testenv.SetParallel(8)
	m.Run()
}

// Refusals by Consul's limits, in its words.
var (
	errTooManyConns = statusError(http.StatusTooManyRequests,
		"Your IP is issuing too many concurrent connections")
	errRateLimited = statusError(http.StatusTooManyRequests,
		"rate limit exceeded, try again later or against a different server")
)

// statusError returns the API client's error for a response.
func statusError(code int, body string) error {
	return api.StatusError{Code: code, Body: body}
}

// newTestClient returns a Client with a pool of its own, which ends with the test. It
// has no API client, so the test supplies the outcome of each request.
func newTestClient(t *testing.T) *Client {
	connection := &Connection{Client: new(api.Client)}
	pool := connection.Open()
	t.Cleanup(pool.Release)

	return &Client{Pool: pool, Log: slog.New(slog.DiscardHandler)}
}

// newAPIClient returns an API client with the given configuration.
func newAPIClient(t *testing.T, config api.Config) *api.Client {
	t.Helper()

	client, err := api.NewClient(&config)
	if err != nil {
		t.Fatalf("NewClient: %v", err)
	}
	return client
}

// succeed is a request that succeeds at once.
func succeed(context.Context) error { return nil }

// failWith returns a request that fails at once with err.
func failWith(err error) func(context.Context) error {
	return func(context.Context) error { return err }
}

// hang is a request that gets no answer.
func hang(ctx context.Context) error {
	<-ctx.Done()
	return ctx.Err()
}

// sessionRequest returns a real request that creates a session through apiClient.
func sessionRequest(c *Client, apiClient *api.Client) func(context.Context) error {
	return func(ctx context.Context) error {
		_, _, err := apiClient.Session().CreateNoChecks(nil, c.Write(ctx))
		return err
	}
}

// checkErrorIs checks that err wraps want.
func checkErrorIs(t *testing.T, err, want error) {
	t.Helper()

	if !errors.Is(err, want) {
		t.Errorf("got error %v, want one that wraps %q", err, want)
	}
}

// checkErrorHas checks that there is an error, and that its text contains want.
func checkErrorHas(t *testing.T, err error, want string) {
	t.Helper()

	if err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("got error %v, want one with %q", err, want)
	}
}

// checkErrorLacks checks that there is an error, and that its text lacks unwanted.
func checkErrorLacks(t *testing.T, err error, unwanted string) {
	t.Helper()

	if err == nil || strings.Contains(err.Error(), unwanted) {
		t.Errorf("got error %v, want one without %q", err, unwanted)
	}
}

// respondWith returns a handler that gives every request the same response.
func respondWith(code int, body string) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(code)
		io.WriteString(w, body)
	})
}
