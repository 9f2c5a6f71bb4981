package consulexec

import (
	"errors"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"
)

func TestInvalidEnvironmentIsAnError(t *testing.T) {
	t.Setenv("CONSUL_HTTP_SSL", "yes")

	_, clientErr := NewClient(nil)
	_, newErr := New("x")
	_, statusErr := Status(t.Context(), "deploy-57")

	for name, err := range map[string]error{"NewClient": clientErr, "New": newErr, "Status": statusErr} {
		if err == nil || !strings.Contains(err.Error(), "CONSUL_HTTP_SSL") {
			t.Errorf("%s: got the error %v, want one that names the variable", name, err)
		}
	}
}

func TestDefaultClientLeavesNoConnectionOpen(t *testing.T) {
	var numOpen atomic.Int32
	agent := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		http.Error(w, "Permission denied", http.StatusForbidden)
	}))
	agent.Config.ConnState = func(_ net.Conn, state http.ConnState) {
		switch state {
		case http.StateNew:
			numOpen.Add(1)
		case http.StateClosed:
			numOpen.Add(-1)
		}
	}
	agent.Start()
	defer agent.Close()
	t.Setenv("CONSUL_HTTP_ADDR", agent.URL)

	_, runErr := Run(t.Context(), "x", WithID("deploy-57", time.Hour))
	_, statusErr := Status(t.Context(), "deploy-57")
	errs := []error{runErr, statusErr}
	for _, err := range ListRuns(t.Context()) {
		errs = append(errs, err)
	}
	for _, err := range errs {
		if !errors.Is(err, ErrPermissionDenied) {
			t.Errorf("got the error %v, want the agent's refusal", err)
		}
	}

	deadline := time.Now().Add(10 * time.Second)
	for numOpen.Load() > 0 {
		if time.Now().After(deadline) {
			t.Fatalf("%d connections are open, want none", numOpen.Load())
		}
		time.Sleep(time.Millisecond)
	}
}

func TestNewRejectsInvalidToken(t *testing.T) {
	checkInvalidOptions(t, []invalidOption{
		{name: "empty token", option: WithToken(""), want: `WithToken(""): is empty`},
		{name: "newline in the token", option: WithToken("sesame\n"), want: "WithToken: has a character"},
		{name: "token is not ASCII", option: WithToken("sesäme"), want: "WithToken: has a character"},
	})
}
