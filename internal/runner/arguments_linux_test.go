package runner

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/consulexec/consulexec/internal/testsupport/testenv"
)

// forEachCommandShell calls test with each way in which a command with arguments reaches a shell. run sets
// the rest of a Spec, and returns what its job has reported.
func forEachCommandShell(t *testing.T, test func(t *testing.T, a *agent, run func(Spec) result)) {
	posix := []string{"dash", "bash", "busybox", "ksh", "mksh", "zsh"}
	others := []string{"fish", "tcsh"}
	ways := map[string]Spec{"plain": {}, "runner": {Killable: true}, "script": {AsScript: true}}

	testShell := func(t *testing.T, name string, isNamedByCaller bool) {
		t.Parallel()
		testenv.RequireProgram(t, name)
		path := lookPath(t, name)
		if name == "busybox" {
			path = requireShell(t, name).path
		}

		a := newAgent(t, systemShell, "SHELL="+path, "HOME="+tempDir(t))
		for wayName, way := range ways {
			a.subtest(wayName, func(t *testing.T, a *agent) {
				test(t, a, func(spec Spec) result {
					spec.Killable = way.Killable
					spec.AsScript = way.AsScript
					if isNamedByCaller {
						spec.Shell = path
					}
					return a.start(spec.Job(newRunID(), newDispatch())).wait()
				})
			})
		}
	}

	t.Parallel()
	for _, name := range posix {
		t.Run("the caller names "+name, func(t *testing.T) { testShell(t, name, true) })
	}
	for _, name := range append(posix, others...) {
		t.Run("the agent has "+name, func(t *testing.T) { testShell(t, name, false) })
	}
}

func TestBareProgramGetsItsArguments(t *testing.T) {
	args := []string{"--dry-run", "", "a  b", "*", "~", `'"$(: >ran)\`, "ü\n; : >ran"}
	want := "<" + strings.Join(args, "><") + ">"

	forEachCommandShell(t, func(t *testing.T, a *agent, run func(Spec) result) {
		writeFile(t, a.dir, "prüfe@1,2", "#!/bin/sh\nprintf '<%s>' \"$@\"; exit 3")

		got := run(Spec{Command: "\n\t./prüfe@1,2\n", Args: args})

		if got.output != want || got.exitCode != 3 {
			t.Errorf("got %v, want the output %q and the status 3", got, want)
		}
		a.checkHasNotRun()
	})
}

// Each of these would create the file "ran" in some shell, if that took the program for its built-in.
func TestBareProgramNeverExecutesAnArgument(t *testing.T) {
	const subscript = "PATH[$(: >ran)]"
	specs := []Spec{
		{Command: "test", Args: []string{"0", "-lt", subscript}},
		{Command: "test", Args: []string{"-v", subscript}},
		{Command: "printf", Args: []string{"%d", subscript}},
		{Command: "printf", Args: []string{"-v", subscript, "a"}},
		{Command: "let", Args: []string{subscript}},
		{Command: "eval", Args: []string{": >ran"}},
		{Command: "exec", Args: []string{"touch", "ran"}},
	}
	forEachCommandShell(t, func(t *testing.T, a *agent, run func(Spec) result) {
		for _, spec := range specs {
			got := run(spec)

			if os.Remove(filepath.Join(a.dir, "ran")) == nil {
				t.Errorf("%s has executed one of the arguments %q", spec.Command, spec.Args)
			}
			if got.trailer.StartFailed {
				t.Errorf("%s %q: got %v, want the job to start", spec.Command, spec.Args, got)
			}
		}
	})
}
