package screen

import "bytes"

// maxAtomicWrite is PIPE_BUF on Linux. A pipe keeps a write of up to this many bytes together, but may
// put another process's output into the middle of a larger one.
const maxAtomicWrite = 4096

// PrintInPieces is like [Screen.Print] for complete lines, which stay whole in a pipe that several
// processes share. It is for lines that each name their node, because other output can come between
// any two of them.
func (s *Screen) PrintInPieces(lines []byte) {
	s.mu.Lock()
	defer s.mu.Unlock()

	writeInPieces(lines, s.printLocked)
}

// PrintStderrInPieces is like [Screen.PrintStderrLines], but writes as [Screen.PrintInPieces] does.
func (s *Screen) PrintStderrInPieces(prefix, stderr string) {
	s.formatLines(prefix, stderr, func(lines []byte) { writeInPieces(lines, s.PrintStderr) })
}

// writeInPieces passes lines to write, as many at a time as fit into maxAtomicWrite. It passes a longer
// line alone.
func writeInPieces(lines []byte, write func([]byte)) {
	var start, end int
	for line := range bytes.Lines(lines) {
		if end > start && end-start+len(line) > maxAtomicWrite {
			write(lines[start:end])
			start = end
		}
		end += len(line)
	}
	if end > start {
		write(lines[start:end])
	}
}
