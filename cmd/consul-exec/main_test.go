package main

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"flag"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/fatih/color"

	"github.com/consulexec/consulexec/exectest"
)

// asProgram is the environment variable that makes the test binary run main.
const asProgram = "CONSUL_EXEC_TEST_AS_PROGRAM"

func TestMain(m *testing.M) {
	if os.Getenv(asProgram) != "" {
		if os.Getenv(asProgram) == "patient" { // on a busy machine, two signals may come far apart
			twice = time.Minute
		}
		main()
		return
	}
	color.NoColor = true            // also if the tests print on a terminal
	flag.Set("test.parallel", "12") // they wait, mostly
	os.Exit(m.Run())
}

// command returns the program, ready to start. Of Consul's variables, its
// environment has only the address, and not even that if address is empty.
func command(t *testing.T, address string, args ...string) *exec.Cmd {
	t.Helper()
	program, err := os.Executable()
	if err != nil {
		t.Error(err)
	}
	cmd := exec.CommandContext(t.Context(), program, args...)
	for _, variable := range os.Environ() {
		if !strings.HasPrefix(variable, "CONSUL_HTTP_") && !strings.HasPrefix(variable, "NO_COLOR=") && !strings.HasPrefix(variable, "TERM=") {
			cmd.Env = append(cmd.Env, variable)
		}
	}
	// With the race detector, a program sleeps for a second at its end.
	cmd.Env = append(cmd.Env, asProgram+"=1", "TERM=xterm", "GORACE=atexit_sleep_ms=20")
	if address != "" {
		cmd.Env = append(cmd.Env, "CONSUL_HTTP_ADDR="+address)
	}
	return cmd
}

// consulExec runs the program to its end.
func consulExec(t *testing.T, address string, args ...string) (stdout, stderr string, status int) {
	t.Helper()
	return finish(t, command(t, address, args...))
}

func finish(t *testing.T, cmd *exec.Cmd) (stdout, stderr string, status int) {
	t.Helper()
	var out, err bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &err
	if failed := cmd.Run(); failed != nil && cmd.ProcessState == nil {
		t.Error(failed)
		return "", "", -1
	}
	return out.String(), err.String(), cmd.ProcessState.ExitCode()
}

// An outcome is what the program has printed, and its exit status.
type outcome struct {
	status         int
	stdout, stderr string
}

// call runs the program within the test, so also in a bubble, where waiting takes no time.
func call(t *testing.T, srv *exectest.Server, s *screen, stdin string, args ...string) outcome {
	t.Helper()
	job, err := parse(args, strings.NewReader(stdin))
	if err != nil {
		t.Fatal(err)
	}
	var stdout, stderr strings.Builder
	s.stdout, s.stderr = &stdout, cmp.Or[io.Writer](s.stderr, &stderr)
	return outcome{runWith(t.Context(), srv.Client(), job, s), stdout.String(), stderr.String()}
}

// A row has flags and their outcome. In its texts, … stands for a part of a line, and …… for
// any text.
type row struct {
	args           string
	status         int
	stdout, stderr string
}

// check runs the command x with the flags of each row.
func check(t *testing.T, srv *exectest.Server, s *screen, rows []row) {
	t.Helper()
	like := func(got, want string) bool {
		if want == "……" || !strings.Contains(want, "…") {
			return want == "……" || got == want
		}
		return regexp.MustCompile("^" + strings.NewReplacer("……", "(?s:.*)", "…", ".*").Replace(regexp.QuoteMeta(want)) + "$").MatchString(got)
	}
	for _, want := range rows {
		s.stderr = nil
		got := call(t, srv, s, "", strings.Fields(want.args+" x")...)
		if got.status != want.status || !like(got.stdout, want.stdout) || !like(got.stderr, want.stderr) {
			t.Errorf("%s: status %d, want %d\nstdout %.3000q\nwant   %.3000q\nstderr %q\nwant   %q", want.args, got.status, want.status, got.stdout, want.stdout, got.stderr, want.stderr)
		}
	}
}

