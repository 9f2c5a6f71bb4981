package devcluster

import (
	"errors"
	"fmt"
	"os"
	"syscall"
)

var errCannotPause = fmt.Errorf("windows cannot pause a process: %w", syscall.EWINDOWS)

func pauseProcess(*os.Process) error {
	return errCannotPause
}

func resumeProcess(*os.Process) error {
	return errCannotPause
}

// isOwn assumes that a temporary file belongs to the current user, because on Windows each user has
// their own temporary directory.
func isOwn(os.FileInfo) bool { return true }

// tryLock locks the file, or returns errLocked. It opens the file without
// sharing, so no one else can open the file until it is closed.
func tryLock(name string) (*os.File, error) {
	const (
		readWrite             = syscall.GENERIC_READ | syscall.GENERIC_WRITE
		noSharing             = 0
		errorSharingViolation = syscall.Errno(32)
	)

	path, err := syscall.UTF16PtrFromString(name)
	if err != nil {
		return nil, err
	}

	handle, err := syscall.CreateFile(
		path, readWrite, noSharing, nil, syscall.OPEN_ALWAYS, syscall.FILE_ATTRIBUTE_NORMAL, 0)
	if errors.Is(err, errorSharingViolation) {
		return nil, errLocked
	}
	if err != nil {
		return nil, &os.PathError{Op: "lock", Path: name, Err: err}
	}
	return os.NewFile(uintptr(handle), name), nil
}
