// Package stdin detects whether a program has input, and whom that input is meant for. It consumes
// none of the input, which may belong to the parent process, such as a shell loop that reads lines.
package stdin

import (
	"io"
	"io/fs"
	"os"
	"time"
)

// A State describes what a read from a file would find.
type State int

const (
	// Empty means that the file is at its end. It is also the state of a terminal, of /dev/null,
	// and of any file whose state cannot be determined.
	Empty State = iota

	// Open means that a pipe or socket has no data yet, but its writer may still send some.
	Open

	// HasData means that a read would return data.
	HasData
)

// pollInterval is how often Peek checks an open pipe. It is too short to delay a run noticeably.
const pollInterval = 10 * time.Millisecond

// Peek returns the state of a file. If the state is [Open], Peek waits up to timeout for it to
// change.
func Peek(file *os.File, timeout time.Duration) State {
	info, err := file.Stat()
	if err != nil || info.Mode()&fs.ModeCharDevice != 0 {
		return Empty
	}
	if !isPipe(info) {
		return peekSeekable(file)
	}

	deadline := time.Now().Add(timeout)
	for {
		state := peekPipe(file)
		if state != Open || !time.Now().Before(deadline) {
			return state
		}
		time.Sleep(pollInterval)
	}
}

// peekSeekable returns the state of a seekable file, by reading one byte without moving the file's
// offset. Checking the file's size would not work, because files in /proc report a size of 0.
func peekSeekable(file *os.File) State {
	offset, err := file.Seek(0, io.SeekCurrent)
	if err != nil {
		return Empty
	}
	if n, _ := file.ReadAt(make([]byte, 1), offset); n == 0 {
		return Empty
	}
	return HasData
}
