package runner

// A test binary runs no cleanups after Ctrl-C, a timeout or SIGKILL, and its jobs have sessions of their own.
// Many would wait forever: for a file, for a FIFO, or for SIGCONT. The reaper is a process that kills them.

import (
	"bufio"
	"crypto/rand"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"github.com/consulexec/consulexec/internal/testsupport/testenv"
)

// reaperTag is the variable by which the reaper recognizes the jobs of this test binary.
var reaperTag = "CONSULEXEC_TEST_BINARY=" + rand.Text()

// reaperProgram waits for the end of its input, and then kills the processes that have the variable $1. It
// makes several rounds, because one misses the processes that start meanwhile.
const reaperProgram = `
	read -r _
	for round in 1 2 3 4 5; do
		kill -s KILL $(grep -lsF "$1" /proc/[0-9]*/environ | cut -d / -f 3)
		sleep 1
	done`

// startReaper starts the reaper, which acts if this program ends without calling stop.
func startReaper() (stop func(), err error) {
	reaper := exec.Command("/bin/sh", "-c", reaperProgram, "reaper", reaperTag)
	reaper.Env = []string{"PATH=" + os.Getenv("PATH")}      // with TMOUT, Bash would kill too early
	reaper.SysProcAttr = &syscall.SysProcAttr{Setsid: true} // it has to survive Ctrl-C

	// The pipe stays open until Wait, or until this program ends.
	if _, err := reaper.StdinPipe(); err != nil {
		return nil, err
	}
	if err := reaper.Start(); err != nil {
		return nil, err
	}

	return func() {
		reaper.Process.Kill()
		reaper.Wait()
	}, nil
}

func TestNoJobOutlivesItsTest(t *testing.T) {
	const childVariable = "CONSULEXEC_TEST_CHILD"
	if os.Getenv(childVariable) != "" {
		a := newAgent(t, systemShell)
		a.startCommand(Spec{Command: "trap '' HUP TERM" + pausingCommand})
		a.awaitReady()
		fmt.Println(a.root)
		io.Copy(io.Discard, os.Stdin) // until the parent kills this process, or dies
		return
	}
	testenv.SkipIfShort(t)
	t.Parallel()

	child := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$")
	child.Env = append(os.Environ(), childVariable+"=yes", "TMPDIR="+tempDir(t))
	child.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	_, err := child.StdinPipe()
	must(t, err)
	stdout, err := child.StdoutPipe()
	must(t, err)
	must(t, child.Start())

	line, err := bufio.NewReader(stdout).ReadString('\n')
	must(t, err)
	childsAgent := &agent{t: t, root: strings.TrimSpace(line)}
	t.Cleanup(childsAgent.killAllProcesses)
	if !childsAgent.hasProcess(anyProcess) {
		t.Errorf("the child has printed %q, want the directory of a running job", line)
	}

	// Like Ctrl-C, this reaches the whole process group.
	must(t, syscall.Kill(-child.Process.Pid, syscall.SIGKILL))
	child.Wait()

	childsAgent.await("the jobs to end", func() bool { return !childsAgent.hasProcess(anyProcess) })
}

func TestRealUsersCannotReachTheFilesOfATest(t *testing.T) {
	info, err := os.Stat(newAgent(t, systemShell).root)
	must(t, err)

	if info.Mode()&0o007 != 0 {
		t.Errorf("the agent's files are in a directory with mode %v, want no access for others", info.Mode())
	}
}
