package realtime

import (
	"context"
	"crypto/tls"
	"encoding/pem"
	"errors"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/testsupport/credentials"
	"github.com/consulexec/consulexec/internal/testsupport/testenv"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

// writeFileOf writes the file that an environment variable names.
func writeFileOf(t *testing.T, variable string, content []byte) {
	if err := os.WriteFile(os.Getenv(variable), content, 0o600); err != nil {
		t.Error(err)
	}
}

// startWithTokenFile starts a cluster with the node "a". The environment names it, and a file with
// the token "old".
func startWithTokenFile(t *testing.T, command exectest.Handler) *exectest.Server {
	srv := exectest.NewServer(exectest.Node("a", exectest.Run(command)))
	t.Cleanup(srv.Close)

	t.Setenv(api.HTTPAddrEnvName, srv.URL)
	t.Setenv(api.HTTPTokenFileEnvName, filepath.Join(t.TempDir(), "token"))
	writeFileOf(t, api.HTTPTokenFileEnvName, []byte("old"))
	return srv
}

var refuseToken = exectest.Respond(http.StatusForbidden, "ACL not found")

// rotateToken writes the token "new" to the file, and makes the cluster refuse any other.
func rotateToken(t *testing.T, srv *exectest.Server) {
	writeFileOf(t, api.HTTPTokenFileEnvName, []byte("new"))
	srv.Fault(exectest.Fault{
		Match: func(r *http.Request) bool { return r.Header.Get("X-Consul-Token") != "new" },
		Do:    refuseToken,
	})
}

// rotationDuring rotates the token while a matching request is in flight, and refuses that request.
func rotationDuring(t *testing.T, srv *exectest.Server, match func(*http.Request) bool) <-chan struct{} {
	rotated := make(chan struct{})
	srv.Fault(exectest.Fault{
		Match: match,
		Times: 1,
		Do: func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			rotateToken(t, srv)
			close(rotated)
			refuseToken(w, r, next)
		},
	})
	return rotated
}

func checkLastToken(t *testing.T, srv *exectest.Server, want string) {
	t.Helper()
	requests := srv.Requests()
	checkText(t, "the token of the last request", requests[len(requests)-1].Token, want)
}

func TestTokenFileIsReadAgainAfterTheGate(t *testing.T) {
	srv := exectest.NewServer(exectest.Node("a", exectest.Run(exectest.Answer("", 0))))
	defer srv.Close()

	tokenFile := filepath.Join(t.TempDir(), "token")
	writeToken := func(token string) {
		if err := os.WriteFile(tokenFile, []byte(token), 0o600); err != nil {
			t.Error(err)
		}
	}
	writeToken("old")
	t.Setenv(api.HTTPAddrEnvName, srv.URL)
	t.Setenv(api.HTTPTokenFileEnvName, tokenFile)

	gate := func(context.Context, []string, *consulexec.Result) error {
		writeToken("the new one")
		return nil
	}
	_, err := consulexec.Run(t.Context(), "x", withID, consulexec.WithGate(gate))
	checkNoError(t, err)

	requests := srv.Requests()
	if got := requests[0].Token; got != "old" {
		t.Errorf("the first request has the token %q, want %q", got, "old")
	}
	if got := requests[len(requests)-1].Token; got != "the new one" {
		t.Errorf("the last request has the token %q, want %q", got, "the new one")
	}
}

func TestTokenFileIsReadAgainAfterAWait(t *testing.T) {
	testenv.SkipIfShort(t)
	srv := exectest.NewServer(exectest.Node("a", exectest.Run(succeeds)))
	defer srv.Close()

	tokenFile := filepath.Join(t.TempDir(), "token")
	writeToken := func(token string) { checkNoError(t, os.WriteFile(tokenFile, []byte(token), 0o600)) }
	writeToken("old")
	t.Setenv(api.HTTPAddrEnvName, srv.URL)
	t.Setenv(api.HTTPTokenFileEnvName, tokenFile)

	_, err := consulexec.Run(t.Context(), "x", batchesOfOne, consulexec.WithMinHealthyTime(time.Millisecond),
		testutil.AtFirstWait(func() { writeToken("new") }))
	checkNoError(t, err)

	requests := srv.Requests()
	checkText(t, "the token of the last request", requests[len(requests)-1].Token, "new")
}

func TestTokenIsRotatedDuringAWait(t *testing.T) {
	testenv.SkipIfShort(t)
	srv := startWithTokenFile(t, succeeds)

	_, err := consulexec.Run(t.Context(), "x", withID, batchesOfOne,
		consulexec.WithMinHealthyTime(time.Second),
		testutil.AtFirstWait(func() { rotationDuring(t, srv, healthReads) }))

	checkNoError(t, err)
	checkLastToken(t, srv, "new")
}

func TestTokenIsRotatedDuringACommand(t *testing.T) {
	var rotated <-chan struct{}
	srv := startWithTokenFile(t, func(ctx context.Context, _ *exectest.Job) int {
		select {
		case <-rotated:
		case <-ctx.Done():
		}
		return 0
	})
	isBlocking := func(r *http.Request) bool { return r.URL.Query().Has("index") }
	rotated = rotationDuring(t, srv, isBlocking)

	_, err := consulexec.Run(t.Context(), "x")

	checkNoError(t, err)
	checkLastToken(t, srv, "new")
}

