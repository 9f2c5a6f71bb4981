// Package screen writes to standard output and standard error. On a terminal, it maintains a
// progress line below the output, along with any lines that nodes have begun but not finished, such
// as prompts. It also prevents text from the nodes from controlling the terminal.
//
// Start reading at [Screen].
package screen

import (
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/fatih/color"
	"golang.org/x/term"

	"github.com/consulexec/consulexec/cmd/consul-exec/internal/nodeset"
)

// The colours that the program uses. They have no effect unless both standard output and standard
// error are terminals.
var (
	Success  = color.New(color.FgGreen)
	Failure  = color.New(color.FgRed)
	Warning  = color.New(color.FgYellow)
	Skipped  = color.New(color.FgMagenta)
	Faint    = color.New(color.Faint)
	NodeName = color.New(color.FgCyan)

	// These are for the lines that have to stand out from the output of the nodes.
	Heading  = color.New(color.Bold)
	Question = color.New(color.Bold, color.FgYellow)
	Alert    = color.New(color.Bold, color.FgRed)
)

// eraseLine moves the cursor to the start of its line, and erases the line.
const eraseLine = "\r\x1b[K"

// eraseLineAbove moves the cursor up one line, and erases that line. It is used after eraseLine.
const eraseLineAbove = "\x1b[A\x1b[K"

// The size to assume if the terminal does not report its size.
const (
	defaultWidth  = 80
	defaultHeight = 24
)

// maxReportDelay is how long [Screen.Report] holds a message back, while other text is being
// printed, in case more nodes have the same message.
const maxReportDelay = time.Second

// A report is a message about some nodes.
type report struct {
	nodes   []string
	message string
	color   *color.Color
}

// A Screen represents the program's standard output and standard error. Its methods are safe for
// concurrent use. The exported fields must not be changed after the first method call.
type Screen struct {
	Stdout io.Writer
	Stderr io.Writer

	StdoutIsTerminal bool
	StderrIsTerminal bool

	// ShowsColors specifies whether colours in the output of nodes are passed through to a
	// terminal.
	ShowsColors bool

	// OnWriteError is called if a write to Stdout fails. It must not call methods of the Screen.
	OnWriteError func(error)

	canErase bool // whether Stdout and Stderr are both terminals that can erase a line

	mu               sync.Mutex // guards the fields below, and orders all writes
	progressDisabled bool
	progressLine     string            // the progress line now on the terminal, or ""
	unfinishedRows   []string          // the rows now drawn above the progress line
	unfinished       []*unfinishedLine // oldest first
	reports          []report          // the reports that are not printed yet
	oldestReportAt   time.Time
	isHolding        bool // see Hold
	held             []heldText
	stderrErr        error // see StderrError
}

// New returns a Screen for the standard output and standard error of this process. The Screen shows
// a progress line only if both are terminals that can erase a line. The environment variable
// NO_COLOR turns off the colours, but not the progress line.
func New(onWriteError func(error)) *Screen {
	isDumb := os.Getenv("TERM") == "dumb"
	s := &Screen{
		// On old Windows consoles, these writers interpret the control sequences.
		Stdout:           color.Output,
		Stderr:           color.Error,
		StdoutIsTerminal: term.IsTerminal(int(os.Stdout.Fd())),
		StderrIsTerminal: term.IsTerminal(int(os.Stderr.Fd())),
		ShowsColors:      !isDumb && os.Getenv("NO_COLOR") == "",
		OnWriteError:     onWriteError,
	}

	// Package color checks standard output and the environment, but not standard error.
	if !s.StderrIsTerminal {
		color.NoColor = true
	}
	s.canErase = s.StdoutIsTerminal && s.StderrIsTerminal && !isDumb
	return s
}

// Print writes text to standard output unchanged.
func (s *Screen) Print(text string) {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.printLocked([]byte(text))
}

// Write is like [Screen.Print], but implements [io.Writer]. It never returns an error, because
// write errors are passed to OnWriteError.
func (s *Screen) Write(text []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.printLocked(text)
	return len(text), nil
}

// PrintStderr writes some of a node's standard error to standard error unchanged, and ends any
// [Screen.Hold]. For errors, see [Screen.StderrError].
func (s *Screen) PrintStderr(text []byte) {
	if len(text) == 0 {
		return // even an empty write can fail
	}
	s.Release()

	s.mu.Lock()
	defer s.mu.Unlock()

	s.flushLocked()
	s.eraseProgressLocked()
	if _, err := s.Stderr.Write(text); err != nil {
		s.stderrErr = err
	}
}

// StderrError returns an error if a write of [Screen.PrintStderr] failed. The program's own messages
// do not count.
func (s *Screen) StderrError() error {
	s.mu.Lock()
	defer s.mu.Unlock()

	return s.stderrErr
}

