//go:build unix && !linux

package exectest

import (
	"fmt"
	"os/exec"
	"strings"
)

// listProcesses returns the process table without zombies. Unlike the Linux version, it marks no
// processes, because not every system shows the environment of a process.
func listProcesses(_ string) []process {
	ps := exec.Command("ps", "-A", "-o", "pid=", "-o", "ppid=", "-o", "pgid=", "-o", "stat=")
	output, _ := ps.Output() // even if ps fails, use whatever it printed

	var table []process
	for line := range strings.Lines(string(output)) {
		var p process
		var state string
		_, err := fmt.Sscan(line, &p.pid, &p.parentPID, &p.groupID, &state)
		if err != nil || strings.HasPrefix(state, "Z") {
			continue
		}
		table = append(table, p)
	}
	return table
}
