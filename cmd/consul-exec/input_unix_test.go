//go:build unix

package main

import (
	"testing"

	"github.com/consulexec/consulexec/cmd/consul-exec/internal/fixture"
)

func TestIgnoredInputIsRefusedOnATerminal(t *testing.T) {
	t.Parallel()

	const showLog = `; status=$?; cat log; exit $status`

	tests := []struct {
		name    string
		script  string // "$0" is the program
		refusal string // a part of the error; empty if there is none
	}{
		{name: "file", script: `"$0" x <"$0"`, refusal: "has data"},
		{name: "dry run", script: `"$0" -dry-run x <"$0"`, refusal: "has data"},
		{
			name:    "open pipe",
			script:  `mkfifo pipe; exec "$0" x <>pipe >log`,
			refusal: "is an open pipe",
		},
		{name: "answers", script: `yes | "$0" -confirm x`, refusal: "only from the terminal"},
		{name: "passed on", script: `echo new | "$0" -stdin-file=- x`},
		{name: "passed on by name", script: `echo new >file; "$0" -stdin-file=/dev/stdin x <file`},
		{name: "no input", script: `"$0" x </dev/null`},
		{name: "list", script: `"$0" -list <"$0"`},
		{name: "log", script: `"$0" x <"$0" 2>log` + showLog, refusal: "has data"},
		{
			name:    "late input and a log",
			script:  `(sleep .3; echo new) | "$0" x >log 2>&1` + showLog,
			refusal: "the command does not get it",
		},
		{name: "closed pipe and a log", script: `true | "$0" x >log 2>&1`},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()

			cluster := fixture.NewCluster(t, fixture.AnsweringNode("a", "", 0))
			cmd := newCommand(t, cluster.URL)
			cmd.Dir = t.TempDir()
			wrapInShell(cmd, test.script)
			term := startInTerminal(t, cmd, 80)
			status := term.wait()

			if test.refusal == "" {
				if status != 0 {
					t.Errorf("status %d, want 0; the terminal has %q", status, term.transcript)
				}
				return
			}
			if status != 1 || cluster.Executions("a") > 0 {
				t.Errorf("status %d after %d commands, want 1 after none", status, cluster.Executions("a"))
			}
			fixture.CheckContains(t, "the terminal", term.transcript.String(),
				test.refusal, "-stdin-file=-", "</dev/null")
		})
	}
}