// Log writes one line to standard error. It escapes control characters.
func (s *Screen) Log(line string) {
	s.LogEscaped(Escape(line))
}

// Highlight is like [Screen.Log], but prints the line in the colour c.
func (s *Screen) Highlight(c *color.Color, line string) {
	s.LogEscaped(c.Sprint(Escape(line)))
}

// LogEscaped is like [Screen.Log], but does not escape text. The caller must already have escaped
// the text, and may have coloured it.
func (s *Screen) LogEscaped(text string) {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.flushLocked()
	s.logLocked(text)
}

// Report prints a message about a node on standard error. So that nodes with the same message can
// share a line, the message is held back until the next call to Flush or Log, or for about a
// second.
func (s *Screen) Report(node, message string, c *color.Color) {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.flushOverdueLocked()
	if len(s.reports) == 0 {
		s.oldestReportAt = time.Now()
	}

	i := slices.IndexFunc(s.reports, func(r report) bool { return r.message == message })
	if i < 0 {
		i = len(s.reports)
		s.reports = append(s.reports, report{message: message, color: c})
	}
	s.reports[i].nodes = append(s.reports[i].nodes, node)
}

// Flush prints the lines that [Screen.Report] has held back.
func (s *Screen) Flush() {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.flushLocked()
}

// ShowProgress shows line below the output until something else is printed. line must be ASCII. An
// empty string removes the progress line.
func (s *Screen) ShowProgress(line string) {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.flushOverdueLocked()
	if s.canErase && !s.progressDisabled {
		s.drawProgressLocked(line)
	}
}

// DisableProgress removes the progress line and the unfinished lines permanently.
func (s *Screen) DisableProgress() {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.eraseProgressLocked()
	s.progressDisabled = true
}

// NodeList formats names for standard output as a folded list, such as web-[1-3]. A long list is
// shortened only if standard output is a terminal.
func (s *Screen) NodeList(names []string) string {
	if s.StdoutIsTerminal {
		return nodeset.Brief(names)
	}
	return nodeset.Fold(names)
}

func (s *Screen) flushOverdueLocked() {
	if len(s.reports) > 0 && time.Since(s.oldestReportAt) >= maxReportDelay {
		s.flushLocked()
	}
}

func (s *Screen) flushLocked() {
	for _, r := range s.reports {
		slices.Sort(r.nodes)
		line := "==> " + nodeset.Brief(r.nodes) + ": " + r.message
		s.logLocked(r.color.Sprint(Escape(line)))
	}
	s.reports = nil
}

func (s *Screen) printLocked(text []byte) {
	s.flushOverdueLocked()
	if s.isHolding && !s.StdoutIsTerminal {
		s.held = append(s.held, heldText{text: string(text)})
		return
	}

	s.eraseProgressLocked()
	if _, err := s.Stdout.Write(text); err != nil {
		s.OnWriteError(err)
	}
}

func (s *Screen) logLocked(line string) {
	if s.isHolding && !s.StderrIsTerminal {
		s.held = append(s.held, heldText{text: line, isStderr: true})
		return
	}

	s.eraseProgressLocked()
	fmt.Fprintln(s.Stderr, line)
}

// drawProgressLocked draws a progress line, and the unfinished lines above it.
func (s *Screen) drawProgressLocked(line string) {
	width, height, err := term.GetSize(int(os.Stderr.Fd()))
	if err != nil || width == 0 {
		width = defaultWidth
		height = defaultHeight
	}

	// A line that wraps cannot be erased, so truncate the line. Leave the last column free, because
	// some terminals wrap as soon as it is filled. Also leave room for the "^C" that the terminal
	// echoes after the line on an interrupt.
	line = line[:min(len(line), max(0, width-1-len("^C")))]

	// Rows that scroll off the top cannot be erased either, and the output needs room too. So use
	// at most half of the height.
	rows := unfinishedRows(s.overdueLinesLocked(), max(1, height/2), width-1)
	if line == s.progressLine && slices.Equal(rows, s.unfinishedRows) {
		return
	}

	s.eraseProgressLocked()
	fmt.Fprint(s.Stderr, strings.Join(append(rows, line), "\n"))
	s.progressLine = line
	s.unfinishedRows = rows
}

func (s *Screen) eraseProgressLocked() {
	if s.progressLine == "" && len(s.unfinishedRows) == 0 {
		return
	}

	fmt.Fprint(s.Stderr, eraseLine+strings.Repeat(eraseLineAbove, len(s.unfinishedRows)))
	s.progressLine = ""
	s.unfinishedRows = nil
}
