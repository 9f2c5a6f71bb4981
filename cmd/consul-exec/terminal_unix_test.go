//go:build unix

package main

import (
	"cmp"
	"context"
	"io"
	"net/http"
	"os"
	"os/exec"
	"os/signal"
	"regexp"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/creack/pty"

	"github.com/consulexec/consulexec/exectest"
)

// start starts the program, and returns what it prints.
func start(t *testing.T, cmd *exec.Cmd) (stdout, stderr *watch) {
	stdout, stderr = newWatch(), newWatch()
	cmd.Stdout, cmd.Stderr = cmp.Or[io.Writer](cmd.Stdout, stdout), stderr
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	return stdout, stderr
}

// flood is a node that prints more than a pipe takes, and then runs on.
var flood = exectest.Node("a", exectest.Run(func(ctx context.Context, j *exectest.Job) int {
	io.WriteString(j.Output, strings.Repeat("x", 1<<20))
	return exectest.NeverExit(ctx, j)
}))

// startUnread starts a run, and reads only its first byte.
func startUnread(t *testing.T, srv *exectest.Server) (cmd *exec.Cmd, stdout io.ReadCloser, stderr *watch) {
	cmd = command(t, srv.URL, "true")
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	_, stderr = start(t, cmd)
	stdout.Read(make([]byte, 1))
	return cmd, stdout, stderr
}

// A session is the program running in a terminal.
type session struct {
	cmd      *exec.Cmd
	terminal *os.File
	text     *watch
	ended    chan struct{} // closed when all output has been read
}

func startInTerminal(t *testing.T, cmd *exec.Cmd, columns uint16) *session {
	t.Helper()
	terminal, err := pty.StartWithSize(cmd, &pty.Winsize{Rows: 24, Cols: columns})
	if err != nil {
		t.Fatal(err)
	}
	s := &session{cmd, terminal, newWatch(), make(chan struct{})}
	go func() {
		defer close(s.ended)
		io.Copy(s.text, terminal) // returns an error when the program ends
	}()
	t.Cleanup(func() {
		cmd.Process.Kill()
		cmd.Wait()
		<-s.ended
		terminal.Close()
	})
	return s
}

// wait waits for the end of the program and returns its exit status.
func (s *session) wait() int {
	s.cmd.Wait()
	<-s.ended
	return s.cmd.ProcessState.ExitCode()
}

var colour = regexp.MustCompile("\x1b\\[[0-9;]*m")

// show renders the text as a terminal does, except that it does not wrap lines.
// It returns the lines visible at the end, and those that were erased.
func show(t *testing.T, text string) (standing string, erased []string) {
	t.Helper()
	var all []string
	line, column := "", 0
	for rest := colour.ReplaceAllString(text, ""); rest != ""; {
		switch {
		case strings.HasPrefix(rest, "\x1b[K"):
			erased = append(erased, line[column:])
			line, rest = line[:column], rest[3:]
			continue
		case rest[0] == '\x1b':
			t.Fatalf("unknown control sequence in %q", rest)
		case rest[0] == '\r':
			column = 0
		case rest[0] == '\n':
			all = append(all, line)
			line, column = "", 0
		default:
			line = line[:column] + rest[:1] + line[min(column+1, len(line)):]
			column++
		}
		rest = rest[1:]
	}
	return strings.Join(append(all, line), "\n"), erased
}

// TestProgress waits after each change of a node for the progress line that shows it.
func TestProgress(t *testing.T) {
	t.Parallel()
	next := make(chan struct{}, 1)
	srv := newServer(t, answer("web-2", "bad", 3), exectest.Node("web-1", exectest.Run(func(_ context.Context, j *exectest.Job) int {
		<-next
		io.WriteString(j.Output, "first\n")
		<-next
		return 0
	})))
	defer close(next)
	s := startInTerminal(t, command(t, srv.URL, "-nodes=web-[1-3]", "true"), 32)
	const progress = `\d:\d\d 2/3 done, 1 running, 2 fai`
	seen := s.text.await(t, 0, progress)
	next <- struct{}{}
	s.text.await(t, seen, "first\r\n"+progress) // the output has erased the line; it must come back
	next <- struct{}{}
	s.wait()
	standing, erased := show(t, s.text.String())
	if standing != `running on 2 nodes: web-[1-2]
==> web-3: no response (the catalog has no such agent)
    web-2: bad
==> web-2: finished with exit code 3
    web-1: first
==> web-1: finished with exit code 0
consulexec: 2 of 3 nodes failed: web-2: exit status 3; web-3: no response (the catalog has no such agent)
2 of 3 completed; no response: web-3
` {
		t.Errorf("the terminal shows at the end\n%s", standing)
	}
	if !regexp.MustCompile(`^(\d:\d\d \d/\d done, \d running, \d fai){5,}$`).MatchString(strings.Join(erased, "")) {
		t.Errorf("erased: %q", erased)
	}
	for _, code := range []string{"\x1b[32m==> web-1: finished", "\x1b[31m==> web-2: finished", "\x1b[33m==> web-3: no response"} {
		if !strings.Contains(s.text.String(), code) {
			t.Errorf("the output lacks the colour of %q", code)
		}
	}
}

