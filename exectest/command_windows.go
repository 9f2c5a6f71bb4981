package exectest

import (
	"cmp"
	"os"
	"os/exec"
	"strconv"
	"syscall"
)

// shellCommand returns the command that an agent uses to run a shell program.
func shellCommand(program string) *exec.Cmd {
	shell := cmp.Or(os.Getenv("SHELL"), "cmd")

	// cmd.exe does not understand the quoting that package exec applies to arguments, so build the
	// command line by hand.
	cmd := exec.Command(shell)
	cmd.SysProcAttr = &syscall.SysProcAttr{CmdLine: shell + ` /C "` + program + `"`}
	return cmd
}

// A processGroup needs no state on Windows, because taskkill finds processes through their parents.
// The methods are documented in command_unix.go.
type processGroup struct{}

func newProcessGroup() (*processGroup, error) { return &processGroup{}, nil }

func (*processGroup) start(cmd *exec.Cmd) error { return cmd.Start() }
func (*processGroup) isLeaderAlive() bool       { return true }
func (*processGroup) release()                  {}

// killProcessTrees kills the processes with the given IDs and their descendants.
func killProcessTrees(_ []*processGroup, pids []int, _ string) {
	for _, pid := range pids {
		exec.Command("taskkill", "/T", "/F", "/PID", strconv.Itoa(pid)).Run()
	}
}
