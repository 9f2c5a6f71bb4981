package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/fatih/color"
	"golang.org/x/term"

	"github.com/consulexec/consulexec"
)

var (
	good      = color.New(color.FgGreen)
	bad       = color.New(color.FgRed)
	warning   = color.New(color.FgYellow)
	faint     = color.New(color.Faint)
	nodeColor = color.New(color.FgCyan)
)

// A screen prints on standard output and standard error. If both are a
// terminal, it keeps a progress line below the printed lines.
type screen struct {
	stdout, stderr io.Writer
	onTerminal     bool // whether standard output is a terminal
	watched        bool // whether standard error is one
	cancel         context.CancelCauseFunc

	mu     sync.Mutex // guards the fields below, and the order of writes
	live   bool       // whether there is a progress line
	shown  string     // the progress line on the terminal, or empty
	lost   []string   // nodes that were lost for the same reason, and are not printed yet
	reason string     // why
}

// newScreen returns a screen that calls cancel if a write to standard output
// fails. It shows neither progress nor colours if NO_COLOR or TERM=dumb asks for
// plain text.
func newScreen(cancel context.CancelCauseFunc, live bool) *screen {
	s := &screen{
		stdout:     color.Output, // on old Windows consoles, color interprets the control sequences
		stderr:     color.Error,
		onTerminal: term.IsTerminal(int(os.Stdout.Fd())),
		watched:    term.IsTerminal(int(os.Stderr.Fd())),
		cancel:     cancel,
	}
	color.NoColor = color.NoColor || !s.watched // color has checked stdout and the environment
	s.live = live && !color.NoColor
	return s
}

// progress shows a line below the output, cut to the width of the terminal, until
// something else is printed.
func (s *screen) progress(line string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.live {
		return
	}
	if width, _, err := term.GetSize(int(os.Stderr.Fd())); err == nil {
		line = line[:min(len(line), max(0, width-1))] // some terminals wrap after the last column
	}
	if line != s.shown {
		s.clear()
		fmt.Fprint(s.stderr, line)
		s.shown = line
	}
}

// lose prints that a node was lost. Nodes that are lost together for the same reason share a
// line: it is printed before anything else, or by settle.
func (s *screen) lose(node, reason string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if reason != s.reason {
		s.tellLost()
	}
	s.lost, s.reason = append(s.lost, node), reason
}

// settle prints which nodes were lost, if that is not printed yet.
func (s *screen) settle() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.tellLost()
}

// tellLost does what settle does. The caller holds mu.
func (s *screen) tellLost() {
	if names := s.lost; names != nil {
		s.lost = nil
		s.errIn(warning.Sprint, "==> "+brief(names)+": "+s.reason)
	}
}

// clear removes the progress line. The caller holds mu.
func (s *screen) clear() {
	if s.shown != "" {
		fmt.Fprint(s.stderr, "\r\x1b[K")
		s.shown = ""
	}
}

// out prints text on standard output.
func (s *screen) out(text string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.tellLost()
	s.clear()
	if _, err := io.WriteString(s.stdout, text); err != nil {
		s.cancel(err)
	}
}

// Write does what out does.
func (s *screen) Write(text []byte) (int, error) {
	s.out(string(text))
	return len(text), nil
}

// names folds names for standard output. In a pipe none is left out.
func (s *screen) names(names []string) string {
	if s.onTerminal {
		return brief(names)
	}
	return fold(names)
}

// err prints a line on standard error.
func (s *screen) err(line string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.tellLost()
	s.errIn(fmt.Sprint, line)
}

// errIn prints a line on standard error as paint colours it. The caller holds mu.
func (s *screen) errIn(paint func(...any) string, line string) {
	s.clear()
	fmt.Fprintln(s.stderr, paint(visible(line)))
}

// endProgress removes the progress line for good.
func (s *screen) endProgress() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.clear()
	s.live = false
}