// TestPlainTerminal wants neither colours nor progress with NO_COLOR or
// TERM=dumb, or if only one of the outputs is the terminal.
func TestPlainTerminal(t *testing.T) {
	t.Parallel()
	for name, set := range map[string]func(cmd *exec.Cmd, elsewhere io.Writer){
		"NO_COLOR":     func(cmd *exec.Cmd, _ io.Writer) { cmd.Env = append(cmd.Env, "NO_COLOR=1") },
		"TERM=dumb":    func(cmd *exec.Cmd, _ io.Writer) { cmd.Env = append(cmd.Env, "TERM=dumb") },
		"stdout piped": func(cmd *exec.Cmd, elsewhere io.Writer) { cmd.Stdout = elsewhere },
		"stderr piped": func(cmd *exec.Cmd, elsewhere io.Writer) { cmd.Stderr = elsewhere },
	} {
		srv := newServer(t, answer("a", "here\n", 4))
		cmd, elsewhere := command(t, srv.URL, "-node=.", "true"), newWatch()
		set(cmd, elsewhere)
		s := startInTerminal(t, cmd, 80)
		status := s.wait()
		text := strings.ReplaceAll(s.text.String(), "\r\n", "\n") + elsewhere.String()
		want := "    a: here\n==> a: finished with exit code 4\n1 / 1 node(s) completed / acknowledged\nconsulexec: 1 of 1 nodes failed: a: exit status 4\n"
		if name == "stdout piped" {
			want += "    a:\n" // as consul exec prints it
		}
		if name != "stderr piped" {
			want += "running on 1 node: a\n"
		}
		checkLines(t, name, text, want)
		if status != 2 {
			t.Errorf("%s: status %d", name, status)
		}
	}
}

// TestConfirm answers the questions of -confirm.
func TestConfirm(t *testing.T) {
	t.Parallel()
	for answers, want := range map[string]string{
		"yn":    "1 of 3 completed; skipped: web-[2-3]",
		"yy":    "3 / 3 node(s) completed / acknowledged",
		"y\x03": "1 of 3 completed; skipped: web-[2-3]", // Ctrl-C
	} {
		srv := newServer(t, answer("web-1", "", 0), answer("web-2", "", 0), answer("web-3", "", 0))
		s := startInTerminal(t, command(t, srv.URL, "-batches=1, 2", "-confirm", "true"), 80)
		seen := s.text.await(t, 0, `run it on web-1\? \[y/N\]`)
		s.terminal.Write([]byte(answers[:1] + "\ny\n")) // the second line is too early
		s.text.await(t, seen, `run it on web-\[2-3\]\? \[y/N\]`)
		s.terminal.Write([]byte(answers[1:] + "\n"))
		status := s.wait()
		if text := s.text.String(); !strings.Contains(text, want) || (status == 0) != (answers == "yy") {
			t.Errorf("%q: status %d, %s", answers, status, text)
		}
	}
}

// forever is a node whose command runs until the test ends.
func forever(name string) exectest.Option {
	return exectest.Node(name, exectest.Run(exectest.NeverExit))
}

