//go:build !linux

package devcluster

import "errors"

// enterNewNamespace returns an error: only Linux has network namespaces.
func enterNewNamespace() (namespace string, err error) {
	return "", errors.New("only Linux has them")
}

// allThreadsStopped assumes that the signal has taken effect: only Linux has a simple
// way to check.
func allThreadsStopped(int) bool { return true }

// findProcesses returns no processes, because only Linux shows a process's environment to
// other programs.
func findProcesses(string) ([]Process, error) { return nil, nil }

// killProcesses does nothing, since findProcesses finds none.
func killProcesses(string) error { return nil }
