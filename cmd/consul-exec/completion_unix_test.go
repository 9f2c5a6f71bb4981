//go:build unix

package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/consulexec/consulexec/cmd/consul-exec/internal/fixture"
	"github.com/consulexec/consulexec/exectest"
)

func TestTabCompletesInRealShells(t *testing.T) {
	t.Parallel()

	shells := []struct {
		name  string
		args  []string
		setup string
	}{
		{name: "bash", args: []string{"--norc"}, setup: "source ./script"},
		{name: "zsh", args: []string{"-f"}, setup: "autoload compinit; compinit -uD; source ./script"},
		{name: "fish", args: []string{"--no-config"}, setup: "source ./script"},
	}
	completions := map[string]string{
		"-format=gr":          "-format=group",
		"-nodes=db,w":         "-nodes=db,web-1",
		"-nodes w":            "-nodes web-1",
		"-status=dep":         "-status=deploy:57",
		"-stop d":             "-stop deploy:57",
		"-concu":              "-concurrency",
		"-nodes-file=./scrip": "-nodes-file=./script",
	}

	for _, shell := range shells {
		t.Run(shell.name, func(t *testing.T) {
			t.Parallel()
			if _, err := exec.LookPath(shell.name); err != nil {
				t.Skipf("this machine has no %s", shell.name)
			}

			cluster := exectest.NewServer(fixture.AnsweringNode("web-1", "", 0))
			defer cluster.Close()
			ids := []string{"deploy:57", "deploy $(exit)"}
			for _, id := range ids {
				fixture.RunWithID(t, cluster, id)
			}

			program := newCommand(t, cluster.URL, "completion", shell.name)
			dir := t.TempDir()
			script := runToEnd(t, program).stdout
			if err := os.WriteFile(filepath.Join(dir, "script"), []byte(script), 0o600); err != nil {
				t.Fatal(err)
			}
			if err := os.Symlink(program.Path, filepath.Join(dir, "consul-exec")); err != nil {
				t.Fatal(err)
			}

			cmd := exec.CommandContext(t.Context(), shell.name, shell.args...)
			cmd.Dir = dir
			cmd.Env = program.Env
			cmd.Env = append(cmd.Env, "PATH="+dir+":"+os.Getenv("PATH"), "HOME="+dir, "EDITOR=", "VISUAL=")
			term := startInTerminal(t, cmd, 200)
			term.typeKeys(t, shell.setup+"; printf '<%s>' ready\r")
			term.transcript.waitFor(t, "<ready>")

			// Ctrl-A moves to the start of the line, which is then printed instead of run.
			for typed, want := range completions {
				term.typeKeys(t, "consul-exec "+typed+"\t\x01echo ' <'\r")
				term.transcript.waitFor(t, " <consul-exec "+regexp.QuoteMeta(want)+"\r\n")
			}
			if n := cluster.Executions("web-1") - len(ids); n > 0 {
				t.Errorf("Tab ran %d commands, want none", n)
			}
		})
	}
}
