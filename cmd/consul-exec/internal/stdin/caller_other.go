//go:build !linux

package stdin

import "io/fs"

// originOfPipe returns Unknown, because only Linux shows the open files of other processes in /proc.
func originOfPipe(fs.FileInfo) Origin {
	return Unknown
}
