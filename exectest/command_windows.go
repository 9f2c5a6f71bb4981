package exectest

import (
	"cmp"
	"os"
	"os/exec"
	"strconv"
	"syscall"
)

// shellCommand returns the command with which an agent runs a shell program.
func shellCommand(program string) *exec.Cmd {
	shell := cmp.Or(os.Getenv("SHELL"), "cmd")

	// cmd does not understand the quoting that package exec applies to arguments.
	cmd := exec.Command(shell)
	cmd.SysProcAttr = &syscall.SysProcAttr{CmdLine: shell + ` /C "` + program + `"`}
	return cmd
}

// A processGroup needs no state on Windows, where taskkill finds a process by its
// parent. See command_unix.go for the methods.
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
