//go:build unix && !solaris

package exectest

import (
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/consul/api"
)

func TestRunCommand(t *testing.T) {
	t.Setenv("SHELL", "")
	srv := NewServer(Node("web-1"))
	defer srv.Close()
	client := srv.Client()
	for _, test := range []struct {
		name       string
		job        spec
		want, exit string
		chunks     int
	}{
		{"success", spec{Command: "echo hello"}, "hello\n", "0", 1},
		{"failure", spec{Command: "exit 3"}, "", "3", 0},
		{"nothing at all", spec{}, "", "0", 0},
		{"no such command", spec{Command: "exec 2>/dev/null; /nonexistent"}, "", "127", 0},
		{"signal", spec{Command: "kill -9 $$"}, "", "-1", 0},
		{"both streams", spec{Command: "echo a; echo b >&2"}, "a\nb\n", "0", 1},
		{"no input", spec{Command: "cat; echo $?"}, "0\n", "0", 1},
		{"binary", spec{Command: `printf '\000\377x'`}, "\x00\xffx", "0", 1},
		{"chunks", spec{Command: "head -c 10000 /dev/zero | tr '\\0' x"}, strings.Repeat("x", 10000), "0", 3},
		{"a megabyte", spec{Command: "head -c 1048576 /dev/zero | tr '\\0' x"}, strings.Repeat("x", 1<<20), "0", 256},
		{"arguments", spec{Args: []string{"echo", "$HOME", "a  b"}}, "$HOME a  b\n", "0", 1},
		{"arguments come first", spec{Args: []string{"echo", "args"}, Script: []byte("echo script")}, "args\n", "0", 1},
		{"only this script's file is there", spec{Args: []string{"sh", "-c", `cat "$TMPDIR"/rexec*`}, Script: []byte("data")}, "data", "0", 1},
		{"not executable", spec{Args: []string{"/nonexistent"}}, "", "255", 0},
		{"script", spec{Script: []byte("#!/bin/sh\necho script"), Command: "echo command"}, "script\n", "0", 1},
		{"script that names no shell", spec{Script: []byte("echo script")}, "script\n", "0", 1},
		{"a child keeps the output", spec{Command: "(sleep 0.1; echo late) & echo early; exit 4"}, "early\nlate\n", "4", 1},
		{"the output closes early", spec{Command: "exec >&- 2>&-; sleep 0.1; exit 5"}, "", "5", 0},
	} {
		t.Run(test.name, func(t *testing.T) {
			test.job.Wait = time.Hour
			session, dir := submit(t, client, test.job, api.UserEvent{})
			defer srv.DestroySession(session)
			keys := await(t, client, dir, has("web-1/exit"))
			if got := output(keys); got != test.want {
				t.Errorf("output is %.100q, want %.100q", got, test.want)
			}
			if got := keys["web-1/exit"]; got != test.exit {
				t.Errorf("exit is %q, want %q", got, test.exit)
			}
			if got := len(keys) - 3; got != test.chunks { // without job, ack and exit
				t.Errorf("%d chunks, want %d", got, test.chunks)
			}
		})
	}
}

func TestShell(t *testing.T) {
	shell := filepath.Join(t.TempDir(), "shell")
	if err := os.WriteFile(shell, []byte("#!/bin/sh\necho \"my shell: $*\"\n"), 0o700); err != nil {
		t.Fatal(err)
	}
	t.Setenv("SHELL", shell)
	srv := NewServer(Node("web-1"))
	defer srv.Close()
	_, dir := submit(t, srv.Client(), spec{Command: "uptime", Wait: time.Hour}, api.UserEvent{})
	if got := output(await(t, srv.Client(), dir, has("web-1/exit"))); got != "my shell: -c uptime\n" {
		t.Errorf("output is %q", got)
	}
}

// A real command takes no time on the bubble's clock, which goes on after it.
func TestCommandInBubble(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		srv := NewServer(Node("web-1"))
		defer srv.Close()
		start := time.Now()
		_, dir := submit(t, srv.Client(), spec{Command: "echo hello", Wait: time.Second}, api.UserEvent{})
		keys := await(t, srv.Client(), dir, has("web-1/exit"))
		if output(keys) != "hello\n" || time.Since(start) > 0 {
			t.Errorf("output is %q, after %v", output(keys), time.Since(start))
		}
		time.Sleep(time.Hour)
	})
}

