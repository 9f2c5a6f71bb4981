package screen

import (
	"strings"
	"testing"
)

func TestColorsPassAndEndWithTheLine(t *testing.T) {
	parameters := []string{
		"", "0", "00", "1", "22", "0;33", "01;34", ";1", "39;49", "97;107", "0;1;38;5;185", "48;5;8",
		"38;2;255;5;8", "0;1;38:5:185", "38:2::1:2:3", "48:2:1:2:3",
	}
	for _, parameter := range parameters {
		line := "a\x1b[" + parameter + "mb"

		s := &Screen{StdoutIsTerminal: true, ShowsColors: true}
		if got, want := s.OutputLine(line), line+"\x1b[0m"; got != want {
			t.Errorf("OutputLine(%q) = %q, want %q", line, got, want)
		}

		s = &Screen{StdoutIsTerminal: true}
		if got := s.OutputLine(line); got != "ab" {
			t.Errorf("without ShowsColors, OutputLine(%q) = %q, want %q", line, got, "ab")
		}
	}
}

func TestOtherSequencesAreEscaped(t *testing.T) {
	sequences := []string{
		"[8m", "[08m", "[5m", "[7m", "[4m", "[11m", "[31;8m", "[38;5;1;8m", "[38;8m", "[38;5m", "[38;2;1;8m",
		"[38;5;256m", "[38;5:1;8m", "[>4;1m", "[?1m", "[1 m", "[31", "[K", "[2J", "[1A", "(0", "(B", "]0;m",
	}
	for _, sequence := range sequences {
		for _, showsColors := range []bool{true, false} {
			s := &Screen{StdoutIsTerminal: true, ShowsColors: showsColors}
			if got, want := s.OutputLine("\x1b"+sequence), `\x1b`+sequence; got != want {
				t.Errorf("OutputLine(ESC %q) = %q, want %q", sequence, got, want)
			}
		}
	}
}

func TestOutputLineOnATerminal(t *testing.T) {
	tests := []struct {
		name string
		line string
		want string
	}{
		{name: "plain", line: "a", want: "a"},
		{name: "grep", line: "\x1b[01;31m\x1b[Ka\x1b[m\x1b[Kb", want: "\x1b[01;31ma\x1b[mb\x1b[0m"},
		{name: "sgr0 of xterm", line: "a\x1b(B\x1b[m", want: "a\x1b[m\x1b[0m"},
		{name: "sgr0 of tmux", line: "a\x1b[m\x0f", want: "a\x1b[m\x1b[0m"},
		{name: "colour inside a sequence", line: "\x1b\x1b[1m[2J", want: `\x1b` + "\x1b[1m[2J\x1b[0m"},
		{
			name: "colour inside a character",
			line: "\xc2\x1b[1m\x9b",
			want: `\xc2` + "\x1b[1m" + `\x9b` + "\x1b[0m",
		},
		{name: "redrawn", line: "1%\r2%\r\r", want: "2%"},
		{name: "only a reset follows", line: "1%\r\x1b[1m2%\r\x1b[m", want: "\x1b[1m2%\x1b[0m"},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			s := &Screen{StdoutIsTerminal: true, ShowsColors: true}
			if got := s.OutputLine(test.line); got != test.want {
				t.Errorf("OutputLine(%q) = %q, want %q", test.line, got, test.want)
			}
		})
	}
}

func TestLogOutputPassesOnlyTheColorsOfTheLineToATerminal(t *testing.T) {
	wants := map[bool]string{
		true:  `\x1b[1m: ` + "\x1b[31ma\x1b[0m\n",
		false: `\x1b[1m: \x1b[31ma` + "\n",
	}
	for isTerminal, want := range wants {
		var stderr strings.Builder
		s := &Screen{Stderr: &stderr, StderrIsTerminal: isTerminal, ShowsColors: true}

		s.LogOutput("\x1b[1m: ", "\x1b[31ma")
		if got := stderr.String(); got != want {
			t.Errorf("on a terminal: %t; got %q, want %q", isTerminal, got, want)
		}
	}
}

func TestLogOutputDropsOverwrittenTextOnlyOnATerminal(t *testing.T) {
	wants := map[bool]string{true: "a: second\n", false: `a: first\rsecond` + "\n"}
	for isTerminal, want := range wants {
		var stderr strings.Builder
		s := &Screen{Stderr: &stderr, StderrIsTerminal: isTerminal}

		s.LogOutput("a: ", "first\rsecond\r\n")
		if got := stderr.String(); got != want {
			t.Errorf("on a terminal: %t; got %q, want %q", isTerminal, got, want)
		}
	}
}
