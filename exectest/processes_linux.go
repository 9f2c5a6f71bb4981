package exectest

import (
	"bytes"
	"fmt"
	"os"
	"strconv"
	"syscall"
	"time"
)

// scanDelay precedes each scan. It gives processes that are just starting, stopping or
// exiting the time to do so.
const scanDelay = 5 * time.Millisecond

// listProcesses returns the process table without zombies. It marks the processes
// that have an environment variable with a path below marker.
func listProcesses(marker string) []process {
	// In a bubble, time.Sleep would take no real time, and advance the bubble's clock.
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

// readProcess reads a process from /proc. ok is false if it has exited.
func readProcess(pid int, marker string) (p process, ok bool) {
	// A file that cannot be read counts as empty. The process has then exited, or
	// belongs to another user.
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