// A witness is a FIFO that processes hold open. It reaches EOF when the last
// one ends.
type witness struct {
	path string
	file *os.File
}

func newWitness(t *testing.T) witness {
	t.Helper()
	path := filepath.Join(t.TempDir(), "fifo")
	if err := syscall.Mkfifo(path, 0o600); err != nil {
		t.Fatal(err)
	}
	file, err := os.OpenFile(path, os.O_RDONLY|syscall.O_NONBLOCK, 0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { file.Close() })
	return witness{path, file}
}

// ended reports whether all processes end within the time.
func (w witness) ended(t *testing.T, within time.Duration) bool {
	t.Helper()
	w.file.SetReadDeadline(time.Now().Add(within))
	_, err := io.ReadAll(w.file)
	if err != nil && !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Fatal(err)
	}
	return err == nil
}

func TestCloseKillsProcesses(t *testing.T) {
	// Each job opens the FIFO and then fills a chunk, which shows that the FIFO
	// is open.
	for name, job := range map[string]spec{
		"command":               {Command: "exec 3>fifo; head -c 4096 /dev/zero; sleep 300; true"},
		"children":              {Command: "exec 3>fifo; sleep 300 & sleep 300 & head -c 4096 /dev/zero; wait"},
		"children left running": {Command: "exec 3>fifo; env -i sleep 300 >/dev/null 2>&1 & head -c 4096 /dev/zero"},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWitness(t)
			t.Chdir(filepath.Dir(w.path))
			t.Setenv("TMPDIR", t.TempDir())
			srv := NewServer(Node("web-1"))
			defer srv.Close()
			job.Wait = time.Hour
			_, dir := submit(t, srv.Client(), job, api.UserEvent{})
			await(t, srv.Client(), dir, has("web-1/out/00000"))
			if name == "children left running" {
				await(t, srv.Client(), dir, has("web-1/exit"))
			}
			if w.ended(t, 10*time.Millisecond) {
				t.Fatal("the processes ended before Close")
			}
			srv.Close()
			if !w.ended(t, 10*time.Second) {
				t.Error("a process outlived Close")
			}
			if code := RunCommand(t.Context(), &Job{agent: &agent{srv: srv, node: srv.self}}); code != 255 {
				t.Errorf("exit after Close is %d, want 255", code)
			}
			noGoroutines(t)
			if files, _ := os.ReadDir(os.Getenv("TMPDIR")); len(files) > 0 {
				t.Errorf("files after Close: %v", files)
			}
		})
	}
}

// awaitHealth waits until the node's agent has a health.
func awaitHealth(t *testing.T, client *api.Client, node, want string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	for index := uint64(0); ; {
		checks, meta, err := client.Health().Node(node, (&api.QueryOptions{WaitIndex: index}).WithContext(ctx))
		if err != nil {
			t.Fatalf("the health of %s does not become %s: %v", node, want, err)
		}
		if checks.AggregatedStatus() == want {
			return
		}
		index = meta.LastIndex
	}
}

// TestSignalToGroup has a command of web-1 send SIGTERM to its process group.
// That ends the node's agent and its other command.
func TestSignalToGroup(t *testing.T) {
	srv := NewServer(Node("consul"), Node("web-1"), Node("web-2"))
	defer srv.Close()
	client := srv.Client()
	run := func(node, command string) (dir string) {
		_, dir = submit(t, client, spec{Command: command, Wait: time.Hour}, api.UserEvent{NodeFilter: node})
		return dir
	}
	if exit := await(t, client, run("web-1", "trap '' HUP; kill -HUP 0"), has("web-1/exit"))["web-1/exit"]; exit != "0" {
		t.Errorf("exit after SIGHUP is %s, want 0", exit)
	}
	others := map[string]witness{"web-1": newWitness(t), "web-2": newWitness(t)}
	for node, w := range others {
		dir := run(node, "exec 3>"+w.path+"; head -c 4096 /dev/zero; sleep 300")
		await(t, client, dir, has(node+"/out/00000"))
	}
	bound, _, err := client.Session().Create(&api.SessionEntry{Node: "web-1"}, nil)
	if err != nil {
		t.Fatal(err)
	}

	dir := run("web-1", "trap '' TERM; kill 0; head -c 4096 /dev/zero; sleep 300")
	awaitHealth(t, client, "web-1", api.HealthCritical)
	if !others["web-1"].ended(t, 10*time.Second) {
		t.Error("the node's other command goes on")
	}
	if others["web-2"].ended(t, 10*time.Millisecond) {
		t.Error("a command of another node ended")
	}
	if slices.Contains(srv.Sessions(), bound) {
		t.Error("a session of the node goes on")
	}
	if keys := srv.Keys(dir + "web-1/"); !slices.Equal(keys, []string{dir + "web-1/ack"}) {
		t.Errorf("the agent has written %q, want only its ack", keys)
	}

	srv.Start("web-1")
	if exit := await(t, client, run("web-1", "exit 3"), has("web-1/exit"))["web-1/exit"]; exit != "3" {
		t.Errorf("exit after Start is %s, want 3", exit)
	}
	awaitHealth(t, client, "web-1", api.HealthPassing)
	run("web-1", "kill 0") // without output
	awaitHealth(t, client, "web-1", api.HealthCritical)
}

