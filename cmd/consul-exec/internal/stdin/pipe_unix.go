//go:build unix

package stdin

import (
	"errors"
	"os"

	"golang.org/x/sys/unix"
)

// peekPipe returns the state of a pipe or socket at this moment.
func peekPipe(file *os.File) State {
	fd := int(file.Fd())

	ready, err := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, 0)
	if ready == 0 || errors.Is(err, unix.EINTR) {
		return Open
	}

	// Poll reports readiness both for data and at the end of the input. Only the number of unread
	// bytes tells the two cases apart.
	if unread, err := unix.IoctlGetInt(fd, ioctlUnreadBytes); err != nil || unread == 0 {
		return Empty
	}
	return HasData
}
