package screen

import (
	"bytes"
	"regexp"
	"strings"
)

// resetColors turns off all colours and bold.
const resetColors = "\x1b[0m"

// These are parts of colorPattern. They match the parameters of the control sequence SGR (Select
// Graphic Rendition) in ECMA-48.
const (
	// plainParameter matches reset, bold, not bold, one of the 16 basic colours, or the default
	// colour.
	plainParameter = `0?0?|0?1|22|[34][0-79]|9[0-7]|10[0-7]`

	// extendedParameter matches one of 256 colours, or an RGB colour.
	extendedParameter = `[34]8(?:;5;` + octet + `|;2(?:;` + octet + `){3}` +
		`|:5:` + octet + `|:2:?(?::` + octet + `){3})`

	octet     = `(?:25[0-5]|2[0-4]\d|[01]?\d?\d)`
	parameter = `(?:` + plainParameter + `|` + extendedParameter + `)`
)

// colorPattern matches a control sequence that only sets or resets colours and bold, and captures
// the sequence as its first group. The match also includes neighbouring sequences that some
// programs add, and that have no visible effect. `tput sgr0` selects the default character set
// before or after the sequence, and grep and gcc erase the rest of the line, which is empty.
var colorPattern = regexp.MustCompile(
	`(?:\x1b\(B)?(\x1b\[` + parameter + `(?:;` + parameter + `)*m)(?:\x1b\[K|\x1b\(B|\x0f)?`)

// OutputLine prepares a line of a node's output for standard output. If standard output is not a
// terminal, the line is returned unchanged. Otherwise OutputLine makes sure that the line cannot
// affect any other text on the terminal:
//
//   - If the line redraws itself with carriage returns, only the last version is kept.
//   - Colours and bold are reset at the end of the line. If ShowsColors is false, they are removed.
//   - All other control characters are escaped.
func (s *Screen) OutputLine(line string) string {
	if !s.StdoutIsTerminal {
		return line
	}
	return s.terminalLine(line)
}

// AppendOutputLine appends the result of [Screen.OutputLine] to text, without copying a long line
// more often than it must.
func (s *Screen) AppendOutputLine(text, line []byte) []byte {
	if !s.StdoutIsTerminal {
		return append(text, line...)
	}
	return append(text, s.terminalLine(string(line))...)
}

// LogOutput writes each line of a node's output to standard error, after prefix. It escapes control
// characters as [Screen.Log] does. On a terminal, it treats colours as [Screen.OutputLine] does.
func (s *Screen) LogOutput(prefix, output string) {
	s.formatLines(prefix, output, func(lines []byte) { s.LogEscaped(string(lines[:len(lines)-1])) })
}

// PrintStderrLines is like [Screen.LogOutput], but writes with [Screen.PrintStderr].
func (s *Screen) PrintStderrLines(prefix, stderr string) {
	s.formatLines(prefix, stderr, s.PrintStderr)
}

// formatLines prepares output for standard error, and passes it to write in whole lines.
func (s *Screen) formatLines(prefix, output string, write func(lines []byte)) {
	// The output may have millions of lines, so write many at once.
	const writeSize = 64 << 10

	prefix = Escape(prefix)
	var text bytes.Buffer
	for output != "" {
		var line string
		line, output, _ = strings.Cut(output, "\n")
		text.WriteString(prefix)
		text.WriteString(s.stderrLine(line))
		text.WriteByte('\n')

		if output == "" || text.Len() >= writeSize {
			write(text.Bytes())
			text.Reset()
		}
	}
}

// stderrLine prepares a line of a node's output for standard error.
func (s *Screen) stderrLine(line string) string {
	if s.StderrIsTerminal {
		return s.terminalLine(line)
	}
	return Escape(strings.TrimSuffix(line, "\r")) // a log keeps the text before a carriage return too
}

func (s *Screen) terminalLine(line string) string {
	line = lastVersion(line)
	if !strings.Contains(line, "\x1b") { // much faster than matching colorPattern
		return Escape(line)
	}
	if !s.ShowsColors {
		return Escape(WithoutColors(line))
	}

	matches := colorPattern.FindAllStringSubmatchIndex(line, -1)
	if matches == nil {
		return Escape(line)
	}

	var text strings.Builder
	done := 0
	for _, match := range matches {
		text.WriteString(Escape(line[done:match[0]]))
		text.WriteString(line[match[2]:match[3]])
		done = match[1]
	}
	text.WriteString(Escape(line[done:]))
	text.WriteString(resetColors)
	return text.String()
}

// WithoutColors removes the control sequences for colours and bold from text. The result may
// contain other control characters, so it must still be escaped.
func WithoutColors(text string) string {
	if !strings.Contains(text, "\x1b") {
		return text // much faster than the pattern, which also copies the text
	}
	return colorPattern.ReplaceAllLiteralString(text, "")
}

// lastVersion returns the last version of a line that redraws itself, such as a progress bar.
func lastVersion(line string) string {
	version, _, _ := strings.Cut(TrimOverwritten(line), "\r")
	return version
}

// TrimOverwritten removes the overwritten text from a line that redraws itself, such as a progress
// bar. Carriage returns separate the successive versions of such a line. Each version replaces the
// earlier ones, unless it contains no text.
func TrimOverwritten(line string) string {
	end := len(line)
	for {
		start := strings.LastIndexByte(line[:end], '\r') + 1
		if start == 0 || WithoutColors(line[start:end]) != "" {
			return line[start:]
		}
		end = start - 1
	}
}
