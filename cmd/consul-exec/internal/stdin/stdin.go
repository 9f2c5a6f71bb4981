// Package stdin finds out whether a program has been given input, without consuming any.
// The input may belong to the caller, as in a shell loop that reads lines.
package stdin

import (
	"io"
	"io/fs"
	"os"
	"time"
)

// A State says what a read would find.
type State int

const (
	// Empty stands for the end of the input, a terminal, /dev/null, and anything unknown.
	Empty State = iota

	// Open is a pipe or socket without data, whose writer may still send some.
	Open

	// HasData means that a read would return data.
	HasData
)

// pollInterval is too short to delay a run noticeably.
const pollInterval = 10 * time.Millisecond

// Peek returns the state of a file. It waits up to timeout for that not to be [Open].
func Peek(file *os.File, timeout time.Duration) State {
	info, err := file.Stat()
	if err != nil || info.Mode()&fs.ModeCharDevice != 0 {
		return Empty
	}
	if info.Mode()&(fs.ModeNamedPipe|fs.ModeSocket) == 0 {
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

// peekSeekable reads at the file's offset without moving it. The size would not do,
// because files in /proc have none.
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
