package integration

// This file finds out, mostly from /proc, what runs have left behind on the hosts.

import (
	"bytes"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/consulexec/consulexec/internal/testsupport/devcluster"
)

// testLeftovers checks that after all jobs each host has at most a sweeper, no zombie, and
// no file with the secret.
func (f *hostFleet) testLeftovers(t *testing.T) {
	processes, err := f.cluster.Processes()
	if err != nil {
		t.Error(err)
	}
	// The server may have the secret, because it has stored the job.
	processes = slices.DeleteFunc(processes, func(p devcluster.Process) bool { return p.Node == hostServer })

	f.checkNoZombies(t, processes)
	checkNoFileHasSecret(t, processes)
	checkOnlySweepersRun(t, processes)
}

// checkNoZombies waits until the processes have reaped their dead children.
//
// An agent that is a container's first process reaps no orphans. The status queries after its
// restart may each start a sweeper, of which all but one exit. Later jobs must leave it nothing.
func (f *hostFleet) checkNoZombies(t *testing.T, processes []devcluster.Process) {
	t.Helper()
	zombies := zombiesByParent(t)
	for _, p := range processes {
		for _, pid := range zombies[p.PID] {
			if isFirstProcess(p.PID) && slices.Contains(f.pidsAfterRestart, pid) {
				continue
			}
			what := fmt.Sprintf("%.100q on %s has reaped the zombie %d", p.Args, p.Node, pid)
			waitUntil(t, what, func() bool { return !slices.Contains(zombiesByParent(t)[p.PID], pid) })
		}
	}
}

// isFirstProcess reports whether a process has the ID 1 in its own PID namespace.
func isFirstProcess(pid int) bool {
	status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid)) // it may have exited
	return regexp.MustCompile(`(?m)^NSpid:.*\t1$`).Match(status)
}

// checkNoFileHasSecret searches the files that the processes have open, and those in their
// temporary directories.
func checkNoFileHasSecret(t *testing.T, processes []devcluster.Process) {
	t.Helper()
	var walker dirWalker
	for _, p := range processes {
		paths := openFiles(p.PID)
		for _, dir := range tempDirs(p.PID) {
			paths = append(paths, walker.walkOnce(dir)...)
		}

		for _, path := range paths {
			if fileContains(path, hostSecret) {
				t.Errorf("%s: the secret is in %s of %.100q, want it in no file", p.Node, path, p.Args)
			}
		}
	}
}

func checkOnlySweepersRun(t *testing.T, processes []devcluster.Process) {
	t.Helper()
	const maxProcesses = 2 // the sweeper and its sleep

	byNode := make(map[string][]string)
	for _, p := range processes {
		// Unlike Process.Agent, this is also true for an agent that runs under unshare.
		isAgent := slices.Contains(p.Args, "agent")
		if !isAgent {
			byNode[p.Node] = append(byNode[p.Node], fmt.Sprintf("%.150q", p.Args))
		}
	}

	for node, left := range byNode {
		if len(left) > maxProcesses {
			t.Errorf("%s has %d processes beside its agent, want only the sweeper and its sleep: %s",
				node, len(left), left)
		}
	}
}

// openFiles returns a path for each file descriptor of a process.
func openFiles(pid int) []string {
	paths, _ := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", pid)) // the pattern is valid
	return paths
}

// tempDirs returns paths to /dev/shm and to TMPDIR as a process sees them in its mount
// namespace.
func tempDirs(pid int) []string {
	root := fmt.Sprintf("/proc/%d/root", pid)
	dirs := []string{root + "/dev/shm"}

	environment, _ := os.ReadFile(fmt.Sprintf("/proc/%d/environ", pid)) // it may have exited
	for variable := range strings.SplitSeq(string(environment), "\x00") {
		if dir, ok := strings.CutPrefix(variable, "TMPDIR="); ok {
			dirs = append(dirs, root+dir)
		}
	}
	return dirs
}

// A dirWalker lists each directory once, however many paths lead to it.
type dirWalker struct {
	walked []fs.FileInfo
}

// walkOnce returns the paths of everything below dir. It returns nil if dir does not exist
// or was walked before.
func (w *dirWalker) walkOnce(dir string) []string {
	info, err := os.Stat(dir)
	if err != nil {
		return nil
	}
	if slices.ContainsFunc(w.walked, func(other fs.FileInfo) bool { return os.SameFile(info, other) }) {
		return nil
	}
	w.walked = append(w.walked, info)

	// Errors are ignored, because other processes may remove files meanwhile.
	var paths []string
	_ = filepath.WalkDir(dir, func(path string, _ fs.DirEntry, _ error) error {
		paths = append(paths, path)
		return nil
	})
	return paths
}

// fileContains reports whether path leads to a regular file that has text in it.
func fileContains(path, text string) bool {
	info, err := os.Stat(path)
	if err != nil || !info.Mode().IsRegular() {
		return false
	}
	content, _ := os.ReadFile(path) // the file may be gone by now
	return bytes.Contains(content, []byte(text))
}

// zombiesByParent returns the process IDs of this machine's zombies, by that of their parent.
func zombiesByParent(t *testing.T) map[int][]int {
	zombies := make(map[int][]int)
	for pid, stat := range readProcFiles(t, "stat") {
		// The file begins with "pid (name) state parent".
		_, afterState, _ := strings.Cut(stat, ") Z ")
		var parent int
		if _, err := fmt.Sscan(afterState, &parent); err == nil {
			zombies[parent] = append(zombies[parent], pid)
		}
	}
	return zombies
}

// newSleepMarker returns a number of seconds that no other process of this machine has as
// an argument.
func newSleepMarker() string {
	return strconv.Itoa(1<<30 + rand.N(1<<30))
}

// killSleepers kills the processes of this machine that have the marker as an argument, and
// returns how many there were.
func killSleepers(t *testing.T, marker string) int {
	count := 0
	for pid, cmdline := range readProcFiles(t, "cmdline") {
		// Busybox's timeout is a daemon, which ends by itself a second after its command.
		if strings.HasPrefix(cmdline, "timeout") {
			continue
		}
		if slices.Contains(strings.Split(cmdline, "\x00"), marker) {
			_ = syscall.Kill(pid, syscall.SIGKILL) // it may have exited
			count++
		}
	}
	return count
}

// readProcFiles returns the file /proc/<pid>/<name> of each process, by process ID.
func readProcFiles(t *testing.T, name string) map[int]string {
	entries, err := os.ReadDir("/proc")
	if err != nil {
		t.Error(err)
	}

	files := make(map[int]string)
	for _, entry := range entries {
		pid, err := strconv.Atoi(entry.Name())
		if err != nil {
			continue // not a process
		}
		content, _ := os.ReadFile(filepath.Join("/proc", entry.Name(), name)) // it may have exited
		files[pid] = string(content)
	}
	return files
}
