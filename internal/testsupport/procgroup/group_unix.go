//go:build unix

package procgroup

import (
	"fmt"
	"io"
	"os/exec"
	"syscall"
)

// leaderProgram is the shell program that a group's leader runs. It kills its process group when
// its standard input reaches EOF. That input is a pipe from this program, so the EOF arrives no
// matter how this program ends.
//
// The leader has to survive two signals that the group may receive earlier: SIGHUP, which the
// kernel may send if a member is stopped, and SIGTERM, which a member may send with "kill 0". The
// leader prints a line to tell New that it now ignores both.
const leaderProgram = `trap '' HUP TERM; echo; read -r _; kill -s KILL 0`

// A Group is a process group whose members are killed when this program ends. The members do not
// receive the terminal's Ctrl-C.
type Group struct {
	leader *exec.Cmd
	stdin  io.Closer // the leader's standard input
}

// New creates a group by starting its leader process. The caller must close the group.
func New() (*Group, error) {
	leader := exec.Command("/bin/sh", "-c", leaderProgram)
	leader.Env = []string{} // TMOUT or SHELLOPTS could make Bash kill too early or not at all
	leader.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}

	stdin, err := leader.StdinPipe()
	if err != nil {
		return nil, err
	}
	stdout, err := leader.StdoutPipe()
	if err != nil {
		return nil, err
	}
	if err := leader.Start(); err != nil {
		return nil, fmt.Errorf("start the leader of a process group: %w", err)
	}

	g := &Group{leader: leader, stdin: stdin}
	if _, err := stdout.Read(make([]byte, 1)); err != nil {
		g.Close()
		return nil, fmt.Errorf("wait for the leader of a process group: %w", err)
	}
	return g, nil
}

// Add arranges for cmd to start in the group, by replacing cmd.SysProcAttr. The descendants of cmd
// are members too, unless they create process groups of their own.
func (g *Group) Add(cmd *exec.Cmd) {
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pgid: g.leader.Process.Pid}
}

// Close sends SIGKILL to the members. It does not wait for them to exit.
func (g *Group) Close() {
	g.stdin.Close()
	_ = g.leader.Wait() // always an error, because the leader kills itself too
}
