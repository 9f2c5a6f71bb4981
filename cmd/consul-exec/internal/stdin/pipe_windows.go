package stdin

import (
	"os"
	"unsafe"

	"golang.org/x/sys/windows"
)

var peekNamedPipe = windows.NewLazySystemDLL("kernel32.dll").NewProc("PeekNamedPipe")

// peekPipe returns the state of a pipe at this moment.
func peekPipe(file *os.File) State {
	var unread uint32
	ok, _, _ := peekNamedPipe.Call(file.Fd(), 0, 0, 0, uintptr(unsafe.Pointer(&unread)), 0)

	switch {
	case ok == 0: // the pipe is empty, and its writer has closed it
		return Empty
	case unread == 0:
		return Open
	default:
		return HasData
	}
}
