//go:build unix

package exectest

import (
	"io"
	"os"
	"os/exec"
	"slices"
	"sync"
	"syscall"
)

// maxScans bounds how often kill looks for processes, as some may start others all the
// time.
const maxScans = 500

func shell(script string) *exec.Cmd {
	sh := os.Getenv("SHELL")
	if sh == "" {
		sh = "/bin/sh"
	}
	return exec.Command(sh, "-c", script)
}

// A group is the process group of an agent and its commands. Its leader stands
// for the agent: a shell that answers each line with a line until its input
// ends, as it does with this process. An agent survives SIGHUP, too.
//
// Nobody waits for the leader before Close. So the group's number cannot belong
// to other processes until then.
type group struct {
	leader *exec.Cmd
	ask    io.Writer
	answer io.Reader
	asking sync.Mutex // held from the question to the answer
}

func newGroup() (*group, error) {
	leader := exec.Command("/bin/sh", "-c", "trap '' HUP; while read -r _; do echo; done")
	leader.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	ask, err := leader.StdinPipe()
	if err != nil {
		return nil, err
	}
	answer, err := leader.StdoutPipe()
	if err != nil {
		return nil, err
	}
	if err := leader.Start(); err != nil {
		return nil, err
	}
	g := &group{leader: leader, ask: ask, answer: answer}
	g.alive() // once it answers, it ignores SIGHUP
	return g, nil
}

// start starts a command in the group.
func (g *group) start(cmd *exec.Cmd) error {
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pgid: g.leader.Process.Pid}
	return cmd.Start()
}

// alive reports whether the leader lives. It asks the leader, since a process
// that has got a signal may take a while to end, but never answers.
func (g *group) alive() bool {
	g.asking.Lock()
	defer g.asking.Unlock()
	if _, err := g.ask.Write([]byte("\n")); err != nil {
		return false
	}
	_, err := g.answer.Read(make([]byte, 1))
	return err == nil
}

// release frees what is left of a group that was killed.
func (g *group) release() { g.leader.Wait() }

// A process is an entry of the process table.
type process struct {
	pid, parent, group int
	marked             bool // see kill
	running            bool // it has a processor, or waits for one
}

// kill kills the members of the groups, the processes, and all that these have started.
// On Linux it also kills each process that has started with a variable that names a place
// below dir.
//
// It first stops them all. If a parent died, its newest child could not be found any more,
// and others could go on with their next command. It needs two quiet scans in a row: one
// scan may miss a process whose parent ends meanwhile, or that has no environment for a
// moment while it loads a new program.
func kill(groups []*group, pids []int, dir string) {
	for quiet, scans := 0, 0; quiet < 2 && scans < maxScans; scans++ {
		quiet++
		table, known := processes(dir), pids
		pids = family(groups, known, table)
		for _, p := range table {
			if slices.Contains(pids, p.pid) && syscall.Kill(p.pid, syscall.SIGSTOP) == nil && (p.running || !slices.Contains(known, p.pid)) {
				quiet = 0
			}
		}
	}
	for scans := 0; len(pids) > 0 && scans < maxScans; scans++ {
		for _, pid := range pids {
			syscall.Kill(pid, syscall.SIGKILL)
		}
		pids = family(groups, nil, processes(dir)) // other processes may get their numbers
	}
}

// family returns the processes of a table that kill has to kill.
func family(groups []*group, pids []int, table []process) (found []int) {
	for known := -1; known < len(found); {
		known = len(found)
		for _, p := range table {
			member := slices.ContainsFunc(groups, func(g *group) bool { return g.leader.Process.Pid == p.group })
			if (p.marked || member || slices.Contains(pids, p.pid) || slices.Contains(found, p.parent)) && !slices.Contains(found, p.pid) {
				found = append(found, p.pid)
			}
		}
	}
	return found
}
