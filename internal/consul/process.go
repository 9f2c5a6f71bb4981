package consul

import (
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"regexp"
	"strconv"
	"strings"
	"syscall"
)

// ProcessName names this process in sessions: by host and PID for operators, and by a
// hash of what PIDs are unique in, for HasCrashed.
func ProcessName() string { return fmt.Sprintf("%s[%d] %s", Hostname(), os.Getpid(), pidSpace()) }

// Hostname returns the name of this machine, for people to read.
func Hostname() string {
	host, _ := os.Hostname()
	return cmp.Or(host, "unknown host")
}

// pidSpace returns a hash of the machine's boot and of the PID namespace. It is empty if
// they are not known, as on other systems than Linux.
func pidSpace() string {
	boot, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	namespace, errNamespace := os.Readlink("/proc/self/ns/pid")
	if err != nil || errNamespace != nil {
		return ""
	}
	return fmt.Sprintf("%x", sha256.Sum256(append(boot, namespace...)))[:16]
}

var processName = regexp.MustCompile(`\[(\d{1,9})\] ([0-9a-f]{16})$`)

// ours begins the names of all sessions of this library.
const ours = "consulexec "

// IsOurs reports whether a session's name is that of a run of this library.
func IsOurs(session string) bool { return strings.HasPrefix(session, ours) }

// IsLocal reports whether a session's name ends in that of a process which runs, or ran, beside
// this one.
func IsLocal(session string) bool {
	match := processName.FindStringSubmatch(session)
	return match != nil && match[2] == pidSpace()
}

// HasCrashed reports whether a session's name ends in that of a process which ran beside
// this one and is gone. It is false if that is not certain.
func HasCrashed(session string) bool {
	if !IsLocal(session) || !IsOurs(session) {
		return false
	}
	pid, _ := strconv.Atoi(processName.FindStringSubmatch(session)[1])
	process, err := os.FindProcess(pid)
	return err == nil && errors.Is(process.Signal(syscall.Signal(0)), os.ErrProcessDone)
}
