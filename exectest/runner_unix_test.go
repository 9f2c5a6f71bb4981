//go:build unix && !solaris

package exectest_test

import (
	"context"
	"fmt"
	"io"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
)

// script is a Handler that prints texts, sleeps for durations, and exits with a number. The end
// of its context ends a sleep 3 s later.
func script(steps ...any) exectest.Handler {
	return func(ctx context.Context, j *exectest.Job) int {
		for _, step := range steps {
			switch step := step.(type) {
			case string:
				io.WriteString(j.Output, step)
			case time.Duration:
				select {
				case <-time.After(step):
				case <-ctx.Done():
					time.Sleep(3 * time.Second)
				}
			case int:
				return step
			}
		}
		return 0
	}
}

// TestRunner runs the same on a scripted node, which plays the runner, and on one
// with the real shell programs.
func TestRunner(t *testing.T) {
	const lines, slow = "up\ndown\n", "echo up; sleep 2; echo down; exit 7"
	slowly := []any{"up\n", 2 * time.Second, "down\n", 7}
	recovers := consulexec.WithRecovery(time.Minute)
	restart := func(srv *exectest.Server) { srv.Kill("a"); srv.Start("a") }
	gone := func(srv *exectest.Server) {
		for _, id := range srv.Sessions() {
			srv.DestroySession(id)
		}
	}
	var real sync.WaitGroup // they run at once, as they mostly wait
	for _, test := range []struct {
		name     string
		command  string
		handler  exectest.Handler
		options  []consulexec.Option
		accident func(srv *exectest.Server) // at the first output
		cancel   bool                       // the run, at the first output
		wrapped  bool                       // also with a Handler that calls RunCommand
		want     string
	}{
		{name: "status of a child", command: "exit 300", handler: script(300),
			want: `exited 44 ""`},
		{name: "timeout is not reached", command: "echo up; sleep 0.1; exit 124", handler: script("up\n", 124),
			options: []consulexec.Option{consulexec.WithCommandTimeout(30 * time.Second)}, want: `exited 124 "up\n"`},
		{name: "timeout is handled", command: "trap 'echo bye; exit 3' TERM; echo up; sleep 300 & wait",
			handler: script("up\n", time.Hour, "bye\n", 3),
			options: []consulexec.Option{consulexec.WithCommandTimeout(2 * time.Second)}, want: `exited 124 "up\nbye\n" timed out`},
		{name: "timeout is ignored", command: "trap '' TERM; echo up; sleep 30; echo late", handler: script("up\n", time.Hour, time.Hour, "late\n"),
			options: []consulexec.Option{consulexec.WithCommandTimeout(2 * time.Second)}, want: `exited 124 "up\n" timed out`},
		{name: "errors", command: "printf %070000d 0 >&2", handler: func(_ context.Context, j *exectest.Job) int { fmt.Fprintf(j.Stderr, "%070000d", 0); return 0 },
			options: []consulexec.Option{consulexec.WithStderr()}, want: `exited 0 ""` + "\n... omitting 4464 bytes ...\n"},
		{name: "limit", command: "echo up; echo down", handler: script("up\n", "down\n"),
			options: []consulexec.Option{consulexec.WithMaxOutput(5)}, want: `exited 0 "up\ndo" truncated`},
		{name: "limit is reached", command: "echo up", handler: script("up\n"),
			options: []consulexec.Option{consulexec.WithMaxOutput(3)}, want: `exited 0 "up\n"`},
		{name: "no output", command: "echo up", handler: script("up\n"),
			options: []consulexec.Option{consulexec.WithMaxOutput(0)}, want: `exited 0 "" truncated`},
		{name: "cancelled", command: "echo up; sleep 300", handler: script("up\n", time.Hour), cancel: true, wrapped: true,
			want: `killed -1 "up\n"`},

		{name: "restarted", command: slow, handler: script(slowly...), accident: restart, wrapped: true,
			options: []consulexec.Option{recovers}, want: fmt.Sprintf("exited 7 %q", lines)},
		{name: "restarted and limited", command: slow, handler: script(slowly...), accident: restart,
			options: []consulexec.Option{recovers, consulexec.WithMaxOutput(5)}, want: fmt.Sprintf("exited 7 %q truncated", lines[:5])},
		{name: "restarted and timed out", command: "echo up; sleep 300", handler: script("up\n", time.Hour), accident: restart,
			options: []consulexec.Option{recovers, consulexec.WithCommandTimeout(3 * time.Second)}, want: `exited 124 "up\n" timed out`},
		{name: "255", command: "echo up; sleep 0.5; exit 255", handler: script("up\n", 500*time.Millisecond, 255),
			options: []consulexec.Option{recovers}, want: `exited 255 "up\n"`},
		{name: "session gone and 255", command: "echo up; sleep 2; exit 255", handler: script("up\n", 2*time.Second, 255), accident: gone,
			options: []consulexec.Option{recovers}, want: `exited 255 "up\n"`},
		{name: "control group killed", command: "echo up; sleep 300", handler: script("up\n", time.Hour),
			accident: func(srv *exectest.Server) { srv.KillControlGroup("a"); srv.Start("a") },
			options:  []consulexec.Option{recovers}, want: `lost -1 "up\n": lost (the shell program that ran the command was killed)`},
	} {
		check := func(t *testing.T, kind string, options ...exectest.NodeOption) {
			srv := exectest.NewServer(exectest.Node("first"), exectest.Node("a", append(options, exectest.RepeatEvents(1))...))
			defer srv.Close()
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			// The second copy has to be turned away before its agent writes a heartbeat.
			e, err := consulexec.New(test.command, append([]consulexec.Option{
				consulexec.WithClient(srv.Client()), consulexec.WithNodes("a"), consulexec.WithKillOnCancel(), consulexec.WithHeartbeat(3 * time.Second),
			}, test.options...)...)
			if err != nil {
				t.Error(err)
				return
			}
			begun := false
			for event := range e.Events(ctx) {
				if begun || event.Type != consulexec.EventOutput {
					continue
				}
				begun = true
				if test.accident != nil {
					test.accident(srv)
				}
				if test.cancel {
					cancel()
				}
			}
			result, err := e.Wait()
			if !result.Done && !test.cancel {
				t.Errorf("%s, %s: %v", test.name, kind, err)
			}
			n, _ := result.Node("a")
			if got := summary(n); got != test.want {
				t.Errorf("%s, %s:\n got %s\nwant %s", test.name, kind, got, test.want)
			}
			if ran := srv.Executions("a"); ran != 1 && kind == "scripted" {
				t.Errorf("%s: %d executions, want 1", test.name, ran)
			}
		}
		synctest.Test(t, func(t *testing.T) { check(t, "scripted", exectest.Run(test.handler)) })
		real.Go(func() { check(t, "real") })
		if test.wrapped {
			real.Go(func() {
				check(t, "wrapped", exectest.Run(func(ctx context.Context, j *exectest.Job) int {
					time.Sleep(300 * time.Millisecond) // meanwhile the run asks, because of the event's copy
					return exectest.RunCommand(ctx, j)
				}))
			})
		}
	}
	real.Wait()
}

// summary returns what TestRunner compares.
func summary(n consulexec.NodeResult) string {
	text := fmt.Sprintf("%v %d %q", n.State, n.ExitCode, n.Output) + strings.Trim(string(n.Stderr), "0")
	if n.TimedOut {
		text += " timed out"
	}
	if n.Truncated {
		text += " truncated"
	}
	if n.State == consulexec.StateLost {
		text += fmt.Sprint(": ", n.Err)
	}
	return text
}
