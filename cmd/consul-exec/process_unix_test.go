//go:build unix

package main

import (
	"io"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/creack/pty"
)

// This file has helpers for tests that interact with a running process.

// waitLimit is how long a test waits for something that should happen at once.
const waitLimit = time.Minute

const ctrlC = "\x03"

// A transcript keeps what is written to it. A test can wait for a text in it.
type transcript struct {
	mu      sync.Mutex // guards the fields below
	text    string
	changed chan struct{} // closed at the next write
}

func newTranscript() *transcript {
	return &transcript{changed: make(chan struct{})}
}

func (tr *transcript) Write(text []byte) (int, error) {
	tr.mu.Lock()
	defer tr.mu.Unlock()

	tr.text += string(text)
	close(tr.changed)
	tr.changed = make(chan struct{})
	return len(text), nil
}

func (tr *transcript) String() string {
	tr.mu.Lock()
	defer tr.mu.Unlock()

	return tr.text
}

// waitFor waits until the text, without its colours, matches a regular expression.
func (tr *transcript) waitFor(t *testing.T, expression string) {
	t.Helper()

	re := regexp.MustCompile(expression)
	deadline := time.After(waitLimit)
	for {
		tr.mu.Lock()
		text, changed := tr.text, tr.changed
		tr.mu.Unlock()
		if re.MatchString(colorPattern.ReplaceAllString(text, "")) {
			return
		}

		select {
		case <-changed:
		case <-deadline:
			t.Fatalf("got %q, want a match for %q", text, expression)
		}
	}
}

// start starts a process. It captures standard output unless cmd.Stdout is set.
func start(t *testing.T, cmd *exec.Cmd) (stdout, stderr *transcript) {
	t.Helper()

	stdout, stderr = newTranscript(), newTranscript()
	if cmd.Stdout == nil {
		cmd.Stdout = stdout
	}
	cmd.Stderr = stderr

	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	return stdout, stderr
}

// wrapInShell makes cmd run a shell script, in which "$0" "$@" is the original command.
func wrapInShell(cmd *exec.Cmd, script string) {
	cmd.Args = append([]string{"sh", "-c", script}, cmd.Args...)
	cmd.Path = "/bin/sh"
}

// detachFromTerminal starts cmd as cron would, even if the tests have a terminal.
func detachFromTerminal(cmd *exec.Cmd) {
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
}

// A terminal is a process in a pseudo-terminal.
type terminal struct {
	cmd        *exec.Cmd
	pty        *os.File
	transcript *transcript
	drained    chan struct{} // closed when all output has been read
}

func startInTerminal(t *testing.T, cmd *exec.Cmd, columns uint16) *terminal {
	t.Helper()

	file, err := pty.StartWithSize(cmd, &pty.Winsize{Rows: 24, Cols: columns})
	if err != nil {
		t.Fatal(err)
	}
	term := &terminal{cmd: cmd, pty: file, transcript: newTranscript(), drained: make(chan struct{})}

	go func() {
		defer close(term.drained)
		io.Copy(term.transcript, file) // fails when the process has ended
	}()
	t.Cleanup(func() {
		cmd.Process.Kill()
		term.wait()
		file.Close()
	})
	return term
}

func (term *terminal) typeKeys(t *testing.T, keys string) {
	t.Helper()

	if _, err := term.pty.WriteString(keys); err != nil {
		t.Fatal(err)
	}
}

// wait waits for the end of the process, and returns its exit status.
func (term *terminal) wait() int {
	term.cmd.Wait()
	<-term.drained
	return term.cmd.ProcessState.ExitCode()
}

const (
	eraseLine      = "\r\x1b[K"
	eraseLineAbove = "\x1b[A\x1b[K"
)

var colorPattern = regexp.MustCompile("\x1b\\[[0-9;]*m")

// waitingPattern matches the lines that the program prints after a silence, but not those
// about health or a lock. Whether they appear here depends on the speed of the machine, so
// package app tests them with a fake clock.
var waitingPattern = regexp.MustCompile(`(?m)^waiting for \S+( \(agents may .*\))?\n`)

// render interprets the transcript as a terminal would, except that it does not wrap
// lines. It returns the text that is visible at the end, without the lines of
// waitingPattern, and the lines that were erased.
func (term *terminal) render(t *testing.T) (visible string, erased []string) {
	t.Helper()

	text := colorPattern.ReplaceAllString(term.transcript.String(), "")
	text = strings.ReplaceAll(text, "\r\n", "\n")

	// Unfinished lines above the progress line are erased from the bottom up.
	for strings.Contains(text, eraseLine+eraseLineAbove) {
		before, after, _ := strings.Cut(text, eraseLine+eraseLineAbove)
		newline := strings.LastIndexByte(before, '\n')
		text = before[:newline] + eraseLine + before[newline+1:] + eraseLine + after
	}

	var lines []string
	for line := range strings.SplitSeq(text, "\n") {
		versions := strings.Split(line, eraseLine)
		last := len(versions) - 1
		erased = append(erased, versions[:last]...)
		lines = append(lines, versions[last])
	}

	visible = strings.Join(lines, "\n")
	if strings.ContainsAny(visible+strings.Join(erased, ""), "\r\x1b") {
		t.Fatalf("unknown control sequence in %q", text)
	}
	return waitingPattern.ReplaceAllString(visible, ""), erased
}