// confirm returns a gate that asks whether the next nodes may run the command. What was
// typed before a question does not answer it.
func (s *screen) confirm() func(ctx context.Context, next []string, _ *consulexec.Result) error {
	answers := make(chan string, 1)
	go func() { // until the input or the program ends
		defer close(answers)
		for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
			select {
			case answers <- lines.Text():
			default:
			}
		}
	}()
	return func(ctx context.Context, next []string, _ *consulexec.Result) error {
		select {
		case <-answers:
		default:
		}
		s.err(fmt.Sprintf("run it on %s? [y/N]", brief(next)))
		select {
		case <-ctx.Done():
			return ctx.Err()
		case answer := <-answers:
			if answer = strings.ToLower(strings.TrimSpace(answer)); answer != "y" && answer != "yes" {
				return errors.New("you did not say yes")
			}
			return nil
		}
	}
}

// line returns a line of a node's output as it is printed. On a terminal it is
// what the node's own terminal would show, and no node can change what others
// have printed.
func (s *screen) line(text string) string {
	if !s.onTerminal {
		return text
	}
	text = strings.TrimRight(text, "\r")
	return visible(text[strings.LastIndexByte(text, '\r')+1:])
}

// visible escapes what could control a terminal or begin a line, as in \x1b and \n. It escapes
// control characters except tab and DEL. It also escapes characters that separate lines or
// change the direction of text, and bytes that are not UTF-8. JSON keeps its meaning.
func visible(text string) string {
	var out strings.Builder
	for text != "" {
		r, size := utf8.DecodeRuneInString(text)
		char := text[:size]
		if r == utf8.RuneError && size == 1 || unicode.In(r, unicode.Cc, unicode.Zl, unicode.Zp, unicode.Bidi_Control) && r != '\t' && r != '\x7f' {
			char = strings.Trim(strconv.Quote(char), `"`)
		}
		out.WriteString(char)
		text = text[size:]
	}
	return out.String()
}

// A tally counts the nodes for the progress line, and knows whom the run waits for.
type tally struct {
	began                  time.Time
	running                map[string]bool // for each node that is known
	started, ended, failed int

	hasID bool            // whether nodes may have run the command before
	old   map[string]bool // those of which another call has reported the end
	fresh bool            // whether another node has taken the command
	begun bool            // whether begins has returned true

	output  bool      // whether output is printed as it comes
	news    time.Time // when a node last had something to say
	awaited string    // what waiting returned last
}

func newTally(output, hasID bool) *tally {
	now := time.Now()
	return &tally{began: now, running: make(map[string]bool), hasID: hasID, old: make(map[string]bool), output: output, news: now}
}

// begins returns true once, when it is known on which nodes the command begins. With an ID, those
// that have run it before say so first, one after the other.
func (t *tally) begins(event consulexec.Event) bool {
	known := event.Type == consulexec.EventTargets
	if t.hasID {
		known = t.fresh && event.Type != consulexec.EventAck
	}
	begins := known && !t.begun
	t.begun = t.begun || known
	return begins
}

// If there is no news for this time, a terminal says whom the run waits for.
const quiet = 10 * time.Second

// waiting says whom the run waits for if there was no news for a while. It says the same only
// once, and is empty otherwise.
func (t *tally) waiting() string {
	if time.Since(t.news) < quiet {
		return ""
	}
	t.news = time.Now()
	var names []string
	for name, running := range t.running {
		if running {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	text := ""
	if names != nil {
		text = "waiting for " + first(min(10, len(names)), names)
	} else if t.hasID && len(t.running) == 0 {
		text = "waiting for Consul, or for another call with this ID to end"
	}
	if text == t.awaited {
		return ""
	}
	t.awaited = text
	return text
}

// count records an event.
func (t *tally) count(event consulexec.Event) {
	if event.Type != consulexec.EventHeartbeat && (event.Type != consulexec.EventOutput || t.output) {
		t.news = time.Now()
	}
	switch event.Type {
	case consulexec.EventTargets:
		for _, name := range event.Nodes {
			t.running[name] = false
		}
	case consulexec.EventAck:
		t.running[event.Node] = true
		t.old[event.Node], t.fresh = event.Replayed, t.fresh || !event.Replayed
		t.started++
	case consulexec.EventExit, consulexec.EventLost:
		if t.running[event.Node] {
			t.started--
		}
		t.running[event.Node] = false
		t.ended++
		if event.Err != nil {
			t.failed++
		}
	}
}

func (t *tally) String() string {
	seconds := int(time.Since(t.began).Seconds())
	return fmt.Sprintf("%d:%02d %d/%d done, %d running, %d failed", seconds/60, seconds%60, t.ended, len(t.running), t.started, t.failed)
}