// TestInterrupt ends a run by each signal and, in a terminal, by Ctrl-C.
func TestInterrupt(t *testing.T) {
	t.Parallel()
	for _, by := range []os.Signal{os.Interrupt, syscall.SIGTERM, syscall.SIGHUP} {
		if by == syscall.SIGHUP && signal.Ignored(by) {
			t.Log("without SIGHUP: these tests ignore it, as under nohup, and so does a program that they start")
			continue
		}
		srv := newServer(t, forever("web-1"), forever("web-2"), answer("db", "", 0))
		cmd := command(t, srv.URL, "-verbose", "true")
		cmd.Env = append(cmd.Env, asProgram+"=patient")
		stdout, stderr := start(t, cmd)
		stdout.await(t, 0, "web-1: acknowledged")
		stdout.await(t, 0, "web-2: acknowledged")
		stdout.await(t, 0, "db: finished")
		cmd.Process.Signal(by)
		cmd.Process.Signal(by) // as timeout(1) does
		cmd.Wait()
		checkLines(t, "stderr", stderr.String(), "ending the run; interrupt again to exit at once\n"+
			"consulexec: context canceled: "+by.String()+"; 2 of 3 nodes may still run the command: web-1; web-2\n"+
			"commands go on when this program is interrupted; next time, -kill-on-cancel ends them\n")
		if status := cmd.ProcessState.ExitCode(); status != 1 || !strings.Contains(stdout.String(), "\n1 of 3 completed; running: web-[1-2]\n") {
			t.Errorf("status %d, stdout %s", status, stdout)
		}
	}

	srv := newServer(t, forever("web-1"))
	cmd := command(t, srv.URL, "-verbose", "true")
	stdout, stderr := start(t, cmd)
	stdout.await(t, 0, "web-1: acknowledged")
	for _, id := range srv.Sessions() {
		srv.DestroySession(id)
	}
	cmd.Wait()
	if text := stderr.String(); !strings.Contains(text, "may still run") || strings.Contains(text, "interrupted") {
		t.Errorf("nobody has interrupted the run, which has lost its session: %s", text)
	}

	srv = exectest.NewServer(forever("web-1")) // the ID's record stays
	defer srv.Close()
	s := startInTerminal(t, command(t, srv.URL, "-format=group", "-id=the web's", "true"), 80)
	s.text.await(t, 0, "1 running")
	s.terminal.Write([]byte{3}) // Ctrl-C
	if status := s.wait(); status != 1 || !strings.Contains(s.text.String(), `run consul-exec -stop='the web'\''s' with the same -prefix`) {
		t.Errorf("status %d, %s", status, s.text)
	}
	if standing, _ := show(t, s.text.String()); !strings.Contains(standing, "\n==> web-1 (1): running\n") {
		t.Errorf("the terminal shows at the end\n%s", standing)
	}
}

// TestNohup sends SIGHUP during a run to a program that was started with the
// signal ignored.
func TestNohup(t *testing.T) {
	t.Parallel()
	srv := newServer(t, answer("a", "", 0))
	cmd := command(t, srv.URL, "true")
	cmd.Args = append([]string{"sh", "-c", `trap "" HUP; exec "$0" "$@"`}, cmd.Args...)
	cmd.Path = "/bin/sh"
	started := make(chan struct{})
	srv.Fault(exectest.Fault{Match: exectest.Path("PUT", "/v1/event/fire/"), Do: func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		<-started
		cmd.Process.Signal(syscall.SIGHUP)
		next.ServeHTTP(w, r)
	}})
	stdout, _ := start(t, cmd)
	close(started)
	if err := cmd.Wait(); err != nil {
		t.Errorf("%v, %s", err, stdout)
	}
}

// TestDemo runs a command on the embedded cluster, whatever CONSUL_HTTP_ADDR says. The command
// must end by SIGPIPE and say nothing, also if this program was started with SIGPIPE ignored.
func TestDemo(t *testing.T) {
	t.Parallel()
	const demo = "demo: the command runs on this machine, once for each of three embedded nodes\n"
	srv := newServer(t, answer("a", "", 0))
	cmd := command(t, srv.URL, "-demo", "-format=group", "yes | head -n1")
	cmd.Args = append([]string{"sh", "-c", `trap "" PIPE; exec "$0" "$@"`}, cmd.Args...)
	cmd.Path = "/bin/sh"
	stdout, stderr, status := finish(t, cmd)
	if want := "==> web-[1-3] (3): finished with exit code 0\n    y\n3 / 3 node(s) completed / acknowledged\n"; status != 0 || stdout != want || stderr != demo || len(srv.Requests()) > 0 {
		t.Errorf("status %d, stdout %q, stderr %q", status, stdout, stderr)
	}
}

