package main

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/consulexec/consulexec/cmd/consul-exec/internal/completion"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/fixture"
)

// writeKeyPair writes the certificate and the key of a server to files.
func writeKeyPair(t *testing.T, server *httptest.Server) (certFile, keyFile string) {
	key, err := x509.MarshalPKCS8PrivateKey(server.TLS.Certificates[0].PrivateKey)
	if err != nil {
		t.Fatal(err)
	}
	certPEM := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw})
	keyPEM := pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key})
	return fixture.TempFile(t, string(certPEM)), fixture.TempFile(t, string(keyPEM))
}

func TestTLSAndTokenComeFromFlagsAndEnvironment(t *testing.T) {
	t.Parallel()

	type credentials struct {
		token      string
		clientCert bool
	}
	var received atomic.Value // the credentials of the last request

	cluster := fixture.NewCluster(t, fixture.AnsweringNode("a", "", 0))
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		received.Store(credentials{
			token:      r.Header.Get("X-Consul-Token"),
			clientCert: len(r.TLS.PeerCertificates) > 0,
		})
		cluster.ServeHTTP(w, r)
	}))
	server.TLS = &tls.Config{ClientAuth: tls.RequestClientCert}
	server.Config.ErrorLog = log.New(io.Discard, "", 0)
	server.StartTLS()
	defer server.Close()

	certFile, keyFile := writeKeyPair(t, server)
	tokenFile := fixture.TempFile(t, "from-file\n")
	trust := "-ca-file=" + certFile

	// On a busy machine, reading all of the system's certificates can outlast the request's timeout.
	noSystemRoots := []string{"SSL_CERT_FILE=" + os.DevNull, "SSL_CERT_DIR=" + t.TempDir()}

	tests := []struct {
		name    string
		args    []string
		env     []string
		want    credentials
		wantErr string
	}{
		{name: "unknown authority", env: noSystemRoots, wantErr: "certificate"},
		{name: "CA file", args: []string{trust}},
		{
			name:    "missing CA file",
			args:    []string{"-ca-file=missing.pem"},
			wantErr: "read the CA: open missing.pem",
		},
		{name: "CA path", args: []string{"-ca-path=" + filepath.Dir(certFile)}},
		{name: "CA variable", env: []string{"CONSUL_CACERT=" + certFile}},
		{name: "server name", args: []string{trust, "-tls-server-name=example.com"}},
		{
			name:    "wrong server name",
			args:    []string{trust, "-tls-server-name=example.org"},
			wantErr: "example.org",
		},
		{
			name: "client certificate",
			args: []string{trust, "-client-cert=" + certFile, "-client-key=" + keyFile},
			want: credentials{clientCert: true},
		},
		{name: "token flag", args: []string{trust, "-token=given"}, want: credentials{token: "given"}},
		{
			name: "token file wins over token",
			args: []string{trust, "-token=given", "-token-file=" + tokenFile},
			want: credentials{token: "from-file"},
		},
		{
			name: "token variable",
			args: []string{trust},
			env:  []string{"CONSUL_HTTP_TOKEN=variable"},
			want: credentials{token: "variable"},
		},
		{
			name: "empty flag keeps the variable",
			args: []string{trust, "-token="},
			env:  []string{"CONSUL_HTTP_TOKEN=variable"},
			want: credentials{token: "variable"},
		},
		{
			name: "flag wins over variable",
			args: []string{trust, "-token=given"},
			env:  []string{"CONSUL_HTTP_TOKEN=variable"},
			want: credentials{token: "given"},
		},
		{
			name: "token file variable",
			args: []string{trust},
			env:  []string{"CONSUL_HTTP_TOKEN_FILE=" + tokenFile},
			want: credentials{token: "from-file"},
		},
		{
			name: "flag wins over token file variable",
			args: []string{trust, "-token=given"},
			env:  []string{"CONSUL_HTTP_TOKEN_FILE=" + tokenFile},
			want: credentials{token: "given"},
		},
		{name: "missing token file", args: []string{trust, "-token-file=/no/where"}, wantErr: "/no/where"},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			received.Store(credentials{})
			cmd := newCommand(t, "127.0.0.1:1", append(test.args, "-http-addr="+server.URL+"/", "-list")...)
			cmd.Env = append(cmd.Env, test.env...)

			want := outcome{stdout: "a\n"}
			if test.wantErr != "" {
				want = outcome{status: 1, stderr: fixture.AnyText + test.wantErr + fixture.AnyText}
			}
			checkOutcome(t, cmd, want)

			if got := received.Load(); got != test.want {
				t.Errorf("the server got %+v, want %+v", got, test.want)
			}
		})
	}
}