func TestTokenIsRotatedDuringFollow(t *testing.T) {
	testenv.SkipIfShort(t)
	mayExit, letExit := context.WithCancel(t.Context())
	defer letExit()
	srv := startWithTokenFile(t, func(context.Context, *exectest.Job) int {
		<-mayExit.Done()
		return 0
	})

	runErr := make(chan error, 1)
	go func() {
		_, err := consulexec.Run(t.Context(), "x",
			consulexec.WithID("deploy", time.Hour), consulexec.WithToken("new"))
		runErr <- err
	}()

	isByFollow := func(r *http.Request) bool { return r.Header.Get("X-Consul-Token") == "old" }
	var last consulexec.RunState
	for status, err := range consulexec.Follow(t.Context(), "deploy") {
		if err != nil {
			t.Fatal(err)
		}
		if last == "" {
			rotationDuring(t, srv, isByFollow)
			letExit()
		}
		last = status.State
	}

	checkText(t, "the last state", string(last), string(consulexec.RunSucceeded))
	checkNoError(t, <-runErr)
}

// The options have the token with which the file began, so its value does not tell them from the file.
func TestOptionsWinOverARotatedTokenFile(t *testing.T) {
	srv := startWithTokenFile(t, succeeds)
	client, err := api.NewClient(api.DefaultConfig())
	checkNoError(t, err)
	rotate := consulexec.WithGate(func(context.Context, []string, *consulexec.Result) error {
		writeFileOf(t, api.HTTPTokenFileEnvName, []byte("new"))
		return nil
	})

	_, err = consulexec.Run(t.Context(), "x", rotate, consulexec.WithToken("old"))
	checkNoError(t, err)
	_, err = consulexec.Run(t.Context(), "x", rotate, consulexec.WithClient(client))
	checkNoError(t, err)

	for _, request := range srv.Requests() {
		checkText(t, "the token for "+request.Path, request.Token, "old")
	}
}

// writeClientCertificate writes a self-signed certificate and its key to the files that the
// environment names.
func writeClientCertificate(t *testing.T, name string) {
	certificate := credentials.NewCertificate(t, name)
	writeFileOf(t, api.HTTPClientCert, []byte(certificate.CertPEM))
	writeFileOf(t, api.HTTPClientKey, []byte(certificate.KeyPEM))
}

func encodePEM(blockType string, content []byte) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: blockType, Bytes: content})
}

func TestCertificateIsReadAgainAfterAWait(t *testing.T) {
	testenv.SkipIfShort(t)
	waits := map[string]func(renew func()) options{
		"for approval": func(renew func()) options {
			gate := func(context.Context, []string, *consulexec.Result) error {
				renew()
				return nil
			}
			return options{withID, consulexec.WithGate(gate)}
		},
		"for health": func(renew func()) options {
			shortWait := consulexec.WithMinHealthyTime(time.Millisecond)
			return options{batchesOfOne, shortWait, testutil.AtFirstWait(renew)}
		},
	}
	for name, wait := range waits {
		t.Run(name, func(t *testing.T) {
			srv := startWithTokenFile(t, succeeds)
			var lastName atomic.Value
			agent := httptest.NewUnstartedServer(nil)
			agent.Config.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				lastName.Store(r.TLS.PeerCertificates[0].Subject.CommonName)
				srv.ServeHTTP(w, r)
			})
			agent.TLS = &tls.Config{ClientAuth: tls.RequireAnyClientCert}
			agent.StartTLS()
			defer agent.Close()

			t.Setenv(api.HTTPAddrEnvName, agent.URL)
			for _, variable := range []string{api.HTTPCAFile, api.HTTPClientCert, api.HTTPClientKey} {
				t.Setenv(variable, filepath.Join(t.TempDir(), "file.pem"))
			}
			writeFileOf(t, api.HTTPCAFile, encodePEM("CERTIFICATE", agent.Certificate().Raw))
			writeClientCertificate(t, "old")
			renew := func() {
				writeClientCertificate(t, "renewed")
				rotateToken(t, srv)
			}

			_, err := consulexec.Run(t.Context(), "x", wait(renew)...)

			checkNoError(t, err)
			checkText(t, "the certificate of the last request", lastName.Load().(string), "renewed")
		})
	}
}

func TestUntrustedCertificateIsNotRetried(t *testing.T) {
	t.Parallel()
	var connections atomic.Int32
	srv := httptest.NewUnstartedServer(http.NotFoundHandler())
	srv.Config.ErrorLog = log.New(io.Discard, "", 0)
	srv.Config.ConnState = func(_ net.Conn, state http.ConnState) {
		if state == http.StateNew {
			connections.Add(1)
		}
	}
	srv.StartTLS()
	client, err := api.NewClient(&api.Config{Address: srv.URL})
	if err != nil {
		t.Fatal(err)
	}

	_, err = consulexec.Run(t.Context(), "x", consulexec.WithClient(client), consulexec.WithoutDiscovery())
	srv.Close()

	var verification *tls.CertificateVerificationError
	if !errors.As(err, &verification) {
		t.Errorf("got the error %v, want one that wraps a %T", err, verification)
	}
	testutil.CheckErrorIs(t, err, consulexec.ErrUnavailable)
	if n := connections.Load(); n != 1 {
		t.Errorf("the run opened %d connections, want 1", n)
	}
}
