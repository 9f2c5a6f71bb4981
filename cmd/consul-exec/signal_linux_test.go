package main

import (
	"net/http"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"github.com/consulexec/consulexec/cmd/consul-exec/internal/fixture"
	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/testsupport/testenv"
)

// The kernel keeps the default action of a signal from ending the first process of a container. Go exits
// with 2 instead, on which a CI step would roll back.

// runAsPID1 makes cmd start in a PID namespace of its own.
func runAsPID1(t *testing.T, cmd *exec.Cmd) {
	t.Helper()
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWPID, Setsid: true}

	probe := exec.CommandContext(t.Context(), "true")
	probe.SysProcAttr = cmd.SysProcAttr
	if err := probe.Run(); err != nil {
		testenv.Unavailable(t, "this test needs a PID namespace: %v", err)
	}
}

func checkStatusOfSignal(t *testing.T, cmd *exec.Cmd, sig syscall.Signal) {
	t.Helper()

	if got, want := cmd.ProcessState.ExitCode(), 128+int(sig); got != want {
		t.Errorf("the process ended with %q, want the status %d", cmd.ProcessState, want)
	}
}

func TestPID1ExitsWithTheStatusOfItsSignal(t *testing.T) {
	t.Parallel()

	for _, sig := range []syscall.Signal{syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP} {
		t.Run("during a run/"+sig.String(), func(t *testing.T) {
			cmd := newCommand(t, fixture.NewCluster(t, fixture.HangingNode("a")).URL, "-verbose", "true")
			runAsPID1(t, cmd)
			stdout, _ := start(t, cmd)
			stdout.waitFor(t, "a: acknowledged")

			cmd.Process.Signal(sig)
			cmd.Wait()

			checkStatusOfSignal(t, cmd, sig)
		})

		t.Run("while it reads a script/"+sig.String(), func(t *testing.T) {
			cmd := newCommand(t, "", "-")
			runAsPID1(t, cmd)
			stdin, err := cmd.StdinPipe()
			if err != nil {
				t.Fatal(err)
			}
			start(t, cmd)

			// This is more than a pipe holds, so the write ends only once the program is reading.
			if _, err := stdin.Write([]byte(strings.Repeat("#\n", 64<<10))); err != nil {
				t.Fatal(err)
			}
			cmd.Process.Signal(sig)
			cmd.Wait()

			checkStatusOfSignal(t, cmd, sig)
		})
	}
}

func TestPID1ExitsWithTheStatusOfASecondSignal(t *testing.T) {
	t.Parallel()

	cluster := exectest.NewServer(fixture.HangingNode("a"))
	defer cluster.Close()
	cleansUp := exectest.Path(http.MethodPut, "/v1/session/destroy/")
	cluster.Fault(exectest.Fault{Match: cleansUp, Do: exectest.Hang})
	cmd := newCommand(t, cluster.URL, "-verbose", "true")
	runAsPID1(t, cmd)
	stdout, stderr := start(t, cmd)
	stdout.waitFor(t, "a: acknowledged")

	cmd.Process.Signal(syscall.SIGINT)
	stderr.waitFor(t, "again to exit at once")
	signalUntilItEnds(cmd, syscall.SIGTERM)

	checkStatusOfSignal(t, cmd, syscall.SIGTERM)
}
