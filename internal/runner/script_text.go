package runner

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/consulexec/consulexec/internal/bom"
)

// This file deals with the ways in which editors save a command. A shell treats a byte-order mark or
// a "\r" as part of a word, so it would lose a line, or write the file "app.conf\r", and exit with 0.

// CleanCommand returns the command as an editor on Linux would have saved it: without a byte-order
// mark, and with "\n" for "\r\n". It converts line ends only if all of them are "\r\n", and leaves a
// script's binary tail as it is.
func (s *Spec) CleanCommand() string {
	clean := *s
	clean.Command = bom.Trim(s.Command)
	text, tail := clean.splitTail()

	numCRLF := strings.Count(text, "\r\n")
	switch {
	case numCRLF < strings.Count(text, "\n"):
		return clean.Command
	case clean.isFile():
	case numCRLF == 0 || !clean.isShellText():
		return clean.Command
	case !strings.HasSuffix(shellLine.FindString(text), "\r"):
		return clean.Command // the line ends are in quotes, as in printf 'GET /\r\n'
	}

	// After "$(cat FILE)", only the "\r" of the last line end is left.
	return strings.TrimSuffix(strings.ReplaceAll(text, "\r\n", "\n"), "\r") + tail
}

// CheckText returns an error if the command, which comes from [Spec.CleanCommand], still contains a
// "\r" or a byte-order mark that would change its meaning. These cannot be removed, because a
// here-document may mean them. The error names the line, but does not quote it.
func (s *Spec) CheckText() error {
	text, _ := s.splitTail()
	firstLine, rest, _ := strings.Cut(text, "\n")

	if s.isFile() && rest == "" && strings.Contains(firstLine, "\r") && (s.IsScript() || s.isShellText()) {
		return errors.New(`line 1 contains \r, which does not end a line: save it with \n line ends`)
	}
	if offset := s.indexOfStrayCR(text); offset >= 0 {
		return lineEndError(text, offset)
	}

	beforeHereDocument, _, _ := strings.Cut(text, "<<")
	if offset := strings.Index(beforeHereDocument, "\n\ufeff"); offset >= 0 && s.isShellText() {
		return fmt.Errorf("line %d begins with a byte-order mark: remove it", lineAt(text, offset+1))
	}
	return nil
}

// indexOfStrayCR returns the offset in text of the first "\r" that must not end its line, or -1.
func (s *Spec) indexOfStrayCR(text string) int {
	switch {
	case !strings.Contains(text, "\r"):
		return -1
	case s.isShellText() && s.isFile():
		return strings.Index(text+"\n", "\r\n")
	case s.isShellText():
		return indexOfUnquotedCR(text)
	case s.IsScript():
		// Other languages accept both line ends, but Linux does not in the #! line.
		firstLine, _, _ := strings.Cut(text, "\n")
		return strings.Index(firstLine+"\n", "\r\n")
	default:
		return -1
	}
}

// shellLine matches the first line of a shell command. A line break within quotes does not end the
// line.
var shellLine = regexp.MustCompile(`^(?:` +
	`(?:^|[ \t;])#.*|` + // a comment, in which quotes mean nothing
	`'[^']*'|` +
	`"(?s:\\.|[^"\\])*"|` +
	`\\?.` + // any other character, perhaps escaped
	`)*`)

// indexOfUnquotedCR returns the offset of the first "\r" that ends a line of a shell command, or -1.
// A program that builds a command may put "\r\n" in quotes or in a here-document, so those do not
// count. After the start of a here-document, only the command's last line is checked.
func indexOfUnquotedCR(command string) int {
	for start := 0; start < len(command); {
		line := shellLine.FindString(command[start:])
		if strings.HasSuffix(line, "\r") {
			return start + len(line) - 1
		}
		if strings.Contains(line, "<<") {
			break
		}
		start += len(line) + 1
	}

	if trimmed := strings.TrimRight(command, "\n"); strings.HasSuffix(trimmed, "\r") {
		return len(trimmed) - 1
	}
	return -1
}

// lineEndError returns the error for the "\r" at an offset in text. If possible, the error also
// names a line without one, because that line may be the exception.
func lineEndError(text string, offset int) error {
	lineWithCR := lineAt(text, offset)

	number := 0
	for line := range strings.Lines(text) {
		number++
		if strings.HasSuffix(line, "\n") && !strings.HasSuffix(line, "\r\n") {
			return fmt.Errorf(`has mixed line ends: line %d ends in \r\n, as on Windows, `+
				`but line %d in \n: save it with one kind`, lineWithCR, number)
		}
	}
	return fmt.Errorf(`line %d ends in a stray \r: remove it`, lineWithCR)
}

// lineAt returns the number of the line that contains the byte at offset.
func lineAt(text string, offset int) int {
	return strings.Count(text[:offset], "\n") + 1
}

// isFile reports whether the nodes receive the command as a file, whatever its length.
func (s *Spec) isFile() bool {
	return s.IsScript() || s.AsScript
}

// splitTail splits the command into its text and its binary tail, which only a script can have.
func (s *Spec) splitTail() (text, tail string) {
	if !s.isFile() {
		return s.Command, ""
	}
	start := tailOffset(s.Command)
	return s.Command[:start], s.Command[start:]
}

// isShellText reports whether a Unix shell reads the command, rather than another interpreter.
func (s *Spec) isShellText() bool {
	isShell := func(program string) bool {
		return slices.Contains(posixShells, shellName(program)) || HasArgv(program)
	}
	if !s.IsScript() {
		return s.Shell == "" || isShell(s.Shell)
	}

	// The shell may come after another program, as in "#!/usr/bin/env -S bash -e".
	line, _, _ := strings.Cut(strings.TrimPrefix(s.Command, "#!"), "\n")
	return slices.ContainsFunc(strings.Fields(line[:min(len(line), MaxShellLen)]), isShell)
}
