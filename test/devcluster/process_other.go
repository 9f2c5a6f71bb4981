//go:build !linux

package devcluster

import (
	"errors"
	"syscall"
)

// dieWithParent does nothing: only Linux kills a process when its parent dies.
// If this program is killed, its agents run on.
func dieWithParent(*syscall.SysProcAttr) {}

// isolate returns an error: only Linux has network namespaces.
func isolate() (namespace string, err error) { return "", errors.New("only Linux has them") }

// frozen assumes that the signal has taken effect: only Linux has a simple way
// to check.
func frozen(int) bool { return true }

// findProcesses finds none: only Linux shows a process's environment to
// other programs.
func findProcesses(dir string) ([]Process, error) { return nil, nil }

func killProcesses(dir string) error { return nil }
