package runner

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
)

func TestCommandRunsInItsDirectory(t *testing.T) {
	forEachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh, shellIsSh)
		target := a.makeDir("release")
		writeFile(t, target, "file", " has the file")
		link := filepath.Join(a.dir, "-ä\xff '\"$(: >ran)\\%s*\n")
		must(t, os.Symlink(target, link))

		const command = `printf %s "$PWD"; cat file`
		a.startCommand(Spec{Command: command, Dir: link}).checkExit(0, link+" has the file")
		a.startCommand(Spec{Command: "#!/bin/sh\n" + command, Dir: link}).checkExit(0, link+" has the file")

		a.checkHasNotRun()
		a.checkNothingIsLeft()
	})
}

func TestCommandIsRefusedWithoutItsDirectory(t *testing.T) {
	forEachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh)
		file := writeFile(t, a.dir, "file", "")

		for _, dir := range []string{"/no/such", "/no/such/..", file, "/'\"$(: >ran)\\%s\n"} {
			job := a.startCommand(Spec{Command: ": >ran", Dir: dir, Stderr: true})

			job.checkRefused(fmt.Sprintf("cannot enter the directory %q", dir))
		}
		a.checkHasNotRun()
		a.checkNothingIsLeft()
	})
}

func TestReservedVariableIsNotBlamedOnTheDirectory(t *testing.T) {
	t.Parallel()
	a := newAgent(t, requireShell(t, "bash"))

	job := a.startCommand(Spec{Command: ": >ran", Dir: a.dir, Env: map[string]string{"UID": "7"}})

	job.checkRefused("its environment: ")
	a.checkHasNotRun()
}

func TestCommandDoesNotRunIfItsDirectoryGoesAfterTheCheck(t *testing.T) {
	forEachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh)
		dir := a.makeDir("release")
		a.insertBefore("(exec_child)", "rmdir "+quote(dir))

		job := a.startCommand(Spec{Command: ": >ran", Dir: dir})

		job.checkExit(126, fmt.Sprintf("cannot enter the directory %q\n", dir))
		a.checkHasNotRun()
	})
}
