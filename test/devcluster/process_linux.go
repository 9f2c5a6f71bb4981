package devcluster

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"
)

// dieWithParent makes the kernel kill the process when this program dies in any
// way.
func dieWithParent(attr *syscall.SysProcAttr) { attr.Pdeathsig = syscall.SIGKILL }

// isolate puts the calling thread into a new network namespace, and returns a
// file that stands for it.
func isolate() (namespace string, err error) {
	pid, tid := os.Getpid(), syscall.Gettid()
	if tid == pid {
		return "", errMainThread
	}
	if err := syscall.Unshare(syscall.CLONE_NEWNET); err != nil {
		return "", fmt.Errorf("%w (only root may do that)", err)
	}
	return fmt.Sprintf("/proc/%d/task/%d/ns/net", pid, tid), nil
}

// frozen reports whether all threads of the process have stopped.
func frozen(pid int) bool {
	threads, err := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/stat", pid))
	if err != nil || len(threads) == 0 {
		return false
	}
	for _, file := range threads {
		stat, err := os.ReadFile(file)
		if err != nil {
			return false
		}
		// The state follows the command name in parentheses. The name may
		// contain parentheses.
		i := bytes.LastIndexByte(stat, ')')
		if i < 0 || !bytes.HasPrefix(stat[i+1:], []byte(" T ")) {
			return false
		}
	}
	return true
}

// findProcesses returns the processes of the cluster in dir. It finds them by
// their environment, since a command's parent may be dead and its process group
// is its own.
func findProcesses(dir string) (processes []Process, err error) {
	entries, err := os.ReadDir("/proc")
	if err != nil {
		return nil, err
	}
	for _, e := range entries {
		pid, err := strconv.Atoi(e.Name())
		if err != nil {
			continue
		}
		node, ok := nodeOf(pid, dir)
		if !ok {
			continue
		}
		args, _ := os.ReadFile(filepath.Join("/proc", e.Name(), "cmdline"))
		processes = append(processes, Process{
			PID:  pid,
			Node: node,
			Args: strings.Split(strings.TrimSuffix(string(args), "\x00"), "\x00"),
		})
	}
	return processes, nil
}

// nodeOf returns the node of the process if it belongs to the cluster in dir.
// An ended process, even a zombie, has no environment.
func nodeOf(pid int, dir string) (node string, ok bool) {
	env, err := os.ReadFile(fmt.Sprintf("/proc/%d/environ", pid))
	if err != nil {
		return "", false // the process ended, or belongs to another user
	}
	for v := range bytes.SplitSeq(env, []byte{0}) {
		if node, ok := strings.CutPrefix(string(v), processEnv+"="+dir+"/"); ok {
			return node, true
		}
	}
	return "", false
}

// killProcesses kills the cluster's processes until findProcesses finds none.
// It gives up after 10 seconds, since the kernel may delay the end of a
// process. The processes that remember a run can't remove their files any more,
// so killProcesses does.
func killProcesses(dir string) error {
	deadline := time.Now().Add(10 * time.Second)
	for {
		processes, err := findProcesses(dir)
		if err != nil || len(processes) == 0 {
			return err
		}
		if time.Now().After(deadline) {
			return fmt.Errorf("processes still run after they were killed: %v", processes)
		}
		for _, p := range processes {
			process, err := os.FindProcess(p.PID) // pins the process, so its ID cannot be reused
			if err != nil {
				return err
			}
			if _, ok := nodeOf(p.PID, dir); ok {
				err = process.Kill()
			}
			process.Release()
			if err != nil && !errors.Is(err, os.ErrProcessDone) {
				return err
			}
			removeRuns(p.Args)
		}
		time.Sleep(5 * time.Millisecond)
	}
}

// removeRuns removes an agent's files in /dev/shm, if these are the arguments of its sweeper.
func removeRuns(args []string) {
	if i := slices.Index(args, "consulexec-sweeper"); i >= 0 && i+1 < len(args) {
		files, _ := filepath.Glob(`/dev/shm/.consulexec*[.\-]` + args[i+1] + "*") // the pattern is valid
		for _, file := range files {
			os.RemoveAll(file)
			os.Remove(strings.TrimSuffix(file, "-"+args[i+1])) // a script
		}
	}
}
