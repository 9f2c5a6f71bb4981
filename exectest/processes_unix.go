//go:build unix && !linux

package exectest

import (
	"fmt"
	"os/exec"
	"strings"
)

// listProcesses returns the process table without zombies. It marks no process,
// because not every system shows their environment.
func listProcesses(_ string) []process {
	ps := exec.Command("ps", "-A", "-o", "pid=", "-o", "ppid=", "-o", "pgid=", "-o", "stat=")
	output, _ := ps.Output() // use as much as it has printed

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
