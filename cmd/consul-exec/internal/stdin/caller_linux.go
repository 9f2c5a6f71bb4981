package stdin

import (
	"errors"
	"io/fs"
	"os"
	"regexp"
	"strings"
)

// noProcess is the parent's ID if a process has no parent inside its container.
const noProcess = "0"

// parentPattern matches a line of /proc/PID/status. Its group is the ID of the parent process.
var parentPattern = regexp.MustCompile(`(?m)^PPid:\s*(\d+)$`)

// originOfPipe returns the origin of the pipe or socket that is the standard input of this process.
func originOfPipe(pipe fs.FileInfo) Origin {
	if os.Getpid() == 1 { // /proc may be missing, or show the processes outside the container
		return Own
	}

	caller, err := findCaller()
	if err != nil {
		return Unknown
	}
	if caller == noProcess {
		return Own
	}

	callersInput, err := os.Stat("/proc/" + caller + "/fd/0")
	switch {
	case errors.Is(err, fs.ErrNotExist): // the caller has closed its input
		return Own
	case err != nil:
		return Unknown
	case os.SameFile(pipe, callersInput):
		return Inherited
	default:
		return Own
	}
}

// findCaller returns the ID of the nearest ancestor whose arguments do not end with all arguments of
// this process, or noProcess. The program's name is not compared, because `go run` changes it.
func findCaller() (pid string, err error) {
	ownArgs := "\x00" + strings.Join(os.Args[1:], "\x00") + "\x00"

	pid = "self"
	for {
		pid, err = parentOf(pid)
		if err != nil || pid == noProcess {
			return pid, err
		}

		args, err := os.ReadFile("/proc/" + pid + "/cmdline")
		if err != nil {
			return "", err
		}
		if !strings.HasSuffix(string(args), ownArgs) {
			return pid, nil
		}
	}
}

func parentOf(pid string) (string, error) {
	status, err := os.ReadFile("/proc/" + pid + "/status")
	if err != nil {
		return "", err
	}

	match := parentPattern.FindSubmatch(status)
	if match == nil {
		return "", errors.New("the status of the process names no parent")
	}
	return string(match[1]), nil
}
