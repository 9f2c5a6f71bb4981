package devcluster

import (
	"errors"
	"fmt"
	"os"
	"syscall"
)

// sysProcAttr gives the agent its own process group. Ctrl-C at the console then
// reaches only this program, which closes the cluster in order.
func sysProcAttr() *syscall.SysProcAttr {
	attr := &syscall.SysProcAttr{CreationFlags: syscall.CREATE_NEW_PROCESS_GROUP}
	dieWithParent(attr)
	return attr
}

func signalPause(*os.Process, bool) error {
	return fmt.Errorf("windows cannot pause a process: %w", syscall.EWINDOWS)
}

// tryLock locks the file, or returns errLocked. It opens the file without
// sharing, so no one else can open the file until it is closed.
func tryLock(name string) (*os.File, error) {
	const errorSharingViolation = syscall.Errno(32)
	path, err := syscall.UTF16PtrFromString(name)
	if err != nil {
		return nil, err
	}
	h, err := syscall.CreateFile(path, syscall.GENERIC_READ|syscall.GENERIC_WRITE, 0, nil, syscall.OPEN_ALWAYS, syscall.FILE_ATTRIBUTE_NORMAL, 0)
	if err != nil {
		if errors.Is(err, errorSharingViolation) {
			return nil, errLocked
		}
		return nil, &os.PathError{Op: "lock", Path: name, Err: err}
	}
	return os.NewFile(uintptr(h), name), nil
}
