//go:build unix

package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/consulexec/consulexec/cmd/consul-exec/internal/cmdline"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/fixture"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/manual"
	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/testsupport/testenv"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

func TestTabCompletesInRealShells(t *testing.T) {
	t.Parallel()

	completions := map[string]string{
		"-format=gr":          "-format=group",
		"-nodes=db,w":         "-nodes=db,web-1",
		"-nodes w":            "-nodes web-1",
		"-status=dep":         "-status=deploy:57",
		"-stop d":             "-stop deploy:57",
		"-concu":              "-concurrency",
		"-nodes-file=./scrip": "-nodes-file=./script",
		"-env-file ./scrip":   "-env-file ./script",
		"-env-file=~/scrip":   "-env-file=~/script",
		"- <scrip":            "- <script",
		"x > scrip":           "x > script",
	}

	for _, shell := range cmdline.Shells {
		t.Run(shell, func(t *testing.T) {
			t.Parallel()
			testenv.RequireProgram(t, shell)

			cluster := exectest.NewServer(fixture.AnsweringNode("web-1", "", 0))
			defer cluster.Close()
			ids := []string{"deploy:57", "deploy $(exit)"}
			for _, id := range ids {
				fixture.RunWithID(t, cluster, id)
			}

			term := startShellWithCompletion(t, shell, cluster.URL)

			// Ctrl-A and Ctrl-E move to the ends of the line, which is then printed instead of run.
			for typed, want := range completions {
				term.typeKeys(t, "consul-exec "+typed+"\t\x01printf '[%s]' '\x05'\r")
				term.transcript.waitFor(t, `\[consul-exec `+regexp.QuoteMeta(want)+` ?\]`)
			}
			if n := cluster.Executions("web-1") - len(ids); n > 0 {
				t.Errorf("Tab ran %d commands, want none", n)
			}
		})
	}
}

// startShellWithCompletion runs the manual's lines for a shell in a new home directory, and then starts
// that shell there. The directory also has a file named script.
func startShellWithCompletion(t *testing.T, shell, address string) *terminal {
	t.Helper()

	// Unless only its user may enter XDG_RUNTIME_DIR, fish creates a directory in /tmp, which stays.
	home := t.TempDir()
	if err := os.Chmod(home, 0o700); err != nil {
		t.Fatal(err)
	}

	program := newCommand(t, address)
	if err := os.Symlink(program.Path, filepath.Join(home, "consul-exec")); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(home, "script"), nil, 0o600); err != nil {
		t.Fatal(err)
	}

	newShell := func(args ...string) *exec.Cmd {
		cmd := exec.CommandContext(t.Context(), shell, args...)
		cmd.Dir = home
		cmd.Env = append(slices.Clone(program.Env),
			"PATH="+home+":"+os.Getenv("PATH"), "HOME="+home, "ZDOTDIR="+home, "EDITOR=", "VISUAL=",
			"XDG_CONFIG_HOME="+home+"/.config", "XDG_DATA_HOME="+home, "XDG_CACHE_HOME="+home,
			"XDG_RUNTIME_DIR="+home)
		return cmd
	}

	blocks := testutil.CodeBlocks(manual.Markdown())
	i := slices.IndexFunc(blocks, func(block testutil.CodeBlock) bool {
		return strings.Contains(block.Text, "consul-exec completion "+shell)
	})
	checkOutcome(t, newShell("-c", blocks[i].Text), outcome{})

	// Without this directory, fish starts a process that parses all man pages, and outlives the test.
	if err := os.MkdirAll(filepath.Join(home, "fish/generated_completions"), 0o700); err != nil {
		t.Fatal(err)
	}

	// The system's own zshrc may ask questions.
	args := map[string][]string{"zsh": {"--no-globalrcs"}}
	term := startInTerminal(t, newShell(args[shell]...), 200)
	term.typeKeys(t, "printf '<%s>' ready\r")
	term.transcript.waitFor(t, "<ready>")
	return term
}
