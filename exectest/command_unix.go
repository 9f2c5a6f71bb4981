//go:build unix

package exectest

import (
	"cmp"
	"io"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"sync"
	"syscall"
)

const (
	// maxScans limits each phase of killProcessTrees, because processes may keep
	// starting others.
	maxScans = 500

	// quietScansNeeded is how many scans in a row must find every process stopped. A
	// single scan may miss a process whose parent exits meanwhile, or that has no
	// environment for a moment while it loads a new program.
	quietScansNeeded = 2
)

// shellCommand returns the command with which an agent runs a shell program.
func shellCommand(program string) *exec.Cmd {
	shell := cmp.Or(os.Getenv("SHELL"), "/bin/sh")
	return exec.Command(shell, "-c", program)
}

// A processGroup is the process group of an agent and its commands.
//
// Its leader stands for the agent. It is a shell that answers each line with a line,
// and exits at the end of its input, so it does not outlive this process. Like a real
// agent, it survives SIGHUP.
//
// The leader is not reaped before Close. Until then, the group's ID cannot be reused
// for other processes.
type processGroup struct {
	leader *exec.Cmd

	pingMu sync.Mutex // held from a ping to its reply
	stdin  io.Writer  // the leader's
	stdout io.Reader
}

func newProcessGroup() (*processGroup, error) {
	leader := exec.Command("/bin/sh", "-c", "trap '' HUP; while read -r _; do echo; done")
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
		return nil, err
	}

	g := &processGroup{leader: leader, stdin: stdin, stdout: stdout}
	g.isLeaderAlive() // wait for its first reply: from then on, it ignores SIGHUP
	return g, nil
}

// id returns the ID of the process group.
func (g *processGroup) id() int {
	return g.leader.Process.Pid
}

// start starts a command in the group.
func (g *processGroup) start(cmd *exec.Cmd) error {
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pgid: g.id()}
	if runtime.GOOS != "linux" {
		return cmd.Start() // startWithoutTerminal is tested only on Linux
	}

	terminal, err := os.Open("/dev/tty")
	if err != nil {
		return cmd.Start() // this process has no terminal
	}
	defer terminal.Close()
	return startWithoutTerminal(cmd, terminal)
}

// startWithoutTerminal starts a command that cannot open this process's terminal. Its group is in the
// background, so a prompt such as that of sudo would stop the agent, and the answer would go to the user's
// shell. A new session would not do, because the command has to join the agent's group.
func startWithoutTerminal(cmd *exec.Cmd, terminal *os.File) error {
	// The shell below would turn this error into an exit status.
	if _, err := exec.LookPath(cmd.Path); err != nil {
		return err
	}

	// Noctty needs the terminal as standard input, so a shell has to replace that afterwards.
	cmd.SysProcAttr.Noctty = true
	cmd.Stdin = terminal
	cmd.Path = "/bin/sh"
	cmd.Args = append([]string{"sh", "-c", `exec "$@" </dev/null`, "sh"}, cmd.Args...)
	return cmd.Start()
}

// isLeaderAlive pings the leader and reports whether it replies. A process that has
// received a fatal signal may take a while to exit, but it never replies again.
func (g *processGroup) isLeaderAlive() bool {
	g.pingMu.Lock()
	defer g.pingMu.Unlock()

	if _, err := g.stdin.Write([]byte("\n")); err != nil {
		return false
	}
	_, err := g.stdout.Read(make([]byte, 1))
	return err == nil
}

// release reaps the leader of a group that has been killed.
func (g *processGroup) release() {
	g.leader.Wait()
}

// A process is an entry of the process table.
type process struct {
	pid       int
	parentPID int
	groupID   int
	marked    bool // a variable in its environment names a path below the marker
	runnable  bool // it has a processor, or is waiting for one
}

// killProcessTrees kills the members of the groups, the processes with the given IDs,
// and all their descendants. On Linux it also kills every process that was started
// with an environment variable that names a path below marker.
func killProcessTrees(groups []*processGroup, pids []int, marker string) {
	// Stop them all first. If a parent died, its newest child could no longer be
	// found, and if a child died, its parent could start its next command.
	pids = stopProcessTrees(groups, pids, marker)

	for range maxScans {
		if len(pids) == 0 {
			return
		}
		for _, pid := range pids {
			syscall.Kill(pid, syscall.SIGKILL)
		}

		// The old IDs are not passed on, because other processes may get them now.
		pids = findProcessTrees(groups, nil, listProcesses(marker))
	}
}

// stopProcessTrees sends SIGSTOP to the processes that killProcessTrees is to kill,
// until none of them runs and no new one appears. It returns their IDs.
func stopProcessTrees(groups []*processGroup, pids []int, marker string) []int {
	quietScans := 0
	for range maxScans {
		table := listProcesses(marker)
		known := pids
		pids = findProcessTrees(groups, known, table)

		quietScans++
		for _, p := range table {
			if !slices.Contains(pids, p.pid) {
				continue
			}
			if err := syscall.Kill(p.pid, syscall.SIGSTOP); err != nil {
				continue // it has exited, or belongs to another user
			}
			if p.runnable || !slices.Contains(known, p.pid) {
				quietScans = 0
			}
		}

		if quietScans == quietScansNeeded {
			break
		}
	}
	return pids
}

// findProcessTrees returns the IDs of the processes in table that are marked, in one
// of the groups or among pids, and of all their descendants.
func findProcessTrees(groups []*processGroup, pids []int, table []process) []int {
	isRoot := func(p process) bool {
		inGroup := slices.ContainsFunc(groups, func(g *processGroup) bool { return g.id() == p.groupID })
		return p.marked || inGroup || slices.Contains(pids, p.pid)
	}

	// A child may come before its parent in the table, so repeat until a pass finds
	// nothing new.
	var found []int
	for {
		before := len(found)
		for _, p := range table {
			if slices.Contains(found, p.pid) {
				continue
			}
			if isRoot(p) || slices.Contains(found, p.parentPID) {
				found = append(found, p.pid)
			}
		}
		if len(found) == before {
			return found
		}
	}
}
