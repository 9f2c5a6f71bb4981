//go:build unix

package procgroup

import (
	"bufio"
	"io"
	"os"
	"os/exec"
	"syscall"
	"testing"
	"time"
)

// stubborn is a shell program that only SIGKILL ends. It sends other signals to its group, starts a child,
// prints a line and stops. Its output ends when both processes are gone.
const stubborn = `trap '' HUP TERM; kill -s HUP 0; kill 0; sleep 60 & echo; kill -s STOP $$; sleep 60`

// exitTimeout is ample for a kill on a busy machine, and less than stubborn sleeps.
const exitTimeout = 30 * time.Second

func TestCloseKillsTheMembers(t *testing.T) {
	group, err := New()
	if err != nil {
		t.Fatal(err)
	}
	member := exec.Command("sh", "-c", stubborn)
	group.Add(member)
	output := startAndReadLine(t, member)

	group.Close()

	checkEnds(t, output)
}

// childEnv is set for the child process of TestMembersDieWithTheProgram.
const childEnv = "CONSULEXEC_TEST_PROCGROUP"

func TestMembersDieWithTheProgram(t *testing.T) {
	if os.Getenv(childEnv) != "" {
		member := exec.Command("sh", "-c", stubborn)
		member.Stdout = os.Stdout
		Isolate(t, member)
		t.Fatalf("the member has ended before the program: %v", member.Run())
	}

	program := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$")
	program.Env = append(os.Environ(), childEnv+"=yes")
	Isolate(t, program)
	output := startAndReadLine(t, program)

	// A signal to the program's entire group must not reach the leader of the member's.
	if err := syscall.Kill(-program.SysProcAttr.Pgid, syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}

	checkEnds(t, output)
}

// startAndReadLine starts cmd, waits for the line of stubborn, and returns the rest of the output.
func startAndReadLine(t *testing.T, cmd *exec.Cmd) *os.File {
	t.Helper()

	reader, writer, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	cmd.Stdout = writer
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	writer.Close() // the process has its own copy
	t.Cleanup(func() {
		cmd.Process.Kill()
		cmd.Wait()
		reader.Close()
	})

	line, err := bufio.NewReader(reader).ReadString('\n')
	if line != "\n" {
		t.Fatalf("got the line %q and the error %v, want an empty line", line, err)
	}
	return reader
}

func checkEnds(t *testing.T, output *os.File) {
	t.Helper()

	output.SetReadDeadline(time.Now().Add(exitTimeout))
	if _, err := io.Copy(io.Discard, output); err != nil {
		t.Errorf("a member is still running, want none: %v", err)
	}
}
