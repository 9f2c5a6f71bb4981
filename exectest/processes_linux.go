package exectest

import (
	"bytes"
	"fmt"
	"os"
	"strconv"
	"syscall"
)

// processes returns the process table without zombies. Before that it waits until
// processes that are just starting or ending have done so.
func processes(dir string) (table []process) {
	// time.Sleep takes no time in a bubble, but moves its clock.
	syscall.Nanosleep(&syscall.Timespec{Nsec: 5e6}, nil)
	entries, _ := os.ReadDir("/proc")
	for _, e := range entries {
		pid, err := strconv.Atoi(e.Name())
		if err != nil {
			continue
		}
		// Both are empty if the process has ended or belongs to another user.
		stat, _ := os.ReadFile("/proc/" + e.Name() + "/stat")
		environ, _ := os.ReadFile("/proc/" + e.Name() + "/environ")
		p := process{pid: pid, marked: bytes.Contains(environ, []byte("="+dir+"/"))}
		// The name, in parentheses, may itself have spaces and parentheses.
		stat = stat[bytes.LastIndexByte(stat, ')')+1:]
		var state string
		if _, err := fmt.Sscan(string(stat), &state, &p.parent, &p.group); err == nil && state != "Z" {
			p.running = state == "R"
			table = append(table, p)
		}
	}
	return table
}
