package exectest

import (
	"bytes"
	"fmt"
	"os"
	"strconv"
	"syscall"
	"time"
)

// scanDelay is the pause before each scan of the process table. It lets processes finish starting,
// stopping or exiting.
const scanDelay = 5 * time.Millisecond

// listProcesses returns the process table without zombies. It marks each process that has an
// environment variable whose value is a path below marker.
func listProcesses(marker string) []process {
	// Sleep with a system call. In a synctest bubble, time.Sleep would advance the bubble's clock
	// without taking any real time.
	delay := syscall.NsecToTimespec(scanDelay.Nanoseconds())
	syscall.Nanosleep(&delay, nil)

	var table []process
	entries, _ := os.ReadDir("/proc")
	for _, e := range entries {
		pid, err := strconv.Atoi(e.Name())
		if err != nil {
			continue // not a process
		}
		if p, ok := readProcess(pid, marker); ok {
			table = append(table, p)
		}
	}
	return table
}

// readProcess reads a process's entry from /proc. ok is false if the process has exited.
func readProcess(pid int, marker string) (p process, ok bool) {
	// Treat an unreadable file as empty. A read can fail if the process has exited or belongs to
	// another user.
	dir := "/proc/" + strconv.Itoa(pid)
	stat, _ := os.ReadFile(dir + "/stat")
	environ, _ := os.ReadFile(dir + "/environ")

	// The format is "pid (name) state ppid pgrp ...". The name may itself contain
	// spaces and parentheses.
	afterName := stat[bytes.LastIndexByte(stat, ')')+1:]
	var state string
	_, err := fmt.Sscan(string(afterName), &state, &p.parentPID, &p.groupID)
	if err != nil || state == "Z" {
		return process{}, false
	}

	p.pid = pid
	p.marked = bytes.Contains(environ, []byte("="+marker+"/"))
	p.runnable = state == "R"
	return p, true
}
