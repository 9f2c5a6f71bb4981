// Package exampletest lets the tests of an example run it as a user does: in a process
// of its own, with flags, environment variables and signals.
//
// That process is the test binary itself, so nothing has to be built. Call [Main] from TestMain.
// Then run the example with [Run], or use [Start] to interact with the example while it runs. The
// file checks.go contains the checks that apply to every example.
package exampletest

import (
	"bufio"
	"context"
	"io"
	"log"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/testsupport/procgroup"
	"github.com/consulexec/consulexec/internal/testsupport/testenv"
)

// runMainVariable is the environment variable that makes the test binary run the example instead of
// the tests.
const runMainVariable = "EXAMPLETEST_RUN_MAIN"

// timeout is how long an example may run. It is generous enough for a machine under load.
const timeout = time.Minute

// Main runs the tests, or calls main if this process was started by [Start].
func Main(m *testing.M, main func()) {
	if os.Getenv(runMainVariable) == "" {
		testenv.UnsetConsulVariables()
		testenv.SetParallel(8)
		m.Run()
		return
	}

	log.SetFlags(0) // omit timestamps, so that tests can compare the output
	main()
}

// A Config says how to start the example.
type Config struct {
	Cluster *exectest.Server // if it is nil, CONSUL_HTTP_ADDR is empty
	Args    []string
	Env     []string  // additional variables, as "NAME=value"
	Stdin   io.Reader // nil means no input
}

// NewCluster starts a cluster that is closed when the test ends.
func NewCluster(t *testing.T, options ...exectest.Option) *exectest.Server {
	cluster := exectest.NewServer(options...)
	t.Cleanup(cluster.Close)
	return cluster
}

// Run runs the example until it exits.
func Run(t *testing.T, config Config) Result {
	t.Helper()
	return Start(t, config).Wait()
}

// A Process is a running example. Only the test's goroutine may call its methods.
type Process struct {
	t      *testing.T
	cmd    *exec.Cmd
	unread *bufio.Reader   // standard output and standard error, in one stream
	output strings.Builder // what has been read from unread
}

// Start starts the example. If it is still running when the test ends, it is terminated.
func Start(t *testing.T, config Config) *Process {
	t.Helper()
	testenv.SkipIfShort(t)

	reader, writer, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer writer.Close() // the process has its own copy

	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	cmd := exec.CommandContext(ctx, os.Args[0], config.Args...)
	cmd.Env = environment(config)
	cmd.Stdin = config.Stdin
	cmd.Stdout = writer
	cmd.Stderr = writer
	procgroup.Isolate(t, cmd)

	// Send SIGTERM first, because a demo cannot clean up after SIGKILL. SIGKILL follows if the
	// process has not exited after WaitDelay.
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
	cmd.WaitDelay = 10 * time.Second

	t.Cleanup(func() {
		cancel()
		cmd.Wait() // fails at once if the test has already waited
		reader.Close()
	})
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}

	reader.SetReadDeadline(time.Now().Add(timeout)) // not supported on Windows
	return &Process{t: t, cmd: cmd, unread: bufio.NewReader(reader)}
}

// environment returns the example's environment variables. If a name appears twice, the later value
// takes effect.
func environment(config Config) []string {
	var address string
	if config.Cluster != nil {
		address = config.Cluster.URL
	}

	env := append(os.Environ(),
		runMainVariable+"=1",
		"CONSUL_HTTP_ADDR="+address,
		"GORACE=atexit_sleep_ms=0", // by default, the race detector delays each exit by 1 s
	)
	return append(env, config.Env...)
}

// WaitFor reads the output up to the end of the next occurrence of text.
func (p *Process) WaitFor(text string) {
	p.t.Helper()

	start := p.output.Len()
	for !strings.HasSuffix(p.output.String()[start:], text) {
		next, err := p.unread.ReadByte()
		if err != nil {
			p.t.Fatalf("got %v, want %q after this output:\n%s", err, text, p.output.String())
		}
		p.output.WriteByte(next)
	}
}

// ReadLine returns the rest of the current line of output, without the newline.
func (p *Process) ReadLine() string {
	p.t.Helper()

	start := p.output.Len()
	p.WaitFor("\n")
	return strings.TrimSuffix(p.output.String()[start:], "\n")
}

// Interrupt sends an interrupt signal, as Ctrl-C does, and waits for the example to exit.
func (p *Process) Interrupt() Result {
	p.t.Helper()

	if runtime.GOOS == "windows" {
		testenv.Unavailable(p.t, "a process cannot interrupt another one on Windows")
	}
	if err := p.cmd.Process.Signal(os.Interrupt); err != nil {
		p.t.Fatal(err)
	}
	return p.Wait()
}

// Wait waits until the example has exited, and every process that shares its output has closed that
// output.
func (p *Process) Wait() Result {
	p.t.Helper()

	if _, err := io.Copy(&p.output, p.unread); err != nil {
		p.t.Fatalf("got %v, want the end after this output:\n%s", err, p.output.String())
	}
	p.cmd.Wait() // the Result reports the exit status
	return Result{Status: p.cmd.ProcessState.ExitCode(), Output: p.output.String()}
}

// A Result describes how an example ended.
type Result struct {
	Status int    // -1 if a signal killed the example
	Output string // all of standard output and standard error
}

// Check checks the exit status, and that the output contains each of wantTexts, in order.
func (r Result) Check(t *testing.T, wantStatus int, wantTexts ...string) {
	t.Helper()

	if r.Status != wantStatus {
		t.Errorf("got the exit status %d, want %d; the output is:\n%s", r.Status, wantStatus, r.Output)
	}

	rest := r.Output
	for _, want := range wantTexts {
		_, after, found := strings.Cut(rest, want)
		if !found {
			t.Errorf("got this output, in which %q is missing or out of order:\n%s", want, r.Output)
			return
		}
		rest = after
	}
}

// CheckExact checks the exit status and the complete output.
func (r Result) CheckExact(t *testing.T, wantStatus int, wantOutput string) {
	t.Helper()

	if r.Status != wantStatus {
		t.Errorf("got the exit status %d, want %d", r.Status, wantStatus)
	}
	if r.Output != wantOutput {
		t.Errorf("got the output:\n%s\nwant:\n%s", r.Output, wantOutput)
	}
}
