package stdin

import (
	"io"
	"io/fs"
	"os"
)

// An Origin says whom a program's standard input was meant for.
type Origin int

const (
	// Unknown means that the input is a pipe or socket, and the caller's input cannot be examined.
	Unknown Origin = iota

	// Own means that the input was set up for this program, as in `echo new | program`.
	Own

	// Inherited means that the program shares the input with its caller. The input may be the rest
	// of a script, or the lines of a loop.
	Inherited
)

// OriginOf returns the origin of file, which is the standard input of this process.
//
// A regular file is the program's own if nobody has read from it. A pipe or socket is the program's
// own unless the caller has the same one as its standard input. The caller is the nearest ancestor
// process that is not a mere wrapper, such as sudo or timeout.
func OriginOf(file *os.File) Origin {
	info, err := file.Stat()
	if err != nil {
		return Unknown
	}
	if isPipe(info) {
		return originOfPipe(info)
	}

	if offset, err := file.Seek(0, io.SeekCurrent); err == nil && offset > 0 {
		return Inherited
	}
	return Own
}

// isPipe reports whether a file is a pipe or a socket.
func isPipe(info fs.FileInfo) bool {
	return info.Mode()&(fs.ModeNamedPipe|fs.ModeSocket) != 0
}
