package devcluster

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"
)

// enterNewNamespace moves the calling thread into a new network namespace, and returns
// the namespace's path in /proc.
func enterNewNamespace() (namespace string, err error) {
	pid := os.Getpid()
	tid := syscall.Gettid()
	if tid == pid {
		return "", errMainThread
	}

	if err := syscall.Unshare(syscall.CLONE_NEWNET); err != nil {
		return "", fmt.Errorf("%w (only root may do that)", err)
	}
	return fmt.Sprintf("/proc/%d/task/%d/ns/net", pid, tid), nil
}

// allThreadsStopped reports whether SIGSTOP has taken effect on the entire process.
func allThreadsStopped(pid int) bool {
	statFiles, err := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/stat", pid))
	if err != nil || len(statFiles) == 0 {
		return false
	}

	for _, file := range statFiles {
		stat, err := os.ReadFile(file)
		if err != nil {
			return false
		}
		// The state follows the command name, which is in parentheses and may itself
		// contain parentheses.
		nameEnd := bytes.LastIndexByte(stat, ')')
		if nameEnd < 0 || !bytes.HasPrefix(stat[nameEnd+1:], []byte(" T ")) {
			return false
		}
	}
	return true
}

// findProcesses returns the processes of the cluster whose directory is dir. It recognizes them by
// processEnv in their environment. Process groups and parents are no help, because a command has a
// process group of its own, and its parent may be dead.
func findProcesses(dir string) ([]Process, error) {
	entries, err := os.ReadDir("/proc")
	if err != nil {
		return nil, err
	}

	var processes []Process
	for _, entry := range entries {
		pid, err := strconv.Atoi(entry.Name())
		if err != nil {
			continue
		}
		node, ok := nodeOfProcess(pid, dir)
		if !ok {
			continue
		}

		cmdline, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid)) // the process may have exited
		args := strings.Split(strings.TrimSuffix(string(cmdline), "\x00"), "\x00")
		processes = append(processes, Process{PID: pid, Node: node, Args: args})
	}
	return processes, nil
}

// nodeOfProcess returns the name of the node to which a process belongs, and reports whether the
// process is part of the cluster in dir. A process that has exited, even a zombie, has no
// environment, and so belongs to no node.
func nodeOfProcess(pid int, dir string) (node string, ok bool) {
	environ, err := os.ReadFile(fmt.Sprintf("/proc/%d/environ", pid))
	if err != nil {
		return "", false // the process has exited, or belongs to another user
	}

	for variable := range strings.SplitSeq(string(environ), "\x00") {
		if node, ok := strings.CutPrefix(variable, processEnv+"="+dir+"/"); ok {
			return node, true
		}
	}
	return "", false
}

// exitTimeout is how long a process may take to exit after SIGKILL. The kernel can delay
// that, for example during I/O.
const exitTimeout = 10 * time.Second

// killProcesses kills the processes of the cluster in dir until there are none. It gives up if a
// process is still running exitTimeout after it was sent SIGKILL.
func killProcesses(dir string) error {
	// Apply the timeout to each process separately. On a busy machine, a single scan of /proc can
	// take longer than exitTimeout, and new processes start in the meantime.
	killedAt := make(map[int]time.Time)
	for {
		scanStart := time.Now()
		processes, err := findProcesses(dir)
		if err != nil {
			return err
		}
		if len(processes) == 0 {
			return nil
		}

		for _, p := range processes {
			killed, wasKilled := killedAt[p.PID]
			if wasKilled && scanStart.Sub(killed) > exitTimeout {
				return fmt.Errorf("process %v is still running %s after it was killed", p, exitTimeout)
			}

			if err := killProcess(p.PID, dir); err != nil {
				return err
			}
			if !wasKilled {
				killedAt[p.PID] = time.Now()
			}
			removeSweeperFiles(p.Args)
		}
		time.Sleep(5 * time.Millisecond)
	}
}

// killProcess kills a process if it still belongs to the cluster in dir.
func killProcess(pid int, dir string) error {
	// Call FindProcess before the check below. It opens a handle to the process, so the signal
	// cannot reach another process that reuses the PID after the check.
	process, err := os.FindProcess(pid)
	if err != nil {
		return err
	}
	defer process.Release()

	if _, ok := nodeOfProcess(pid, dir); !ok {
		return nil
	}
	if err := process.Kill(); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return err
	}
	return nil
}
