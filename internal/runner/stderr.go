package runner

import (
	"bytes"
	"fmt"
	"strconv"
	"strings"

	"github.com/consulexec/consulexec/internal/utf8cut"
)

// This file has the format in which a job sends a separate standard error. See shell/stderr.sh.

const (
	// MaxStderr is how many bytes of a separate standard error a node sends whole. If the command
	// prints more, the node sends half as many from each end, and sets [Trailer.StderrCut].
	MaxStderr = 4 << 20

	// MaxKillStderr is how many bytes from the beginning of standard error a [KillJob] sends. The
	// trailer that confirms the kill waits behind those bytes. The job that started the command
	// still sends all of them.
	MaxKillStderr = 64 << 10
)

// These strings surround the number of bytes omitted from standard error. See join_stderr in
// shell/stderr.sh.
const (
	omissionPrefix = "\n... omitting "
	omissionSuffix = " bytes ...\n"
)

// ShortenStderr returns the part of a command's standard error that a job with the given action
// sends, and the value of that job's [Trailer.StderrCut].
func ShortenStderr(stderr []byte, action Action) (sent []byte, isCut bool) {
	const half = MaxStderr / 2

	switch {
	case action == ActionKill && len(stderr) > MaxKillStderr:
		return stderr[:MaxKillStderr], true
	case len(stderr) > MaxStderr:
		omitted := len(stderr) - MaxStderr
		return joinStderr(stderr[:half], int64(omitted), stderr[half+omitted:]), true
	default:
		return stderr, false
	}
}

// StderrFrame returns a separate standard error as the runner prints it: a frame with the length,
// followed by the bytes themselves. The length is needed because standard error may contain
// anything, even a trailer.
func StderrFrame(id string, stderr []byte) []byte {
	return append(frame(id, stderrPrefix+strconv.Itoa(len(stderr))), stderr...)
}

// joinStderr joins the two ends of a standard error with a line that says how many bytes were
// omitted.
func joinStderr(first []byte, omitted int64, last []byte) []byte {
	return fmt.Appendf(nil, "%s%s%d%s%s", first, omissionPrefix, omitted, omissionSuffix, last)
}

// AlignStderr moves the cuts in a standard error that is cut to character boundaries. The runner
// can only count bytes, so each of its cuts may split a UTF-8 character. AlignStderr omits those
// partial characters too.
func AlignStderr(stderr []byte) []byte {
	// Find the "omitting" line by its position, so that the command cannot imitate it. The line is
	// short, and stands between two ends of the same whole number of KiB.
	const kib = 1 << 10
	endLength := len(stderr) / 2 / kib * kib
	first := stderr[:endLength]
	last := stderr[len(stderr)-endLength:]

	line := stderr[endLength : len(stderr)-endLength]
	digits, hasPrefix := bytes.CutPrefix(line, []byte(omissionPrefix))
	omitted, err := strconv.ParseInt(strings.TrimSuffix(string(digits), omissionSuffix), 10, 64)
	if !hasPrefix || err != nil {
		return utf8cut.TrimEnd(stderr) // there is only the beginning
	}

	first = utf8cut.TrimEnd(first)
	last = utf8cut.TrimStart(last)
	omitted += int64(2*endLength - len(first) - len(last))
	return joinStderr(first, omitted, last)
}

// ParseStderr parses text, which follows a [Mark]. If the frame announces a standard error,
// ParseStderr returns the bytes after the frame, and how many bytes of standard error the frame
// announces. Otherwise length is negative.
func ParseStderr(text []byte) (rest []byte, length int) {
	text, hasPrefix := bytes.CutPrefix(text, []byte(stderrPrefix))
	if !hasPrefix {
		return nil, -1
	}

	digits, rest, isTerminated := bytes.Cut(text, []byte{0})
	if !isTerminated {
		return nil, -1
	}
	length, err := strconv.Atoi(string(digits))
	if err != nil || length > MaxStderr+MaxFrameLen {
		return nil, -1
	}
	return rest, length
}