func TestTokenAndJobFollowRedirectsOnlyWithinTheOrigin(t *testing.T) {
	t.Parallel()

	cluster := fixture.NewCluster(t, fixture.AnsweringNode("a", "", 0))
	otherOrigin := http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		t.Errorf("another origin got a request for %s", r.URL)
	})
	otherServer := httptest.NewServer(otherOrigin)
	defer otherServer.Close()
	otherTLSServer := httptest.NewTLSServer(otherOrigin)
	defer otherTLSServer.Close()

	// The gateway redirects from /old/PATH to TARGET/PATH.
	var target atomic.Value
	var redirects atomic.Int32
	gateway := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		// On a busy machine, the client may ping the gateway. Only that request has no token.
		isPing := r.Method == http.MethodGet && r.RequestURI == "/v1/"
		if token := r.Header.Get("X-Consul-Token"); token != "mine" && !isPing {
			t.Errorf("the gateway got the token %q for %s %s, want mine", token, r.Method, r.URL)
		}
		path, isOld := strings.CutPrefix(r.URL.Path, "/old")
		if !isOld {
			cluster.ServeHTTP(w, r)
			return
		}
		redirects.Add(1)
		http.Redirect(w, r, target.Load().(string)+path+"?"+r.URL.RawQuery, http.StatusTemporaryRedirect)
	}))
	defer gateway.Close()

	tests := []struct {
		name     string
		target   string
		followed bool
	}{
		{name: "relative", target: "", followed: true},
		{name: "same origin", target: gateway.URL, followed: true},
		{name: "other port", target: otherServer.URL},
		{name: "other port and scheme", target: otherTLSServer.URL},
		{name: "other scheme", target: strings.Replace(gateway.URL, "http:", "https:", 1)},
		{name: "other name", target: strings.Replace(gateway.URL, "127.0.0.1", "localhost", 1)},
	}
	tokenFlags := map[string]string{"-token": "mine", "-token-file": fixture.TempFile(t, "mine")}
	for _, test := range tests {
		for flag, value := range tokenFlags {
			t.Run(test.name+" with "+flag, func(t *testing.T) {
				target.Store(test.target)
				redirects.Store(0)
				cmd := newCommand(t, gateway.URL+"/old", flag, value, "true")

				if test.followed {
					checkOutcome(t, cmd, outcome{stdout: fixture.AnyText})
					return
				}
				checkOutcome(t, cmd, outcome{status: 1, stderr: "…it redirects to " + test.target + ": ……"})
				if n := redirects.Load(); n > 4 {
					t.Errorf("%d requests, want at most 4: a refused redirect must not be retried", n)
				}
			})
		}
	}
}

func TestPasswordInTheAddressIsRefusedAndNotPrinted(t *testing.T) {
	t.Parallel()

	cluster := fixture.NewCluster(t, fixture.AnsweringNode("a", "", 0))
	gateway := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if user, password, _ := r.BasicAuth(); user != "me" || password != "secret" {
			w.WriteHeader(http.StatusUnauthorized)
			return
		}
		cluster.ServeHTTP(w, r)
	}))
	defer gateway.Close()

	prefixes := []string{"http://me:secret@", "me:secret@", "https://me:secret/@", "tcp://secret@"}
	for _, prefix := range prefixes {
		address := prefix + strings.TrimPrefix(gateway.URL, "http://")
		commandLines := []string{
			"true", "-list", "-stop=x", "-format=json -verbose true", "-http-addr=" + address + " true",
		}
		for _, args := range commandLines {
			cmd := newCommand(t, address, strings.Fields(args)...)
			got := checkOutcome(t, cmd, outcome{status: 1, stderr: "…set CONSUL_HTTP_AUTH…\n"})
			fixture.CheckOmits(t, args+": stderr", got.stderr, "secret")
		}
	}

	// The advice in the error works.
	cmd := newCommand(t, gateway.URL, "true")
	cmd.Env = append(cmd.Env, "CONSUL_HTTP_AUTH=me:secret")
	checkOutcome(t, cmd, outcome{stdout: fixture.AnyText})
}

func TestAddressWithUnknownSchemeIsRefused(t *testing.T) {
	t.Parallel()

	cmd := newCommand(t, "tcp://127.0.0.1:1", "true")
	checkOutcome(t, cmd, outcome{status: 1, stderr: "…Unknown protocol scheme: tcp\n"})
}

func TestOnlyTheDefaultNamespaceAndPartitionAreAccepted(t *testing.T) {
	t.Parallel()

	for _, name := range []string{"CONSUL_NAMESPACE", "CONSUL_PARTITION"} {
		t.Run(name, func(t *testing.T) {
			cluster := fixture.NewCluster(t, fixture.AnsweringNode("a", "", 0))
			check := func(value string, want outcome, args ...string) {
				t.Helper()

				cmd := newCommand(t, cluster.URL, args...)
				cmd.Env = append(cmd.Env, name+"="+value)
				checkOutcome(t, cmd, want)
			}

			refusal := "consulexec: " + name + "=team: …: unset the variable\n"
			commandLines := []string{
				"true", "-list", "-dry-run true", "-stop=x",
				"-status=x", "-follow=x", "-output-of=x", "-list-runs=all",
			}
			for _, args := range commandLines {
				check("team", outcome{status: 1, stderr: refusal}, strings.Fields(args)...)
			}
			check("team", outcome{status: 255, stderr: refusal}, "-format=raw", "-nodes=a", "true")
			check("team", outcome{stdout: "words\n\n"}, completion.Flag, "consul-exec -nodes ")

			success := outcome{stdout: fixture.AnyText, stderr: fixture.AnyText}
			for _, args := range []string{"-h", "version", "-demo -list"} {
				check("team", success, strings.Fields(args)...)
			}
			if requests := cluster.Requests(); len(requests) > 0 {
				t.Errorf("got %d requests, want none", len(requests))
			}

			for _, value := range []string{"", "default"} {
				check(value, outcome{stdout: "a\n"}, "-list")
				check(value, outcome{stdout: "words\n\na\n"}, completion.Flag, "consul-exec -nodes ")
			}
		})
	}
}
