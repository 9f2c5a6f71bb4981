package exectest

import (
	"context"
	"maps"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec/internal/runner"
)

// TestHandlersJob checks that a Handler gets what consulexec was given, and not the shell
// text around it.
func TestHandlersJob(t *testing.T) {
	const script = "#!/bin/sh -e\necho \x00\xff"
	long := strings.Repeat("x", runner.MaxArgLen)
	specs := []runner.Spec{
		{Command: "set -- 'a' b; x"},
		{Command: "uptime", Shell: "bash"},
		{Command: "a", Args: []string{"", "b"}, Shell: "bash"},
		{Command: "a", Args: []string{"b"}, Shell: "bash", Timeout: time.Minute},
		{Command: script},
		{Command: script, Args: []string{"", "-x", "\xff"}},
		{Command: "echo " + long},
		{Command: "echo", Args: []string{long, "it's"}, Env: map[string]string{"A": "b"}},
		{Command: "echo", Args: []string{long + "x", "it's"}, Env: map[string]string{"A": "b"}},
		{Command: script, Args: []string{"'"}, Stdin: []byte("in\x00put\n"), Env: map[string]string{"A": "it's\n'", "B": "", "C": "unset A\nexport A='x'\n"}},
		{Command: "x", Stdin: []byte("in"), Timeout: time.Minute, RetainOutput: true, Retention: time.Hour},
	}
	for _, word := range []string{`\$`, "'", "''", `\'"`, `'$'`, "''''`\\\"$", "a'\n'\\", `"`, `'''\\`} {
		specs = append(specs, runner.Spec{Command: "x", Args: []string{word, word + "b"}}, runner.Spec{Command: "x", Env: map[string]string{"A": word}})
	}
	synctest.Test(t, func(t *testing.T) {
		var got *Job
		srv := NewServer(Node("web-1", Run(func(_ context.Context, j *Job) int { got = j; return 0 })))
		defer srv.Close()
		for i, want := range specs {
			want.MaxOutput = runner.NoLimit
			job := want.Job(newID(), "1")
			_, dir := submit(t, srv.Client(), spec{job.Command, job.Args, job.Script, time.Hour}, api.UserEvent{})
			await(t, srv.Client(), dir, has("web-1/exit"))
			if got.Command != want.Command || !slices.Equal(got.Args, want.Args) || !maps.Equal(got.Env, want.Env) ||
				string(got.Stdin) != string(want.Stdin) || got.Timeout != want.Timeout || got.Script != nil {
				t.Errorf("%d: got %.200q, %.200q, %q, %q, %v; want %.200q", i, got.Command, got.Args, got.Env, got.Stdin, got.Timeout, want.Command)
			}
		}
		for _, want := range []spec{{Script: []byte("x")}, {Args: []string{"echo", "x"}}} {
			_, dir := submit(t, srv.Client(), want, api.UserEvent{})
			await(t, srv.Client(), dir, has("web-1/exit"))
			if string(got.Script) != string(want.Script) || !slices.Equal(got.Args, want.Args) {
				t.Errorf("of another program: got %q, %q; want %q, %q", got.Script, got.Args, want.Script, want.Args)
			}
		}
	})
}