// TestInterruptTwice makes Consul hang, so that the run can't end cleanly. The
// second SIGHUP does nothing, and the second Ctrl-C ends the program.
func TestInterruptTwice(t *testing.T) {
	t.Parallel()
	srv := exectest.NewServer(forever("a"))
	defer srv.Close()
	s := startInTerminal(t, command(t, srv.URL, "true"), 80)
	s.text.await(t, 0, "1 running")
	hangs := make(chan struct{}, 100)
	srv.Fault(exectest.Fault{Match: exectest.Path("PUT", "/v1/session/destroy/"), Do: func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		hangs <- struct{}{}
		exectest.Hang(w, r, next)
	}})
	first := os.Signal(syscall.SIGHUP)
	if signal.Ignored(first) {
		first = syscall.SIGTERM
	}
	s.cmd.Process.Signal(first)
	s.text.await(t, 0, "again to exit at once\r\n")
	s.cmd.Process.Signal(syscall.SIGHUP)
	<-hangs // the program lives
	interruptAgain(t, s.cmd)
	<-s.ended
	if standing, _ := show(t, s.text.String()); !strings.HasSuffix(standing, "again to exit at once\n") || len(srv.Sessions()) == 0 {
		t.Errorf("the terminal shows at the end\n%s", standing)
	}
}

// TestStuck does not read the output of the program. The second signal must end
// the program all the same.
func TestStuck(t *testing.T) {
	t.Parallel()
	srv := exectest.NewServer(flood)
	defer srv.Close()
	cmd, _, _ := startUnread(t, srv)
	interruptAgain(t, cmd)
}

// interruptAgain interrupts the program until that ends it.
func interruptAgain(t *testing.T, cmd *exec.Cmd) {
	t.Helper()
	ended := make(chan struct{})
	go func() {
		cmd.Wait()
		close(ended)
	}()
	deadline := time.After(patience)
	for running := true; running; {
		cmd.Process.Signal(os.Interrupt)
		select {
		case <-ended:
			running = false
		case <-time.After(100 * time.Millisecond):
		case <-deadline:
			cmd.Process.Kill()
			<-ended
			t.Fatal("the program did not end")
		}
	}
	if by := cmd.ProcessState.Sys().(syscall.WaitStatus).Signal(); by != syscall.SIGINT {
		t.Errorf("ended by %v", by)
	}
}

// TestReaderGone closes the pipe that the output goes to. That must end the
// run.
func TestReaderGone(t *testing.T) {
	t.Parallel()
	cmd, stdout, stderr := startUnread(t, newServer(t, flood))
	stdout.Close()
	cmd.Wait()
	if status := cmd.ProcessState.ExitCode(); status != 1 || !strings.Contains(stderr.String(), "broken pipe") || !strings.Contains(stderr.String(), "may still run the command: a") {
		t.Errorf("status %d, stderr %q", status, stderr)
	}
}

// TestKill interrupts a run with -kill-on-cancel. Standard error still comes.
func TestKill(t *testing.T) {
	t.Parallel()
	cmd := command(t, newServer(t, exectest.Node("a")).URL, "-format=raw", "-kill-on-cancel", "echo why >&2; echo up; exec sleep 1000")
	stdout, stderr := start(t, cmd)
	stdout.await(t, 0, `up\n`)
	cmd.Process.Signal(os.Interrupt)
	if cmd.Wait(); !strings.HasSuffix(stderr.String(), "; the command was killed on 1 of 1 nodes\nwhy\n") {
		t.Errorf("stderr %q", stderr)
	}
}

// patience is how long a test waits for an expected text or event.
const patience = 2 * time.Minute

// A watch keeps what is written to it. A test can wait for a text in it.
type watch struct {
	mu   sync.Mutex // guards the fields below
	text string
	more chan struct{} // closed at the next write
}

func newWatch() *watch { return &watch{more: make(chan struct{})} }

func (w *watch) Write(p []byte) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.text += string(p)
	close(w.more)
	w.more = make(chan struct{})
	return len(p), nil
}

func (w *watch) String() string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.text
}

// await waits until the text has a match that begins at or after the offset
// from, and returns the offset at which the match ends.
func (w *watch) await(t *testing.T, from int, pattern string) (end int) {
	t.Helper()
	re := regexp.MustCompile(pattern)
	deadline := time.After(patience)
	for {
		w.mu.Lock()
		text, more := w.text, w.more
		w.mu.Unlock()
		if at := re.FindStringIndex(text[from:]); at != nil {
			return from + at[1]
		}
		select {
		case <-more:
		case <-deadline:
			t.Fatalf("no match for %q in %q", pattern, text[from:])
		}
	}
}