// TestKillControlGroupKillsChildren ends what a command has left running.
func TestKillControlGroupKillsChildren(t *testing.T) {
	srv := NewServer(Node("web-1"), Node("web-2"))
	defer srv.Close()
	witnesses := map[string]witness{"web-1": newWitness(t), "web-2": newWitness(t)}
	for node, w := range witnesses {
		job := spec{Command: "exec 3>" + w.path + "; sleep 300 >/dev/null 2>&1 &", Wait: time.Hour}
		_, dir := submit(t, srv.Client(), job, api.UserEvent{NodeFilter: node})
		await(t, srv.Client(), dir, has(node+"/exit"))
	}
	srv.Kill("web-1")
	if witnesses["web-1"].ended(t, 10*time.Millisecond) {
		t.Error("the process ended with the agent")
	}
	srv.KillControlGroup("web-1")
	if !witnesses["web-1"].ended(t, 10*time.Second) {
		t.Error("the process goes on")
	}
	if witnesses["web-2"].ended(t, 10*time.Millisecond) {
		t.Error("a process of another node ended")
	}
}

// An agent whose session has ended writes nothing more, but leaves its command
// alone.
func TestCommandOutlivesSession(t *testing.T) {
	w := newWitness(t)
	srv := NewServer(Node("web-1"))
	defer srv.Close()
	job := spec{Command: "exec 3>" + w.path + "; while :; do head -c 4096 /dev/zero; sleep 0.01; done", Wait: 10 * time.Millisecond}
	session, dir := submit(t, srv.Client(), job, api.UserEvent{})
	await(t, srv.Client(), dir, func(keys map[string]string) bool { return output(keys) != "" }) // and not only heartbeats
	srv.DestroySession(session)
	if w.ended(t, 300*time.Millisecond) {
		t.Error("the command ended with the session")
	}
	if keys := srv.Keys(""); len(keys) > 0 {
		t.Errorf("keys after the session: %q", keys)
	}
}

func TestCommandEndsWithContext(t *testing.T) {
	srv := NewServer(Node("web-1", Run(func(ctx context.Context, j *Job) int {
		ctx, cancel := context.WithTimeout(ctx, 10*time.Millisecond)
		defer cancel()
		return RunCommand(ctx, j)
	})))
	defer srv.Close()
	_, dir := submit(t, srv.Client(), spec{Command: "sleep 300 & sleep 300", Wait: time.Hour}, api.UserEvent{})
	keys := await(t, srv.Client(), dir, has("web-1/exit"))
	if got := keys["web-1/exit"]; got != strconv.Itoa(-1) {
		t.Errorf("exit is %s, want -1", got)
	}
}

// Each node has a TMPDIR of its own. A script must not fail because another process
// inherited its open file (text file busy).
func TestManyScripts(t *testing.T) {
	var opts []Option
	for i := range 50 {
		opts = append(opts, Node(strconv.Itoa(i)))
	}
	srv := NewServer(opts...)
	defer srv.Close()
	_, dir := submit(t, srv.Client(), spec{Script: []byte(`mkdir "$TMPDIR/mine" && exit 7`), Wait: time.Hour}, api.UserEvent{})
	for i := range opts {
		key := strconv.Itoa(i) + "/exit"
		if exit := await(t, srv.Client(), dir, has(key))[key]; exit != "7" {
			t.Errorf("%s is %s", key, exit)
		}
	}
}