// file returns the path of a new file.
func file(t *testing.T, text string) string {
	path := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

func read(t *testing.T, path string) string {
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// newServer starts a cluster. At the end of the test it checks that no key or
// session is left there.
func newServer(t *testing.T, options ...exectest.Option) *exectest.Server {
	srv := exectest.NewServer(options...)
	t.Cleanup(func() {
		if keys, sessions := srv.Keys(""), srv.Sessions(); len(keys)+len(sessions) > 0 {
			t.Errorf("left behind: %v %v", keys, sessions)
		}
		srv.Close()
	})
	return srv
}

func answer(name, output string, code int) exectest.Option {
	return exectest.Node(name, exectest.Run(exectest.Answer(output, code)))
}

func checkLines(t *testing.T, what, got, want string) {
	t.Helper()
	if !slices.Equal(slices.Sorted(strings.Lines(got)), slices.Sorted(strings.Lines(want))) {
		t.Errorf("%s:\n%swant, in any order:\n%s", what, got, want)
	}
}

// TestWhatRuns checks the job that a node gets.
func TestWhatRuns(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		stdin, command string
		args           []string
		flags          []string
	}{
		{flags: []string{"echo", "a", "b"}, command: "echo a b"},
		{flags: []string{"--", "-x"}, command: " -x"},
		{flags: []string{"--shell=false", "echo", "a", "b  c"}, command: `exec "$@"`, args: []string{"echo", "a", "b  c"}},
		{flags: []string{"-"}, stdin: "#!/bin/sh\necho \x00\n", command: "#!/bin/sh\necho \x00\n"},
		{flags: []string{"-", "a  b", "", "$x"}, stdin: "echo $1", command: "echo $1", args: []string{"a  b", "", "$x"}},
		{flags: []string{"--", "-", "-list"}, stdin: "#!/bin/sh\n", command: "#!/bin/sh\n", args: []string{"-list"}},
		{flags: []string{"df", "-h", "-i"}, command: "df -h -i"},
		{flags: []string{"--", "x", "-node=y"}, command: "x -node=y"},
		{flags: []string{"-kill-on-cancel", "-node", "a", "--lines=false", "-env=A=--", "--", "x", "-node=y"}, command: "x -node=y"},
		{flags: []string{"x", "--", "-node=y"}, command: "x -- -node=y"},
	} {
		jobs := make(chan *exectest.Job, 1)
		srv := newServer(t, exectest.Node("a", exectest.Run(func(_ context.Context, j *exectest.Job) int {
			jobs <- j
			return 0
		})))
		flags := append([]string{"-prefix=other/place", "-wait=3s", "-wait-repl=1ms", "-stale", "-datacenter=dc1"}, test.flags...)
		if got := call(t, srv, new(screen), test.stdin, flags...); got.status != 0 {
			t.Fatalf("%q: %+v", test.flags, got)
		}
		j := <-jobs
		if j.Command != test.command || !slices.Equal(j.Args, test.args) {
			t.Errorf("%q: command %q, args %q", test.flags, j.Command, j.Args)
		}
		if j.Prefix != "other/place" || j.Wait != 3*time.Second {
			t.Errorf("prefix %q, wait %v", j.Prefix, j.Wait)
		}
	}
}

func TestVersion(t *testing.T) {
	t.Parallel()
	if stdout, stderr, status := consulExec(t, "", "-version"); status != 0 || stderr != "" || !regexp.MustCompile(`^consul-exec \S+\n$`).MatchString(stdout) {
		t.Errorf("status %d, stdout %q, stderr %q", status, stdout, stderr)
	}
}

// TestHTTP reaches Consul by TLS, with tokens and client certificates from
// flags and from the environment.
func TestHTTP(t *testing.T) {
	t.Parallel()
	srv := newServer(t, answer("a", "", 0))
	var token atomic.Value
	var certified atomic.Bool
	tlsServer := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		token.Store(r.Header.Get("X-Consul-Token"))
		certified.Store(len(r.TLS.PeerCertificates) > 0)
		srv.ServeHTTP(w, r)
	}))
	tlsServer.TLS = &tls.Config{ClientAuth: tls.RequestClientCert}
	tlsServer.Config.ErrorLog = log.New(io.Discard, "", 0)
	tlsServer.StartTLS()
	defer tlsServer.Close()

	der, err := x509.MarshalPKCS8PrivateKey(tlsServer.TLS.Certificates[0].PrivateKey)
	if err != nil {
		t.Fatal(err)
	}
	certificate := file(t, string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: tlsServer.Certificate().Raw})))
	key, tokenFile := file(t, string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der}))), file(t, "from-file\n")
	caFile, client := "-ca-file="+certificate, []string{"-client-cert=" + certificate, "-client-key=" + key}
	for _, test := range []struct {
		args      []string
		env       []string
		token     string
		certified bool
		failure   string
	}{
		{args: nil, failure: "certificate"},
		{args: []string{caFile}},
		{args: []string{"-ca-path=" + filepath.Dir(certificate)}},
		{args: []string{caFile, "-tls-server-name=example.com"}},
		{args: []string{caFile, "-tls-server-name=example.org"}, failure: "example.org"},
		{args: append(client, caFile), certified: true},
		{args: []string{caFile, "-token=given"}, token: "given"},
		{args: []string{caFile, "-token=given", "-token-file=" + tokenFile}, token: "from-file"},
		{args: []string{caFile}, env: []string{"CONSUL_HTTP_TOKEN=variable"}, token: "variable"},
		{args: []string{caFile, "-token="}, env: []string{"CONSUL_HTTP_TOKEN=variable"}, token: "variable"},
		{args: []string{caFile, "-token=given"}, env: []string{"CONSUL_HTTP_TOKEN=variable"}, token: "given"},
		{args: []string{caFile}, env: []string{"CONSUL_HTTP_TOKEN_FILE=" + tokenFile}, token: "from-file"},
		{args: []string{caFile, "-token=given"}, env: []string{"CONSUL_HTTP_TOKEN_FILE=" + tokenFile}, token: "given"},
		{args: []string{caFile, "-token-file=/nowhere/at/all"}, failure: "/nowhere/at/all"},
		{args: nil, env: []string{"CONSUL_CACERT=" + certificate}},
	} {
		cmd := command(t, "127.0.0.1:1", append(test.args, "-http-addr="+tlsServer.URL+"/", "-list")...)
		cmd.Env = append(cmd.Env, test.env...)
		token.Store("")
		certified.Store(false)
		stdout, stderr, status := finish(t, cmd)
		if status != min(1, len(test.failure)) || !strings.Contains(stderr, test.failure) || token.Load() != test.token || certified.Load() != test.certified {
			t.Errorf("%q %q: status %d, token %q, certified %v\n%s%s", test.args, test.env, status, token.Load(), certified.Load(), stdout, stderr)
		}
	}
}

// TestNoConsul wants no command to run without an agent, least of all on this machine.
func TestNoConsul(t *testing.T) {
	t.Parallel()
	address := ""
	if conn, err := net.Dial("tcp", "localhost:8500"); err == nil { // perhaps a real agent
		conn.Close()
		address = "127.0.0.1:1"
	}
	ran := file(t, "")
	stdout, stderr, status := consulExec(t, address, "echo >>"+ran)
	if status != 1 || stdout != "" || read(t, ran) != "" || !strings.Contains(stderr, ": set CONSUL_HTTP_ADDR, or -http-addr, to that of one") {
		t.Errorf("status %d, stdout %q, stderr %q", status, stdout, stderr)
	}
}

func TestStatusOfBadFlags(t *testing.T) {
	t.Parallel()
	for format, want := range map[string]int{"text": 1, "raw": 255} {
		if _, stderr, status := consulExec(t, "", "-format="+format, "-nonsense"); status != want || !strings.Contains(stderr, "not defined: -nonsense") {
			t.Errorf("%s: status %d, stderr %q", format, status, stderr)
		}
	}
}
