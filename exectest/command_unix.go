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
	// maxScans limits how many times each phase of killProcessTrees (stopping, then killing) scans
	// the process table. Without a limit, processes that keep starting others could prolong a phase
	// forever.
	maxScans = 500

	// quietScansNeeded is how many consecutive scans must find every process stopped. One scan is
	// not enough, because it may miss a process whose parent exits during the scan, or a process
	// that briefly has no environment while it loads a new program.
	quietScansNeeded = 2
)

// shellCommand returns the command that an agent uses to run a shell program.
func shellCommand(program string) *exec.Cmd {
	shell := cmp.Or(os.Getenv("SHELL"), "/bin/sh")
	return exec.Command(shell, "-c", program)
}

// A processGroup is the process group of an agent and its commands.
//
// The group's leader is a shell that represents the agent's process. It prints a line for each line
// that it reads, which lets isLeaderAlive ping it. It exits at the end of its input, so it does not
// outlive the test process. Like a real agent, it survives SIGHUP.
//
// The leader is not reaped before Server.Close, so until then the system cannot reuse the group's
// ID for other processes.
type processGroup struct {
	leader *exec.Cmd

	pingMu sync.Mutex // held from a ping to its reply
	stdin  io.Writer  // the leader's standard input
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
	g.isLeaderAlive() // wait for the first reply, by which time the leader ignores SIGHUP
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

// startWithoutTerminal starts a command so that it cannot open the test process's terminal.
//
// The agent's process group is in the background. If a command such as sudo prompted on the
// terminal, the system would therefore stop the whole group, including the agent, and the user's
// answer would go to the user's shell. A new Unix session would also detach the command from the
// terminal, but then the command could not join the agent's group.
func startWithoutTerminal(cmd *exec.Cmd, terminal *os.File) error {
	// Check now that the program exists. Otherwise the wrapper shell below would start
	// successfully, and report the error as an exit status.
	if _, err := exec.LookPath(cmd.Path); err != nil {
		return err
	}

	// Noctty works only if standard input is the terminal. So start a wrapper shell, which
	// redirects standard input from /dev/null and then executes the command.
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

// release reaps the group's leader. The group must already have been killed.
func (g *processGroup) release() {
	g.leader.Wait()
}

// A process is an entry of the process table.
type process struct {
	pid       int
	parentPID int
	groupID   int
	marked    bool // its environment names a path below the marker; see killProcessTrees
	runnable  bool // it is running, or waiting for a CPU
}

// killProcessTrees kills the members of the groups, the processes with the given IDs,
// and all their descendants. On Linux it also kills every process that was started
// with an environment variable that names a path below marker.
func killProcessTrees(groups []*processGroup, pids []int, marker string) {
	// Stop all the processes before killing any. If a parent died first, a child that it had just
	// started could no longer be found. If a child died first, its parent could start the next
	// command.
	pids = stopProcessTrees(groups, pids, marker)

	for range maxScans {
		if len(pids) == 0 {
			return
		}
		for _, pid := range pids {
			syscall.Kill(pid, syscall.SIGKILL)
		}

		// Search again without the old IDs, because the system may now reuse them for unrelated
		// processes.
		pids = findProcessTrees(groups, nil, listProcesses(marker))
	}
}

// stopProcessTrees sends SIGSTOP to the processes that killProcessTrees is about to kill, and
// returns their IDs. It repeats the scan until none of them is running and no new process appears.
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
				continue // the process has exited, or belongs to another user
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

// findProcessTrees returns the IDs of the processes in table that are marked, belong to one of the
// groups or are listed in pids, and the IDs of all their descendants.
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
