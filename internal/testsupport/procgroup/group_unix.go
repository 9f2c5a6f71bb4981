//go:build unix

package procgroup

import (
	"fmt"
	"io"
	"os/exec"
	"syscall"
)

// leaderProgram kills its process group at the end of its input, which comes however this program ends.
// Its line of output says that it ignores the signals that a group may get before: SIGHUP from the kernel
// if a member is stopped, and SIGTERM from a member's "kill 0".
const leaderProgram = `trap '' HUP TERM; echo; read -r _; kill -s KILL 0`

// A Group is a process group whose members are killed when this program ends. They do not get the
// terminal's Ctrl-C.
type Group struct {
	leader *exec.Cmd
	stdin  io.Closer // the leader's
}

// New starts the leader of a new group. The caller has to close the group.
func New() (*Group, error) {
	leader := exec.Command("/bin/sh", "-c", leaderProgram)
	leader.Env = []string{} // Bash would obey TMOUT and SHELLOPTS, and kill too early or not at all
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

// Add makes cmd start in the group, and replaces its SysProcAttr. The descendants of cmd are members too,
// unless they make groups of their own.
func (g *Group) Add(cmd *exec.Cmd) {
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pgid: g.leader.Process.Pid}
}

// Close sends SIGKILL to the members. It does not wait for them to exit.
func (g *Group) Close() {
	g.stdin.Close()
	_ = g.leader.Wait() // it has killed itself too
}
