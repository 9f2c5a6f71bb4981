// Package screen writes to standard output and standard error. It keeps unfinished lines
// and a progress line below the output, and keeps text from nodes from controlling the terminal.
//
// Start with [Screen].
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

// The colours of the program. They have no effect unless both outputs are a terminal.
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

// eraseLineAbove follows eraseLine. It moves the cursor up, and erases that line too.
const eraseLineAbove = "\x1b[A\x1b[K"

// The size of a terminal that does not report one.
const (
	defaultWidth  = 80
	defaultHeight = 24
)

// maxReportDelay is how long a report waits for equal ones while other text is printed.
const maxReportDelay = time.Second

// A report is a message about some nodes.
type report struct {
	nodes   []string
	message string
	color   *color.Color
}

// A Screen is the program's standard output and standard error. Several goroutines may
// call its methods. The exported fields must not change after the first call.
type Screen struct {
	Stdout io.Writer
	Stderr io.Writer

	StdoutIsTerminal bool
	StderrIsTerminal bool

	// ShowsColors lets the colours in the output of nodes through to a terminal.
	ShowsColors bool

	// OnWriteError is called if a write to Stdout fails. It must not call the Screen.
	OnWriteError func(error)

	canErase bool // both outputs are a terminal that can erase a line

	mu               sync.Mutex // guards the fields below, and orders all writes
	progressDisabled bool
	progressLine     string            // the progress line that is on the terminal, or empty
	unfinishedRows   []string          // the rows above it
	unfinished       []*unfinishedLine // the oldest first
	reports          []report          // those that have not been printed yet
	oldestReportAt   time.Time
	isHolding        bool // see Hold
	held             []heldText
}

// New returns the Screen of this process. It shows a progress line if both outputs are
// a terminal that can erase it. NO_COLOR turns off only the colours.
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

	// Package color has checked standard output and the environment.
	if !s.StderrIsTerminal {
		color.NoColor = true
	}
	s.canErase = s.StdoutIsTerminal && s.StderrIsTerminal && !isDumb
	return s
}

// Print writes text to standard output as it is.
func (s *Screen) Print(text string) {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.printLocked(text)
}

// Write is [Screen.Print] as an [io.Writer]. It returns no error: see OnWriteError.
func (s *Screen) Write(text []byte) (int, error) {
	s.Print(string(text))
	return len(text), nil
}

// Log writes one line to standard error. It escapes control characters.
func (s *Screen) Log(line string) {
	s.LogEscaped(Escape(line))
}

// Highlight is [Screen.Log] with a colour.
func (s *Screen) Highlight(c *color.Color, line string) {
	s.LogEscaped(c.Sprint(Escape(line)))
}

// LogEscaped is [Screen.Log] for text that the caller has escaped, and may have coloured.
func (s *Screen) LogEscaped(text string) {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.flushLocked()
	s.logLocked(text)
}

// Report prints a message about a node on standard error. Nodes with equal messages share
// a line. So the line is held back until the next Flush or Log, or for about a second.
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

// ShowProgress shows an ASCII line below the output until something else is printed.
// An empty line removes it.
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

// NodeList folds names for standard output. A long list is shortened only on a terminal.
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

func (s *Screen) printLocked(text string) {
	s.flushOverdueLocked()
	if s.isHolding && !s.StdoutIsTerminal {
		s.held = append(s.held, heldText{text: text})
		return
	}

	s.eraseProgressLocked()
	if _, err := io.WriteString(s.Stdout, text); err != nil {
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

	// A line that wraps can't be erased. Some terminals wrap after the last column, and all echo
	// an interrupt after the progress line.
	line = line[:min(len(line), max(0, width-1-len("^C")))]

	// Nor can a row that has scrolled off the top, and the output needs room too.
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
