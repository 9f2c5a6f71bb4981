package screen

import (
	"regexp"
	"strings"
)

// resetColors ends all colours and bold.
const resetColors = "\x1b[0m"

// Parts of colorPattern. They describe the parameters of the sequence SGR in ECMA-48.
const (
	// plainParameter is reset, bold, not bold, one of 16 colours, or the default colour.
	plainParameter = `0?0?|0?1|22|[34][0-79]|9[0-7]|10[0-7]`

	// extendedParameter is one of 256 colours, or an RGB colour.
	extendedParameter = `[34]8(?:;5;` + octet + `|;2(?:;` + octet + `){3}` +
		`|:5:` + octet + `|:2:?(?::` + octet + `){3})`

	octet     = `(?:25[0-5]|2[0-4]\d|[01]?\d?\d)`
	parameter = `(?:` + plainParameter + `|` + extendedParameter + `)`
)

// colorPattern matches a sequence that sets or resets nothing but colours and bold, as its first
// group. It includes what programs add to such a sequence without visible effect: `tput sgr0` selects
// the default character set before or after it, and grep and gcc erase the empty rest of the line.
var colorPattern = regexp.MustCompile(
	`(?:\x1b\(B)?(\x1b\[` + parameter + `(?:;` + parameter + `)*m)(?:\x1b\[K|\x1b\(B|\x0f)?`)

// OutputLine prepares a line of a node's output for standard output. It changes the line only for a
// terminal, so that it can't affect any other text there:
//
//   - Of a line that redraws itself with carriage returns, only the last version remains.
//   - Colours and bold end with the line. Without ShowsColors, they are removed.
//   - All other control characters are escaped.
func (s *Screen) OutputLine(line string) string {
	if !s.StdoutIsTerminal {
		return line
	}
	return s.terminalLine(line)
}

// LogOutput is like [Screen.Log] for a line of a node's output, which follows a prefix. On a
// terminal, it treats colours as [Screen.OutputLine] does.
func (s *Screen) LogOutput(prefix, line string) {
	if s.StderrIsTerminal {
		line = s.terminalLine(line)
	} else {
		line = Escape(lastVersion(line))
	}
	s.LogEscaped(Escape(prefix) + line)
}

func (s *Screen) terminalLine(line string) string {
	line = lastVersion(line)
	if !strings.Contains(line, "\x1b") { // much faster than colorPattern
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

// WithoutColors removes the sequences for colours and bold. What remains still has to be escaped.
func WithoutColors(text string) string {
	return colorPattern.ReplaceAllLiteralString(text, "")
}

// lastVersion returns what is visible of a line that redraws itself, such as a progress bar.
func lastVersion(line string) string {
	version, _, _ := strings.Cut(TrimOverwritten(line), "\r")
	return version
}

// TrimOverwritten removes the versions of a line that later ones have replaced. Carriage returns
// separate the versions. One without text replaces nothing.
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
